//! Connections to the brokers of another cluster.

use super::RemoteError;
use super::token::Tokens;
use crate::context::Context;
use crate::net::tls::{other_cluster, server_name};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_kafka::properties::{self, ClientProperties};
use strandline_kafka::remote::{Credentials, Dial, Stream};
use strandline_metadata::ScramMechanism;
use strandline_metadata::links::{Link, LinkLogin, LinkSasl, LinkTls, NameFilter, Secret};
use strandline_wire::v1;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;

/// Time limit for opening a socket, with the look-up of the host name. The other cluster may be far away.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Largest login file, and largest file that it names.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Opens the connections of one link.
pub struct Dialer {
    context: Arc<Context>,
    login: LinkLogin,
    /// Without an id in the link, that of the first cluster reached.
    cluster_id: OnceLock<Arc<str>>,
    tokens: Tokens,
}

impl Dialer {
    pub fn new(context: Arc<Context>, link: &Link) -> Self {
        let cluster_id = match link.cluster_id.is_empty() {
            true => OnceLock::new(),
            false => OnceLock::from(link.cluster_id.clone()),
        };
        Dialer { context, login: link.login.clone(), cluster_id, tokens: Tokens::default() }
    }

    async fn connect(&self, address: &str) -> Result<(Box<dyn Stream>, Option<Credentials>), RemoteError> {
        let refused = |why: String| RemoteError::refused(address, why);
        check_host(&self.context.config.link_hosts, address).map_err(refused)?;
        let (tls, sasl) = self.settings().await.map_err(refused)?;
        let connector = match tls {
            Some(tls) => Some(self.connector(tls).await.map_err(refused)?),
            None => None,
        };
        let credentials = match sasl {
            Some(sasl) => Some(self.credentials(sasl, address).await?),
            None => None,
        };
        let plain =
            tokio::time::timeout(CONNECT_TIMEOUT, self.context.env.connect()(address.to_owned())).await;
        let plain = plain
            .map_err(|_| RemoteError::unreachable(address, "no response to the connection attempt"))?
            .map_err(|error| RemoteError::unreachable(address, error))?;
        let Some(connector) = connector else { return Ok((Box::new(plain), credentials)) };
        match connector.connect(server_name(address), plain).await {
            Ok(encrypted) => Ok((Box::new(encrypted), credentials)),
            Err(error) => Err(match other_cluster::explain(&error) {
                Some(why) => refused(why),
                None => RemoteError::unreachable(
                    address,
                    format!("TLS: {error}; check that the listener uses TLS"),
                ),
            }),
        }
    }

    /// Reads a login file for each connection, so that a renewed password or certificate needs no restart.
    async fn settings(&self) -> Result<(Option<LinkTls>, Option<LinkSasl>), String> {
        let path = match &self.login {
            LinkLogin::Stored { tls, sasl } => return Ok((tls.clone(), sasl.clone())),
            LinkLogin::File(path) => path.clone(),
        };
        let disk = self.context.env.disk();
        let read =
            move || ClientProperties::load(&path, |path| disk.read_file(Path::new(path), FILE_BYTES_MAX));
        Ok(settings_of(self.context.reads.run(read).await.ok_or(STOPPING)??))
    }

    async fn connector(&self, tls: LinkTls) -> Result<TlsConnector, String> {
        let system = match tls.ca {
            Some(_) => None,
            None => Some(self.context.access.public_authorities().await?),
        };
        Ok(TlsConnector::from(Arc::new(other_cluster::client_config(&self.context.env, &tls, system)?)))
    }

    async fn credentials(&self, sasl: LinkSasl, address: &str) -> Result<Credentials, RemoteError> {
        Ok(match sasl {
            LinkSasl::Plain { user, password } => {
                Credentials::Plain { user: user.to_string(), password: password.expose().to_owned() }
            }
            LinkSasl::Scram { mechanism, user, password } => Credentials::Scram {
                mechanism: match mechanism {
                    ScramMechanism::Sha256 => v1::ScramMechanism::ScramSha256,
                    ScramMechanism::Sha512 => v1::ScramMechanism::ScramSha512,
                },
                user: user.to_string(),
                password: password.expose().to_owned(),
                nonce: STANDARD.encode(self.context.access.random::<24>()),
            },
            LinkSasl::Token { token } => Credentials::Token(token.expose().to_owned()),
            LinkSasl::ClientCredentials { token_url, client_id, client_secret, scope } => {
                let token =
                    self.tokens.get(&self.context, &token_url, &client_id, &client_secret, scope.as_deref());
                let failed = |why| RemoteError::refused(address, format!("no OAuth token: {why}"));
                Credentials::Token(token.await.map_err(failed)?.expose().to_owned())
            }
        })
    }
}

