#![allow(clippy::disallowed_methods, reason = "real sockets and files")]

use super::*;
use crate::env::RealEnv;
use crate::net::{Acceptor, Limits, ServedIo};
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use std::io;
use std::path::Path;
use strandline_record::BrokerId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// An authority and certificates in their own directory.
struct Authority {
    dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// Beginning and end of a certificate's life, in days from now.
const VALID: (i64, i64) = (-1, 30);

impl Authority {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        std::fs::write(dir.path().join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
        Authority { dir, issuer: Issuer::new(params, key) }
    }

    fn issue(&self, file: &str, common_name: &str, names: &[&str], life: (i64, i64)) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "acme, inc");
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let now =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs() as i64;
        let day = |days: i64| {
            let since_1970 = u64::try_from(now + days * 86_400).unwrap();
            rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(since_1970)
        };
        (params.not_before, params.not_after) = (day(life.0), day(life.1));
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{file}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{file}.key")), key.serialize_pem()).unwrap();
    }

    fn path(&self, file: &str) -> String {
        self.dir.path().join(file).display().to_string()
    }

    /// TLS on all listeners with the certificate `file`.
    fn tls(&self, file: &str, change: impl FnOnce(&mut NodeConfig)) -> NodeTls {
        let mut config = NodeConfig {
            tls_listeners: TlsListener::ALL.to_vec(),
            tls_certificate_file: Some(self.path(&format!("{file}.pem"))),
            tls_key_file: Some(self.path(&format!("{file}.key"))),
            tls_ca_file: Some(self.path("ca.pem")),
            tls_client_auth: TlsClientAuth::Requested,
            listen_kafka: "127.0.0.1:9092".parse().ok(),
            listen_http: "127.0.0.1:8080".parse().ok(),
            ..NodeConfig::new(BrokerId(1), Path::new("unused"))
        };
        change(&mut config);
        NodeTls::open(&config, &env()).unwrap()
    }
}

fn env() -> Arc<dyn Env> {
    Arc::new(RealEnv::new())
}

async fn listen(tls: Option<ListenerTls>) -> (Acceptor, String) {
    let listener = RealEnv::new().listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let limits = Limits { max_connections: 4, handshake: Duration::from_secs(20) };
    (Acceptor::new("test", listener, limits).with_tls(tls), address)
}

/// Serves connections until `client` has ended.
async fn beside<T>(acceptor: &mut Acceptor, client: impl Future<Output = T>) -> T {
    let mut held: Vec<ServedIo> = Vec::new();
    let serving = async {
        loop {
            held.push(acceptor.next().await);
        }
    };
    tokio::select! {
        ended = client => ended,
        () = serving => unreachable!("it accepts forever"),
    }
}

async fn exchange(tls: &NodeTls, to: &NodeTls) -> io::Result<ServedIo> {
    let (mut acceptor, address) = listen(to.peer_listener()).await;
    let connect = tls.connector(env().connect());
    let dial = async {
        let mut io = connect(address).await?;
        io.write_all(b"hello").await?;
        io.flush().await?;
        // A server that refuses the certificate says so after the handshake of TLS 1.3.
        let mut response = [0; 2];
        io.read_exact(&mut response).await?;
        // Without TLS, the client reads the first bytes of an alert.
        if response == *b"ok" { Ok(()) } else { Err(io::Error::other("refused")) }
    };
    let serve = async {
        loop {
            let mut io = acceptor.next().await;
            // A node that finds no TLS here connects once more without it.
            if io.read_exact(&mut [0; 5]).await.is_ok() {
                io.write_all(b"ok").await.unwrap();
                io.flush().await.unwrap();
                return io;
            }
        }
    };
    let mut dial = std::pin::pin!(dial);
    let mut serve = std::pin::pin!(serve);
    tokio::select! {
        biased;
        failed = &mut dial => {
            failed?;
            Ok(serve.await)
        }
        served = &mut serve => dial.await.map(|()| served),
    }
}

