//! Handshakes with rustls, and the reasons why they fail.

use super::{Tls, pem};
use crate::connection::Io;
use crate::error::{Error, Result};
use crate::files::Pem;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};
use std::io;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The texts of all PEM sources.
#[derive(Clone, PartialEq, Eq)]
struct Material {
    authorities: Vec<Vec<u8>>,
    certificate: Option<(Vec<u8>, Vec<u8>)>,
}

/// The options with the configuration that was made of them last.
pub(crate) struct TlsClient {
    options: Tls,
    server_name: Option<ServerName<'static>>,
    current: Mutex<(Material, Arc<ClientConfig>)>,
}

impl TlsClient {
    pub(crate) fn new(options: Tls) -> Result<Self> {
        if options.authorities.is_empty() {
            return Err(Error::invalid(
                "TLS needs the certificate of the CA that issued the nodes' certificates: call ca_file",
            ));
        }
        let server_name = options.server_name.clone().map(|name| {
            ServerName::try_from(name.clone())
                .map_err(|_| Error::invalid(format!("{name:?} is neither a host name nor an IP address")))
        });
        let material = options.read()?;
        let config = options.configure(&material)?;
        Ok(TlsClient {
            options,
            server_name: server_name.transpose()?,
            current: Mutex::new((material, config)),
        })
    }

    /// Reads the files again, and returns the configuration for a new connection. If they cannot be used now,
    /// perhaps because they are being written, the previous one stays in use.
    pub(super) fn config(&self) -> Arc<ClientConfig> {
        let mut current = self.current.lock();
        let renewed = self.options.read().and_then(|material| match material == current.0 {
            true => Ok(None),
            false => self.options.configure(&material).map(|config| Some((material, config))),
        });
        match renewed {
            Ok(Some(renewed)) => *current = renewed,
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, "the changed TLS files cannot be used; the old ones stay in use")
            }
        }
        current.1.clone()
    }

    /// Opens an encrypted connection to `host:port`.
    pub(crate) async fn connect(&self, address: &str, io: Box<dyn Io>) -> io::Result<Box<dyn Io>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(host.to_owned()).map_err(io::Error::other)?,
        };
        let stream = TlsConnector::from(self.config()).connect(name, io).await?;
        Ok(Box::new(stream))
    }
}

impl Tls {
    fn read(&self) -> Result<Material> {
        let certificate = self.certificate.as_ref().map(|(chain, key)| Ok((chain.read()?, key.read()?)));
        Ok(Material {
            authorities: self.authorities.iter().map(Pem::read).collect::<Result<_>>()?,
            certificate: certificate.transpose()?,
        })
    }

    /// Returns the configuration for the texts that [`read`](Self::read) has returned.
    fn configure(&self, material: &Material) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        for (source, pem) in self.authorities.iter().zip(&material.authorities) {
            let name = source.name();
            let (added, _) = roots.add_parsable_certificates(pem::certificates(pem, &name)?);
            if added == 0 {
                return Err(Error::invalid(format!("{name} has no certificate of a CA that can be used")));
            }
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let unusable =
            |error: rustls::Error| Error::invalid(format!("these TLS options cannot be used: {error}"));
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .with_root_certificates(roots);
        let mut config = match self.certificate.as_ref().zip(material.certificate.as_ref()) {
            None => builder.with_no_client_auth(),
            Some(((chain_source, key_source), (chain, key))) => {
                let chain_name = chain_source.name();
                let key_name = key_source.name();
                let chain = pem::certificates(chain, &chain_name)?;
                let key = pem::private_key(key, &key_name)?;
                pem::check_pair(&chain, &chain_name, &key, &key_name)?;
                builder.with_client_auth_cert(chain, key).map_err(unusable)?
            }
        };
        if !self.omits_alpn {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        Ok(Arc::new(config))
    }
}

/// Says in words why TLS failed, if another attempt would fail in the same way.
pub(super) fn explain(error: &io::Error) -> Option<String> {
    use rustls::Error as Tls;
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Tls>());
    let Some(tls) = tls else {
        // A listener without TLS that waits for an HTTP/2 preface closes the connection at once.
        return None;
    };
    Some(match tls {
        Tls::InvalidCertificate(why) => explain_certificate(why),
        Tls::InvalidMessage(_) => {
            "the listener does not use TLS; connect without a certificate authority, or turn on TLS at the node \
             (tls.listeners)"
                .to_owned()
        }
        Tls::AlertReceived(alert) => explain_alert(*alert),
        Tls::NoApplicationProtocol => "the address is not that of a node's gRPC listener".to_owned(),
        other => format!("TLS failed: {other}"),
    })
}

fn explain_certificate(why: &CertificateError) -> String {
    let days = |seconds: u64| match seconds / 86_400 {
        0 => format!("{} minutes", seconds / 60),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    };
    match why {
        // The signature is wrong if an authority of the same name, but with another key, is trusted.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the node's certificate was issued by a CA that this client \
             does not trust; give the certificate of the right one (ca_file, STRANDLINE_CA_FILE, --ca-file)"
                .to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the node's certificate expired {} ago; renew it, or correct the clock of this machine",
            days(time.as_secs().saturating_sub(not_after.as_secs()))
        ),
        CertificateError::Expired => {
            "the node's certificate has expired; renew it, or correct the clock of this machine".to_owned()
        }
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the node's certificate is valid only in {}; correct the clock of this machine or of the one that \
             issued it",
            days(not_before.as_secs().saturating_sub(time.as_secs()))
        ),
        CertificateError::NotValidForNameContext { expected, presented } if presented.is_empty() => format!(
            "the node's certificate has no names (subjectAltName; a common name does not count); issue one for {}",
            expected.to_str()
        ),
        CertificateError::NotValidForNameContext { expected, presented }
            if presented.iter().any(|name| plain_name(name) == expected.to_str()) => format!(
            "the node's certificate has the address {0} as a DNS name; issue one with subjectAltName=IP:{0}",
            expected.to_str()
        ),
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the node's certificate is for {}, not for {}; use one of these names, issue a certificate with this \
             one, or set the expected name (server_name, STRANDLINE_SERVER_NAME)",
            presented.iter().map(|name| plain_name(name)).collect::<Vec<_>>().join(", "),
            expected.to_str()
        ),
        // rustls has no variant for this error of webpki.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            "the node's certificate is that of a CA (CA:TRUE), as `openssl req -x509` makes it by default; issue one for \
             the node with `strandline cert node`, or add `-addext basicConstraints=CA:FALSE`"
                .to_owned()
        }
        other => format!("the node's certificate is not valid: {}", rustls::Error::from(other.clone())),
    }
}

/// Returns the name in `DnsName("node-1")` or `IpAddress(10.0.0.1)`.
fn plain_name(name: &str) -> &str {
    let inner = name.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.map_or(name, |inner| inner.trim_matches('"'))
}

fn explain_alert(alert: AlertDescription) -> String {
    let why = match alert {
        AlertDescription::CertificateRequired => "it requires a client certificate, and there is none",
        // The second one is about an authority of the same name, but with another key.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it does not trust the CA that issued the client's certificate"
        }
        AlertDescription::CertificateExpired => "the client's certificate has expired",
        AlertDescription::BadCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateRevoked => "it does not accept the client's certificate",
        AlertDescription::NoApplicationProtocol => "the address is not that of a gRPC listener",
        other => return format!("the node ended the TLS connection: {other:?}"),
    };
    format!("the node refused the connection: {why}")
}
