//! Encrypted connections to a PostgreSQL server, with certificates made here.

use crate::DEADLINE;
use crate::postgres::Postgres;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_ingest::store::PostgresStore;

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Issues a certificate for `localhost`, and returns it with its key.
fn issue(by: &Authority, change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    change(&mut params);
    (params.signed_by(&key, by).unwrap().pem(), key.serialize_pem())
}

/// A role for each way to log in.
const ACCESS: &str = "hostssl all certified 127.0.0.1/32 cert\n\
                      hostssl all password 127.0.0.1/32 scram-sha-256\n\
                      hostnossl all plain 127.0.0.1/32 trust\n\
                      host all strandline 127.0.0.1/32 trust\n";
const ROLES: &str = "CREATE ROLE certified SUPERUSER LOGIN; CREATE ROLE plain SUPERUSER LOGIN; \
                     CREATE ROLE password SUPERUSER LOGIN PASSWORD 'a/b@c:d?e'";

struct Server {
    postgres: Postgres,
    data: PathBuf,
    port: String,
}

impl Server {
    /// The files of certificates are in the data directory, under the names that connection strings use as
    /// `DIR/…`.
    fn start(files: &[(&str, &str)]) -> Option<Server> {
        let mut data = PathBuf::new();
        let postgres = Postgres::start_with(|directory| {
            data = directory.to_owned();
            std::fs::write(data.join("pg_hba.conf"), ACCESS).unwrap();
            for (name, content) in files {
                write(&data.join(name), content);
            }
            ["ssl=on", "ssl_cert_file=server.pem", "ssl_key_file=server.key", "ssl_ca_file=ca.pem"]
                .map(str::to_owned)
                .to_vec()
        })?;
        let url = postgres.url("postgres");
        let port = url.rsplit(':').next().unwrap().split('/').next().unwrap().to_owned();
        Some(Server { postgres, data, port })
    }

    /// Opens a store. Returns whether its connection is encrypted, or the error.
    async fn open(&self, connection: &str) -> Result<bool, String> {
        let connection = connection.replace("DIR", self.data.to_str().unwrap()).replace("PORT", &self.port);
        let store = PostgresStore::open(&connection, DEADLINE).await.map_err(|error| error.to_string())?;
        let url = self.postgres.url("postgres");
        let (client, driver) = tokio_postgres::connect(&url, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(driver);
        let newest = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) \
                      WHERE application_name = 'strandline-ingest' ORDER BY backend_start DESC LIMIT 1";
        let is_encrypted = client.query_one(newest, &[]).await.unwrap().get(0);
        drop(store);
        Ok(is_encrypted)
    }