#[tokio::test]
async fn nodes_recognise_each_other_and_refuse_a_clients_certificate_of_the_same_authority() {
    let ca = Authority::new();
    ca.issue("node", "node-1", &["strandline-node"], VALID);
    ca.issue("client", "alice", &["alice.example"], VALID);
    ca.issue("old", "node-2", &["strandline-node"], (-30, -3));
    let node = ca.tls("node", |_| {});
    let client = ca.tls("client", |_| {});
    let old = ca.tls("old", |_| {});
    let served = exchange(&node, &node).await.unwrap();
    assert_eq!(served.certificate_subject().map(|subject| &**subject), Some("CN=node-1,O=acme\\, inc"));

    exchange(&client, &node).await.err().expect("a client is no node");
    let error = exchange(&node, &client).await.err().unwrap().to_string();
    assert!(error.contains("only the names alice.example"), "{error}");
    let error = exchange(&node, &old).await.err().unwrap().to_string();
    assert!(error.contains("the certificate of the other node expired 3 days ago"), "{error}");

    let other_ca = Authority::new();
    other_ca.issue("node", "node-1", &["strandline-node"], VALID);
    let error = exchange(&node, &other_ca.tls("node", |_| {})).await.err().unwrap().to_string();
    assert!(error.contains("from a CA that is not in this node's tls.ca.file"), "{error}");
}

#[tokio::test]
async fn while_tls_is_optional_nodes_with_and_without_it_reach_each_other() {
    let ca = Authority::new();
    ca.issue("node", "node-1", &["strandline-node"], VALID);
    let plain = NodeTls::default();
    let optional = ca.tls("node", |config| config.tls_optional_listeners = vec![TlsListener::Peer]);
    let strict = ca.tls("node", |_| {});
    // Its certificate is that of a user, issued by mistake.
    ca.issue("user", "alice", &["alice.example"], VALID);
    let wrong = ca.tls("user", |config| config.tls_optional_listeners = vec![TlsListener::Peer]);
    for (from, to, encrypted) in [
        (&optional, &optional, true),
        (&optional, &strict, true),
        (&strict, &optional, true),
        (&optional, &plain, false),
        (&plain, &optional, false),
        (&wrong, &optional, false),
        (&optional, &wrong, false),
    ] {
        let served = exchange(from, to).await.unwrap();
        assert_eq!(served.certificate_subject().is_some(), encrypted);
    }
    let failed = |counts: bool| {
        let failures = optional.dialer.as_ref().unwrap().failures(|_, _| counts);
        failures.into_iter().map(|(_, why)| why).collect::<Vec<_>>()
    };
    let reasons = failed(true).concat();
    assert!(reasons.contains("does not use TLS") && reasons.contains("alice.example"), "{reasons}");
    assert_eq!((failed(false).len(), failed(true).len()), (0, 0));
    assert!(exchange(&plain, &strict).await.is_err());
    let error = exchange(&strict, &plain).await.err().unwrap().to_string();
    assert!(error.contains("does not use TLS"), "{error}");
}

#[tokio::test]
async fn silent_connections_keep_nobody_out() {
    let ca = Authority::new();
    ca.issue("node", "node-1", &["strandline-node"], VALID);
    let tls = ca.tls("node", |_| {});
    let (mut acceptor, address) = listen(tls.peer_listener()).await;
    let silent = async {
        let mut open = Vec::new();
        for _ in 0..handshakes::MAX_HANDSHAKES + 8 {
            open.push(TcpStream::connect(&address).await.unwrap());
        }
        let closed = open[0].read(&mut [0; 1]).await;
        assert!(closed.map_or(true, |read| read == 0), "the oldest had to make room");
        open
    };
    let open = beside(&mut acceptor, silent).await;
    let connect = tls.connector(env().connect());
    beside(&mut acceptor, connect(address)).await.unwrap();
    drop(open);
}

