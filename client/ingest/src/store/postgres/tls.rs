//! TLS to the database.
//!
//! The server's certificate is checked as libpq does it: only with `sslrootcert`, and its name only with
//! `sslmode=verify-full`. Two kinds of certificates are common among databases and unknown to rustls: one
//! that is its own authority, which counts if `sslrootcert` has it, and one with its name in the subject
//! alone.

use super::options::{Authorities, TlsOptions};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_client::pem;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The options with the connector that was made of them last.
pub struct Tls {
    pub options: TlsOptions,
    current: Mutex<Option<Connector>>,
}

impl Tls {
    pub fn new(options: TlsOptions) -> Self {
        Tls { options, current: Mutex::default() }
    }

    /// Reads the files again, so that renewed ones count for the next connection.
    pub fn renew(&self) -> Result<Connector, String> {
        let connector = Connector::new(&self.options)?;
        *self.current.lock() = Some(connector.clone());
        Ok(connector)
    }

    /// The connector of the newest connection.
    pub fn current(&self) -> Option<Connector> {
        self.current.lock().clone()
    }
}

/// Opens TLS connections for the driver.
#[derive(Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    verifies_name: bool,
    has_failed: Arc<AtomicBool>,
}

impl Connector {
    fn new(options: &TlsOptions) -> Result<Self, String> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = Verifier {
            trusted: options.authorities.as_ref().map(TrustedRoots::read).transpose()?,
            verifies_name: options.verifies_name,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &options.certificate {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = certificates(certificate, "sslcert")?;
                let text = read(key, "sslkey")?;
                let private = PrivateKeyDer::from_pem_slice(&pem::tidy(&text)).map_err(|_| {
                    format!("no private key in {} (sslkey): {}", key.display(), pem::why_no_key(&text))
                })?;
                builder.with_client_auth_cert(chain, private).map_err(|error| {
                    format!(
                        "{} (sslkey) does not fit {} (sslcert): {error}",
                        key.display(),
                        certificate.display()
                    )
                })?
            }
        };
        // PostgreSQL 17 demands it of connections that begin with TLS (sslnegotiation=direct).
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Connector {
            config: Arc::new(config),
            verifies_name: options.verifies_name,
            has_failed: Arc::default(),
        })
    }

    /// Whether a handshake of this connector has failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }
}

fn certificates(path: &Path, option: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read(path, option)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem::tidy(&text)).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or_else(|| {
        let why = pem::why_no_certificate(&text);
        format!("{} ({option}) has no certificate in PEM form: {why}", path.display())
    })
}

