//! `strandline dev --secure`: an authority, certificates, two users, and settings for clients.
//!
//! ```text
//! DATA_DIR/security/ca.pem, ca.key          the authority
//! DATA_DIR/security/node-ID.pem, .key       a certificate for each node
//! DATA_DIR/security/admin.password, …       passwords of the two users
//! DATA_DIR/security/users                   written when the cluster has the users
//! DATA_DIR/client/                          settings of the administrator, written at each start
//! DATA_DIR/client/faults.token              with `--faults`: the token of that route, new at each start
//! DATA_DIR/client/demo/                     those of the user that may use `demo.*` only
//! ```
//!
//! A directory with `security/` stays secured, whatever the flags of later starts say.

use super::addresses::Port;
use super::plan::{NodePlan, address_list};
use crate::commands::cert::authority::{Authority, Request, write};
use crate::commands::cert::inspect;
use crate::commands::user::generate_password;
use crate::exit::Failure;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_client::{AclOperation, AclResource, AclRule, Client, ClientBuilder, Settings};
use strandline_node::config::COMMON_NAME;

const ADMIN: &str = "admin";
/// The user that may use topics and groups whose names begin with [`PREFIX`].
const LIMITED: &str = "demo";
const PREFIX: &str = "demo.*";
const AUTHORITY_DAYS: u32 = 3650;
const NODE_DAYS: u32 = 365;
/// A node's certificate is renewed at a start when less time is left.
const RENEW_MS: i64 = 30 * 86_400_000;
/// Time in which the new cluster must accept its users. It upgrades its metadata meanwhile.
const USERS_WITHIN: Duration = Duration::from_secs(30);
const TRY_AGAIN: Duration = Duration::from_millis(20);

/// The security files of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Security {
    data_dir: PathBuf,
}

impl Security {
    /// Returns the security of a data directory; `None` if it has none and none is asked for. `has_data` says
    /// whether nodes have run there.
    pub fn of(data_dir: &Path, secure: bool, convert: bool, has_data: bool) -> Result<Option<Self>, Failure> {
        let data_dir =
            std::path::absolute(data_dir).map_err(|error| Failure::file("use", data_dir, &error))?;
        let security = Security { data_dir };
        if security.dir().join("ca.pem").exists() {
            return Ok(Some(security));
        }
        if secure && has_data && !convert {
            let message = format!(
                "{} holds a cluster that runs without --secure: its programs connect without TLS or authentication, \
                 and would be locked out",
                security.data_dir.display()
            );
            return Err(Failure::usage(message).hint(
                "nothing was started; choose another --data-dir, or add --convert to secure this cluster and give its \
                 programs the new settings",
            ));
        }
        Ok(secure.then_some(security))
    }

    fn dir(&self) -> PathBuf {
        self.data_dir.join("security")
    }

    /// Directory with the settings for clients.
    pub fn client_dir(&self) -> PathBuf {
        self.data_dir.join("client")
    }

    /// Creates what is missing, renews certificates that expire soon, and writes the settings for clients.
    pub fn prepare(&self, nodes: &[NodePlan]) -> Result<(), Failure> {
        let dir = self.dir();
        private_dir(&dir)?;
        let authority = match dir.join("ca.pem").exists() {
            true => Authority::open(&dir)?,
            false => {
                // A start that ended half-way has left a key that no certificate belongs to.
                let _ = std::fs::remove_file(dir.join("ca.key"));
                Authority::create(&dir, "strandline dev", AUTHORITY_DAYS)?
            }
        };
        for node in nodes {
            let host = |port: Port| node.endpoint(port).advertised.host.trim_matches(['[', ']']).to_owned();
            let hosts = BTreeSet::from(Port::ALL.map(host));
            if self.is_due(node.id, &hosts) {
                let names: Vec<String> = std::iter::once(format!("node-{}", node.id)).chain(hosts).collect();
                authority.issue(&Request::node(&names, NODE_DAYS), true)?;
            }
        }
        for user in [ADMIN, LIMITED] {
            let path = self.password_file(user);
            if !path.exists() {
                write(&path, &generate_password(), true)?;
            }
        }
        self.write_settings(ADMIN, &self.client_dir(), nodes)?;
        self.write_settings(LIMITED, &self.client_dir().join(LIMITED), nodes)
    }