const STOPPING: &str = "this node is shutting down";

impl Dial for Dialer {
    fn open<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Result<(Box<dyn Stream>, Option<Credentials>), RemoteError>> {
        Box::pin(self.connect(address))
    }

    fn accept(&self, cluster_id: &str) -> Result<(), String> {
        if self.context.image().cluster_id.is_some_and(|own| own.to_string() == cluster_id) {
            return Err(
                "the broker belongs to this cluster; a link needs an address of another one".to_owned()
            );
        }
        match self.cluster_id.get_or_init(|| cluster_id.into()) {
            expected if **expected == *cluster_id => Ok(()),
            expected => {
                Err(format!("the link leads to cluster {expected}, but the broker belongs to {cluster_id}"))
            }
        }
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()> {
        let stopping = self.context.stopping.clone();
        crate::env::spawn(async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                () = task => {}
            }
        })
    }
}

/// Checks `host:port` against the patterns of `link.hosts`.
pub fn check_host(patterns: &str, address: &str) -> Result<(), String> {
    let patterns = patterns.split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
    let include: Vec<Arc<str>> = patterns.map(|pattern| pattern.to_ascii_lowercase().into()).collect();
    let address = address.to_ascii_lowercase();
    let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host).trim_matches(['[', ']']);
    // A name such as `10.0.example.com` must not pass for an address of `10.0.*`.
    let is_ip = host.parse::<std::net::IpAddr>().is_ok();
    let is_for_ips = |pattern: &str| {
        pattern.starts_with(|c: char| c.is_ascii_digit())
            && pattern.chars().all(|c| c.is_ascii_digit() || ".:*".contains(c))
    };
    let include: Vec<_> = include.into_iter().filter(|pattern| is_ip || !is_for_ips(pattern)).collect();
    let allowed = NameFilter { include, exclude: Vec::new() };
    match !allowed.include.is_empty() && (allowed.matches(host) || allowed.matches(&address)) {
        true => Ok(()),
        false => Err(format!("link.hosts of this node does not allow {host}")),
    }
}

fn settings_of(file: ClientProperties) -> (Option<LinkTls>, Option<LinkSasl>) {
    let tls = file.tls.map(|tls| LinkTls {
        ca: tls.ca.map(Into::into),
        certificate: tls.certificate.map(Into::into),
        key: tls.key.map(Secret::new),
        verify_host: tls.verify_host,
    });
    let sasl = file.sasl.map(|properties::Sasl { mechanism, user, password, token_url, scope }| {
        let user: Arc<str> = user.into();
        let password = Secret::new(password);
        match (ScramMechanism::ALL.into_iter().find(|scram| scram.name() == mechanism), token_url) {
            (Some(mechanism), _) => LinkSasl::Scram { mechanism, user, password },
            (None, Some(url)) => LinkSasl::ClientCredentials {
                token_url: url.into(),
                client_id: user,
                client_secret: password,
                scope: scope.map(Into::into),
            },
            (None, None) => LinkSasl::Plain { user, password },
        }
    });
    (tls, sasl)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_that_match_a_pattern_are_allowed() {
        let allows = |address| check_host("*.Kafka.example, 10.0.*, old:9092, ::1", address).is_ok();
        assert!(["b1.kafka.example:9093", "10.0.3.4:1", "OLD:9092", "[::1]:9092"].into_iter().all(allows));
        assert!(!["kafka.example:1", "10.1.0.1:1", "old:9093", "10.0.example.com:1"].into_iter().any(allows));
        assert!(check_host("*", "any:1").is_ok() && check_host("", "any:1").is_err());
    }
}