#[tokio::test]
async fn clients_that_expect_the_opposite_get_a_response_that_they_understand() {
    let ca = Authority::new();
    ca.issue("node", "node-1", &["strandline-node", "localhost"], VALID);
    let tls = ca.tls("node", |_| {});
    for (listener, response) in [("HTTP", &b"HTTP/1.1 400"[..]), ("KAFKA", &[21, 3, 1])] {
        let (mut acceptor, address) = listen(tls.listener(listener)).await;
        let talk = async {
            let mut client = TcpStream::connect(&address).await.unwrap();
            client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").await.unwrap();
            let mut read = Vec::new();
            client.read_to_end(&mut read).await.unwrap();
            read
        };
        let read = beside(&mut acceptor, talk).await;
        assert!(read.starts_with(response), "{read:?}");
    }
    let (mut acceptor, address) = listen(None).await;
    let config = tls.peers.as_ref().unwrap().current().client.clone();
    let (failed, served) = tokio::join!(
        async {
            let io = TcpStream::connect(&address).await.unwrap();
            TlsConnector::from(config).connect("localhost".try_into().unwrap(), io).await.err().unwrap()
        },
        async { acceptor.next().await.read_to_end(&mut Vec::new()).await }
    );
    assert_eq!(served.unwrap_err().kind(), io::ErrorKind::InvalidData);
    assert_eq!(explain::explain(&failed, PeerKind::Node).unwrap().kind, "plain");
}

#[tokio::test]
async fn renewed_files_are_used_and_broken_ones_are_not() {
    let ca = Authority::new();
    ca.issue("node", "first", &["strandline-node"], VALID);
    let tls = ca.tls("node", |_| {});
    let files = tls.peers.clone().unwrap();
    let subject = || files.details().subject.to_string();
    assert_eq!(files.check(), files::ReloadOutcome::Unchanged);
    ca.issue("node", "second", &["strandline-node"], VALID);
    assert_eq!(files.check(), files::ReloadOutcome::Renewed);
    assert!(subject().starts_with("CN=second"));

    ca.issue("other", "third", &["strandline-node"], VALID);
    std::fs::copy(ca.path("other.pem"), ca.path("node.pem")).unwrap();
    assert_eq!(files.check(), files::ReloadOutcome::Unchanged, "the key may follow in a moment");
    let files::ReloadOutcome::Unusable(why) = files.check() else { panic!("the key does not fit") };
    assert!(why.contains("is not the private key of the certificate"), "{why}");
    assert!(subject().starts_with("CN=second"));
    exchange(&tls, &tls).await.unwrap();
    std::fs::copy(ca.path("other.key"), ca.path("node.key")).unwrap();
    assert_eq!(files.check(), files::ReloadOutcome::Renewed);
    assert!(subject().starts_with("CN=third"));
}

#[test]
fn files_that_cannot_be_used_are_named_with_their_cause() {
    let ca = Authority::new();
    ca.issue("node", "node", &["strandline-node"], VALID);
    let read = |file: &str| std::fs::read(ca.path(file)).unwrap();
    std::fs::write(ca.path("chain.pem"), [read("ca.pem"), read("node.pem")].concat()).unwrap();
    std::fs::write(ca.path("a.p12"), [0x30, 0x82, 9, 9, 2, 1, 3]).unwrap();
    for (certificate, key, authorities, says) in [
        ("chain.pem", "node.key", "ca.pem", ["chain.pem", "wrong order"]),
        ("a.p12", "node.key", "ca.pem", ["a.p12", "PKCS#12"]),
        ("node.pem", "a.p12", "ca.pem", ["a.p12", "PKCS#12"]),
        ("node.pem", "node.key", "a.p12", ["a.p12", "PKCS#12"]),
    ] {
        let config = NodeConfig {
            tls_listeners: TlsListener::ALL.to_vec(),
            tls_certificate_file: Some(ca.path(certificate)),
            tls_key_file: Some(ca.path(key)),
            tls_ca_file: Some(ca.path(authorities)),
            ..NodeConfig::new(BrokerId(1), Path::new("unused"))
        };
        let Err(why) = NodeTls::open(&config, &env()) else { panic!("{says:?} is accepted") };
        assert!(says.iter().all(|part| why.contains(part)), "{why}");
    }
}

#[test]
fn only_a_login_replaces_the_certificate_of_http_callers() {
    let mut config = NodeConfig {
        tls_client_auth: TlsClientAuth::Required,
        authorizer_enable: true,
        ..NodeConfig::new(BrokerId(1), Path::new("unused"))
    };
    assert_eq!(config.client_auth(TlsListener::Http), TlsClientAuth::Required);
    config.client_authentication = crate::config::ClientAuthentication::Required;
    assert_eq!(config.client_auth(TlsListener::Http), TlsClientAuth::None);
    assert_eq!(config.client_auth(TlsListener::Kafka), TlsClientAuth::Required);
}