    /// Gives the server another certificate, and waits until a connection has the expected result.
    async fn replace(
        &self,
        (certificate, key): (String, String),
        connection: &str,
        expected: Result<bool, &str>,
    ) {
        write(&self.data.join("server.pem"), &certificate);
        write(&self.data.join("server.key"), &key);
        self.postgres.run("SELECT pg_reload_conf()").await;
        let until = Instant::now() + Duration::from_secs(60);
        loop {
            let result = self.open(connection).await;
            if is_as_expected(&result, expected) {
                return;
            }
            assert!(Instant::now() < until, "{connection}: {result:?} instead of {expected:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Replaces the content and keeps the owner. Keys must be readable by their owner alone.
fn write(path: &Path, content: &str) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::write(path, content).unwrap();
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o600)).unwrap();
}

fn is_as_expected(result: &Result<bool, String>, expected: Result<bool, &str>) -> bool {
    match (result, expected) {
        (Ok(is_encrypted), Ok(expected)) => *is_encrypted == expected,
        (Err(error), Err(says)) => error.contains(says),
        _ => false,
    }
}

#[test]
fn connections_are_encrypted_as_the_connection_string_demands() {
    let own = authority();
    let other = authority();
    let server = issue(&own, |_| ());
    let named = |params: &mut CertificateParams| {
        params.distinguished_name.push(DnType::CommonName, "certified");
    };
    let client = issue(&own, named);
    let stranger = issue(&other, named);
    let files = [
        ("ca.pem", own.pem()),
        ("other.pem", other.pem()),
        ("server.pem", server.0),
        ("server.key", server.1),
        ("client.pem", client.0),
        ("client.key", client.1),
        ("stranger.pem", stranger.0),
        ("stranger.key", stranger.1),
    ];
    let files: Vec<(&str, &str)> = files.iter().map(|(name, content)| (*name, content.as_str())).collect();
    let Some(server) = Server::start(&files) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        server.postgres.run(ROLES).await;
        let verified = "postgres://strandline@localhost:PORT/postgres?sslmode=verify-full&sslrootcert=DIR/ca.pem";
        for (connection, expected) in [
            ("postgres://strandline@127.0.0.1:PORT/postgres", Ok(true)),
            ("postgres://strandline@127.0.0.1:PORT/postgres?sslmode=disable", Ok(false)),
            ("postgres://strandline@127.0.0.1:PORT/postgres?sslmode=require", Ok(true)),
            (verified, Ok(true)),
            ("host=localhost port=PORT user=strandline dbname=postgres sslrootcert='DIR/ca.pem' sslmode=verify-full", Ok(true)),
            // A wrong name, and a wrong authority.
            (
                "postgres://strandline@127.0.0.1:PORT/postgres?sslmode=verify-full&sslrootcert=DIR/ca.pem",
                Err("the server's certificate is for localhost, not for 127.0.0.1"),
            ),
            ("postgres://strandline@127.0.0.1:PORT/postgres?sslmode=verify-ca&sslrootcert=DIR/ca.pem", Ok(true)),
            (
                "postgres://strandline@127.0.0.1:PORT/postgres?sslmode=verify-ca&sslrootcert=DIR/other.pem",
                Err("issued by a CA that is not in sslrootcert"),
            ),
            (
                "postgres://strandline@127.0.0.1:PORT/postgres?sslmode=require&sslrootcert=DIR/other.pem",
                Err("issued by a CA that is not in sslrootcert"),
            ),
            ("postgres://strandline@127.0.0.1:PORT/postgres?sslmode=require&sslrootcert=DIR/none", Err("DIR/none (sslrootcert)")),
            // Connection strings that worked without TLS still do.
            ("postgres://strandline@127.0.0.1:PORT/postgres?sslrootcert=DIR/other.pem", Ok(false)),
            ("postgres://plain@127.0.0.1:PORT/postgres", Ok(false)),
            ("postgres://plain@127.0.0.1:PORT/postgres?sslmode=require", Err("no pg_hba.conf entry")),
            // Certificates of the client, and a password that is bound to the server's certificate.
            (
                "postgres://certified@127.0.0.1:PORT/postgres?sslmode=require&sslcert=DIR/client.pem&sslkey=DIR/client.key",
                Ok(true),
            ),
            ("postgres://certified@127.0.0.1:PORT/postgres?sslmode=require", Err("valid client certificate")),
            (
                "postgres://certified@127.0.0.1:PORT/postgres?sslmode=require&sslcert=DIR/stranger.pem&sslkey=DIR/stranger.key",
                Err("does not trust the CA that issued the client certificate"),
            ),
            (
                "postgres://certified@127.0.0.1:PORT/postgres?sslmode=require&sslcert=DIR/client.pem&sslkey=DIR/server.key",
                Err("does not fit"),
            ),
            ("postgres://password:a%2Fb%40c:d?e@127.0.0.1:PORT/postgres?channel_binding=require&sslmode=require", Ok(true)),
            ("postgres://password:wrong@127.0.0.1:PORT/postgres", Err("password authentication failed")),
        ] {
            let expected = expected.map_err(|says| says.replace("DIR", server.data.to_str().unwrap()));
            let result = server.open(connection).await;
            let matches = is_as_expected(&result, expected.as_ref().map(|is| *is).map_err(String::as_str));
            assert!(matches, "{connection}: {result:?} instead of {expected:?}");
        }

        let expired = issue(&own, |params| {
            params.not_before = date_time_ymd(2000, 1, 1);
            params.not_after = date_time_ymd(2001, 1, 1);
        });
        server.replace(expired, verified, Err("the server's certificate expired")).await;
        // A certificate as PostgreSQL's manual makes it: its own authority, with a name in the subject alone.
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "localhost");
        let own = (params.self_signed(&key).unwrap().pem(), key.serialize_pem());
        let verified = verified.replace("ca.pem", "server.pem");
        server.replace(own, &verified, Ok(true)).await;
        let wrong = server.open(&verified.replace("localhost", "127.0.0.1")).await.unwrap_err();
        assert!(wrong.contains("is for localhost, not for 127.0.0.1"), "{wrong}");
    });
}