    /// Whether a node's certificate is missing, expires soon, or lacks a name by which the node is reached.
    fn is_due(&self, node: u64, hosts: &BTreeSet<String>) -> bool {
        let path = self.dir().join(format!("node-{node}.pem"));
        let Ok(found) = inspect::read(&path) else { return true };
        !path.with_extension("key").exists()
            || found[0].valid_until_ms < jiff::Timestamp::now().as_millisecond() + RENEW_MS
            || hosts.iter().any(|host| !found[0].names.contains(host))
    }

    /// File with the token that the route for faults demands.
    pub fn faults_token_file(&self) -> PathBuf {
        self.client_dir().join("faults.token")
    }

    /// Writes and returns a new token for the route for faults. The route has no TLS, so it gets no user's password.
    pub fn new_faults_token(&self) -> Result<String, Failure> {
        let token = generate_password();
        write(&self.faults_token_file(), &token, true)?;
        Ok(token)
    }

    fn password_file(&self, user: &str) -> PathBuf {
        self.dir().join(format!("{user}.password"))
    }

    fn password(&self, user: &str) -> Result<String, Failure> {
        let path = self.password_file(user);
        let text = std::fs::read_to_string(&path).map_err(|error| Failure::file("use", &path, &error))?;
        Ok(text.trim().to_owned())
    }

    /// Flags of `strandline serve` that secure a node, as pairs.
    pub fn flags(&self, node: u64) -> Vec<(&'static str, String)> {
        let file = |name: &str| self.dir().join(name).display().to_string();
        vec![
            ("--tls-listeners", "grpc,kafka,http,peer".to_owned()),
            ("--tls-certificate-file", file(&format!("node-{node}.pem"))),
            ("--tls-key-file", file(&format!("node-{node}.key"))),
            ("--tls-ca-file", file("ca.pem")),
            ("--tls-client-auth", "requested".to_owned()),
            // The owner of the certificate `CN=alice` is the user alice.
            ("--ssl-principal-mapping-rules", format!("{COMMON_NAME},DEFAULT")),
            ("--client-authentication", "required".to_owned()),
            ("--authorizer-enable", "true".to_owned()),
            ("--super-users", format!("User:{ADMIN}")),
            ("--super-user-password-file", file(&format!("{ADMIN}.password"))),
        ]
    }

    fn write_settings(&self, user: &str, dir: &Path, nodes: &[NodePlan]) -> Result<(), Failure> {
        private_dir(dir)?;
        let authority = self.dir().join("ca.pem");
        let pem =
            std::fs::read_to_string(&authority).map_err(|error| Failure::file("use", &authority, &error))?;
        let ca = dir.join("ca.pem");
        write(&ca, &pem, false)?;
        let ca = ca.display();
        let password = self.password(user)?;
        let kafka = address_list(nodes, Port::Kafka);
        let grpc = address_list(nodes, Port::Grpc);
        let http = nodes.first().map(|node| node.address(Port::Http)).unwrap_or_default();
        let java = format!(
            "# Kafka clients in Java: kafka-topics.sh --command-config {dir}/java.properties …\n\
             bootstrap.servers={kafka}\n\
             security.protocol=SASL_SSL\n\
             ssl.truststore.type=PEM\n\
             ssl.truststore.location={ca}\n\
             sasl.mechanism=SCRAM-SHA-512\n\
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{user}\" password=\"{password}\";\n",
            dir = dir.display()
        );
        let librdkafka = format!(
            "# librdkafka and clients on top of it: kcat -F {dir}/librdkafka.properties -L\n\
             bootstrap.servers={kafka}\n\
             security.protocol=SASL_SSL\n\
             ssl.ca.location={ca}\n\
             sasl.mechanism=SCRAM-SHA-512\n\
             sasl.username={user}\n\
             sasl.password={password}\n",
            dir = dir.display()
        );
        let curl = format!(
            "# curl --config {dir}/curl.conf https://{http}/readyz\n\
             cacert = \"{ca}\"\n\
             user = \"{user}:{password}\"\n",
            dir = dir.display()
        );
        let env = format!(
            "# The SDK and the command line: strandline --client-config {dir}/env topic list, or: . {dir}/env\n\
             export STRANDLINE_BOOTSTRAP='{grpc}'\n\
             export STRANDLINE_CA_FILE='{ca}'\n\
             export STRANDLINE_USER='{user}'\n\
             export STRANDLINE_PASSWORD='{password}'\n",
            dir = dir.display()
        );
        let files = [
            ("java.properties", java),
            ("librdkafka.properties", librdkafka),
            ("curl.conf", curl),
            ("env", env),
        ];
        files.iter().try_for_each(|(name, text)| write(&dir.join(name), text, true))
    }