fn read(path: &Path, option: &str) -> Result<Vec<u8>, String> {
    strandline_client::read_small_file(path)
        .map_err(|error| format!("cannot read {} ({option}): {error}", path.display()))
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> MakeTlsConnect<S> for Connector {
    type Stream = EncryptedStream<S>;
    type TlsConnect = Handshake;
    type Error = Failure;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Failure> {
        Ok(Handshake { connector: self.clone(), host: host.to_owned() })
    }
}

/// The next handshake.
pub struct Handshake {
    connector: Connector,
    host: String,
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> TlsConnect<S> for Handshake {
    type Stream = EncryptedStream<S>;
    type Error = Failure;
    type Future = BoxFuture<'static, Result<EncryptedStream<S>, Failure>>;

    fn connect(self, stream: S) -> Self::Future {
        Box::pin(async move {
            let Handshake { connector, host } = self;
            let name = match ServerName::try_from(host.clone()) {
                Ok(name) => name,
                Err(_) if connector.verifies_name => {
                    return Err(Failure(format!("{host:?} is neither a host name nor an address")));
                }
                // The name is not compared, and an address is not sent.
                Err(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED).into(),
            };
            match TlsConnector::from(connector.config).connect(name, stream).await {
                Ok(stream) => Ok(EncryptedStream(stream)),
                Err(error) => {
                    connector.has_failed.store(true, Ordering::Relaxed);
                    Err(Failure(explain(&error).unwrap_or_else(|| error.to_string())))
                }
            }
        })
    }
}

/// Why there is no TLS connection.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(String);

/// An encrypted connection.
pub struct EncryptedStream<S>(TlsStream<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for EncryptedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for EncryptedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> tokio_postgres::tls::TlsStream for EncryptedStream<S> {
    /// Lets the login prove that both ends see the same certificate (SCRAM-SHA-256-PLUS).
    fn channel_binding(&self) -> ChannelBinding {
        let leaf = self.0.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        leaf.and_then(digest).map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

/// The digest of a certificate with the hash of its signature, but SHA-256 for weaker ones (RFC 5929, 4.1).
/// `None` for signatures without such a hash.
fn digest(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    Some(match parsed.signature_algorithm.algorithm.to_id_string().as_str() {
        // RSA and ECDSA with MD5, SHA-1 or SHA-256.
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.1"
        | "1.2.840.10045.4.3.2" => Sha256::digest(certificate).to_vec(),
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Sha384::digest(certificate).to_vec(),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Sha512::digest(certificate).to_vec(),
        _ => return None,
    })
}

/// Content of `sslrootcert`.
#[derive(Debug)]
struct TrustedRoots {
    authorities: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
}

impl TrustedRoots {
    fn read(from: &Authorities) -> Result<Self, String> {
        let certificates = match from {
            Authorities::File(path) => certificates(path, "sslrootcert")?,
            Authorities::System => Some(rustls_native_certs::load_native_certs().certs)
                .filter(|found| !found.is_empty())
                .ok_or(
                    "this system has no certificates of public authorities (sslrootcert=system); install the package \
                     ca-certificates",
                )?,
        };
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(certificates.iter().cloned());
        Ok(TrustedRoots { authorities, certificates })
    }
}

#[derive(Debug)]
struct Verifier {
    trusted: Option<TrustedRoots>,
    verifies_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        if trusted.certificates.iter().any(|certificate| certificate == leaf) {
            verify_time(leaf, now)?;
        } else {
            let parsed = ParsedCertificate::try_from(leaf)?;
            let authorities = &trusted.authorities;
            verify_server_cert_signed_by_trust_anchor(&parsed, authorities, chain, now, self.algorithms.all)?;
        }
        if self.verifies_name {
            verify_name(leaf, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        // The key alone, because webpki reads no certificates of X.509 version 1, which `openssl x509 -req`
        // issues.
        let (_, parsed) =
            X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
        let key = SubjectPublicKeyInfoDer::from(parsed.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn verify_time(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), rustls::Error> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let since_epoch = |time: x509_parser::time::ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
    };
    let not_before = since_epoch(parsed.validity().not_before);
    let not_after = since_epoch(parsed.validity().not_after);
    match now {
        time if time < not_before => Err(CertificateError::NotValidYetContext { time, not_before }.into()),
        time if time > not_after => Err(CertificateError::ExpiredContext { time, not_after }.into()),
        _ => Ok(()),
    }
}

fn verify_name(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), rustls::Error> {
    if ParsedCertificate::try_from(certificate).is_ok_and(|parsed| verify_server_name(&parsed, host).is_ok())
    {
        return Ok(());
    }
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let presented: Vec<String> = match parsed.subject_alternative_name() {
        Ok(Some(names)) => names.value.general_names.iter().filter_map(shown).collect(),
        // The name of the subject counts only if there is no other.
        _ => {
            let common = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
            let common: Vec<String> = common.map(str::to_owned).collect();
            if common.iter().any(|name| name.eq_ignore_ascii_case(&host.to_str())) {
                return Ok(());
            }
            common
        }
    };
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

fn shown(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(*bytes).ok().map(|bytes| IpAddr::from(bytes).to_string()),
            _ => <[u8; 16]>::try_from(*bytes).ok().map(|bytes| IpAddr::from(bytes).to_string()),
        },
        _ => None,
    }
}

/// Says why TLS failed and what to do. `None` for errors that do not come from TLS.
pub fn explain(error: &io::Error) -> Option<String> {
    use rustls::Error as Tls;
    Some(match error.get_ref().and_then(|inner| inner.downcast_ref::<Tls>())? {
        Tls::InvalidCertificate(why) => explain_certificate(why),
        Tls::AlertReceived(alert) => match alert {
            AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                "the server does not trust the CA that issued the client certificate (sslcert); add it to the \
                 server's ssl_ca_file"
                    .to_owned()
            }
            AlertDescription::CertificateExpired => {
                "the client certificate (sslcert) has expired; renew it".to_owned()
            }
            alert => format!("the server ended the TLS connection: {alert:?}"),
        },
        Tls::PeerIncompatible(why) => {
            format!("the server and this program have no TLS settings in common ({why:?}); TLS 1.2 or 1.3 is needed")
        }
        other => other.to_string(),
    })
}

fn explain_certificate(why: &CertificateError) -> String {
    let days = |from: UnixTime, to: UnixTime| match to.as_secs().saturating_sub(from.as_secs()) / 86_400 {
        0 => "less than a day".to_owned(),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    };
    match why {
        // The signature is wrong if an authority of the same name, but with another key, is trusted.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the server's certificate was issued by a CA that is not in sslrootcert".to_owned()
        }
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the server's certificate expired {} ago; renew it, or correct the clock of this machine",
            days(*not_after, *time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the server's certificate becomes valid only in {}; correct the clock of this machine or of the one that \
             issued it",
            days(*time, *not_before)
        ),
        CertificateError::NotValidForNameContext { expected, presented }
            if presented.iter().any(|name| name.as_str() == expected.to_str()) =>
        {
            format!(
                "the server's certificate has the address {0} as a DNS name; issue one with subjectAltName=IP:{0}",
                expected.to_str()
            )
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the server's certificate is for {}, not for {}; connect to one of its names, or issue a certificate with \
             this one",
            if presented.is_empty() { "no host".to_owned() } else { presented.join(", ") },
            expected.to_str()
        ),
        CertificateError::Other(_) => format!(
            "the server's certificate cannot be verified ({why}); issue one of X.509 version 3 with a subjectAltName, \
             or name the certificate itself in sslrootcert"
        ),
        other => format!("the server's certificate is not valid: {other}"),
    }
}