    /// Returns a client that logs in as the administrator.
    pub fn client(&self) -> Result<ClientBuilder, Failure> {
        let settings = Settings::from_file(self.client_dir().join("env"))?;
        Ok(Client::builder().settings(&settings)?)
    }

    /// Gives a new cluster its users. Later starts leave them as they are, so that changed passwords and rules
    /// stay.
    pub async fn create_users(&self, client: ClientBuilder) -> Result<(), Failure> {
        let done = self.dir().join("users");
        if done.exists() {
            return Ok(());
        }
        let admin = client.request_timeout(Duration::from_secs(5)).build()?.admin();
        let passwords = [(ADMIN, self.password(ADMIN)?), (LIMITED, self.password(LIMITED)?)];
        let deadline = tokio::time::Instant::now() + USERS_WITHIN;
        let rules = [AclResource::Topic, AclResource::Group, AclResource::TransactionalId]
            .map(|resource| AclRule::allow(LIMITED, AclOperation::All, resource, PREFIX));
        loop {
            let created = async {
                let known = admin.list_users().await?;
                for (user, password) in &passwords {
                    if !known.iter().any(|known| known.name == *user) {
                        admin.add_user(user, password).await?;
                    }
                }
                admin.add_acls(&rules).await
            };
            match created.await {
                Ok(()) => break,
                Err(error) if tokio::time::Instant::now() > deadline => {
                    return Err(Failure::from(error).context("cannot create the users of the new cluster"));
                }
                Err(error) => {
                    tracing::debug!(%error, "the cluster does not accept its users yet");
                    tokio::time::sleep(TRY_AGAIN).await;
                }
            }
        }
        write(
            &done,
            "The cluster has its users. Without this file, the next start adds those that are missing.\n",
            false,
        )
    }
}

/// Creates a directory that only its owner may enter.
fn private_dir(dir: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.and_then(|()| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)))
        .map_err(|error| Failure::file("use", dir, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_cluster_is_secured_only_on_demand_and_a_secured_one_stays_so() {
        let dir = tempfile::tempdir().unwrap();
        let of = |secure, convert, has_data| Security::of(dir.path(), secure, convert, has_data);
        assert_eq!(of(false, false, true).unwrap(), None);
        let refused = of(true, false, true).unwrap_err();
        assert!(refused.message.contains("would be locked out"), "{refused:?}");
        assert!(of(true, true, true).unwrap().is_some());
        let security = of(true, false, false).unwrap().unwrap();
        security.prepare(&[]).unwrap();
        assert_eq!(of(false, false, true).unwrap(), Some(security));
    }

    #[test]
    fn settings_are_private_and_later_starts_keep_passwords_and_certificates() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let security = Security::of(dir.path(), true, false, false).unwrap().unwrap();
        let node = |port: u16| NodePlan::for_tests(1, port);
        security.prepare(&[node(7070)]).unwrap();
        let read = |file: &str| std::fs::read_to_string(dir.path().join(file)).unwrap();
        let password = read("security/admin.password");
        let certificate = read("security/node-1.pem");
        security.prepare(&[node(8070)]).unwrap();
        assert_eq!(
            (read("security/admin.password"), read("security/node-1.pem")),
            (password.clone(), certificate)
        );
        assert!(read("client/env").contains("127.0.0.1:8070"), "the settings have the current ports");
        for file in ["java.properties", "librdkafka.properties", "curl.conf", "env"] {
            assert!(read(&format!("client/{file}")).contains(&password), "{file}");
            assert!(!read(&format!("client/demo/{file}")).contains(&password), "{file}");
            let mode = std::fs::metadata(dir.path().join("client").join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{file}");
        }
        security.client().unwrap().build().unwrap();
    }
}
