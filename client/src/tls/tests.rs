//! TLS connections to a server in memory, with certificates made here.

use super::*;
use crate::Error;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::TlsAcceptor;

/// A certificate authority.
struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn pem(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate, and returns it with its key.
    fn issue(&self, name: &str, change: impl FnOnce(&mut CertificateParams)) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        change(&mut params);
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    /// A server that expects certificates of `clients`, if given.
    fn server(&self, (chain, key): &(String, String), clients: Option<&Authority>) -> TlsAcceptor {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ServerConfig::builder_with_provider(provider.clone());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let builder = match clients {
            None => builder.with_no_client_auth(),
            Some(authority) => {
                let mut roots = RootCertStore::empty();
                roots.add(authority.0.der().clone()).unwrap();
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
                builder.with_client_cert_verifier(verifier.build().unwrap())
            }
        };
        let chain = pem::certificates(chain.as_bytes(), "server").unwrap();
        let key = pem::private_key(key.as_bytes(), "server").unwrap();
        let mut config = builder.with_single_cert(chain, key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        TlsAcceptor::from(Arc::new(config))
    }
}

/// Opens a connection to `server` and reads from it. Returns what it said, or why it cannot work.
async fn greet(server: Option<TlsAcceptor>, tls: Option<Tls>) -> Result<String, String> {
    let connector: Connector = Arc::new(move |_| {
        let server = server.clone();
        Box::pin(async move {
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                match server {
                    None => far.write_all(&[0, 0, 0, 4, 0]).await,
                    Some(server) => match server.accept(far).await {
                        Ok(mut stream) => {
                            stream.write_all(b"hello").await?;
                            stream.shutdown().await
                        }
                        Err(error) => Err(error),
                    },
                }
            });
            Ok(Box::new(near) as Box<dyn Io>)
        })
    });
    let tls = tls.map(|tls| TlsClient::new(tls).unwrap());
    let diagnosis = ConnectionDiagnosis::default();
    let found = || diagnosis.get().map(|(_, why)| why).unwrap_or_default();
    let limit = Duration::from_secs(5);
    let opened =
        tokio::time::timeout(limit, open(&connector, tls.as_ref(), "node-1:7070".into(), diagnosis.clone()));
    let mut stream = opened.await.unwrap().map_err(|_| found())?;
    if tls.is_none() {
        // The first bytes of an HTTP/2 client.
        let _ = stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    }
    let mut text = Vec::new();
    let read = tokio::time::timeout(limit, stream.read_to_end(&mut text)).await.unwrap();
    read.map_err(|_| found())?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

fn trusting(authority: &Authority) -> Tls {
    Tls::new().ca_pem(authority.pem())
}

#[tokio::test(start_paused = true)]
async fn a_valid_certificate_is_accepted_and_every_other_one_named() {
    let authority = Authority::new();
    let valid = authority.issue("node-1", |_| ());
    let server = |certificate: &(String, String)| Some(authority.server(certificate, None));
    assert_eq!(greet(server(&valid), Some(trusting(&authority))).await.unwrap(), "hello");

    let error = greet(server(&valid), Some(trusting(&Authority::new()))).await.unwrap_err();
    assert!(error.contains("a CA that this client does not trust"), "{error}");

    let old = authority.issue("node-1", |params| {
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2020, 2, 1);
    });
    let error = greet(server(&old), Some(trusting(&authority))).await.unwrap_err();
    assert!(error.contains("expired") && error.contains("days ago"), "{error}");

    let other = authority.issue("node-2", |_| ());
    let error = greet(server(&other), Some(trusting(&authority))).await.unwrap_err();
    assert!(error.contains("is for node-2, not for node-1"), "{error}");
    let nameless = authority.issue("node-1", |params| params.subject_alt_names.clear());
    let error = greet(server(&nameless), Some(trusting(&authority))).await.unwrap_err();
    assert!(error.contains("no names (subjectAltName"), "{error}");
    let slip = authority.issue("node-1", |params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName("127.0.0.1".try_into().unwrap())];
    });
    let error = greet(server(&slip), Some(trusting(&authority).server_name("127.0.0.1"))).await.unwrap_err();
    assert!(error.contains("as a DNS name; issue one with subjectAltName=IP:127.0.0.1"), "{error}");
    let named = trusting(&authority).server_name("node-2");
    assert_eq!(greet(server(&other), Some(named)).await.unwrap(), "hello");
}

#[tokio::test(start_paused = true)]
async fn a_listener_of_the_other_kind_is_named() {
    let authority = Authority::new();
    let error = greet(None, Some(trusting(&authority))).await.unwrap_err();
    assert!(error.contains("does not use TLS"), "{error}");
    let server = authority.server(&authority.issue("node-1", |_| ()), None);
    let error = greet(Some(server), None).await.unwrap_err();
    assert!(error.contains("requires TLS"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_refused_client_certificate_is_named_although_the_handshake_had_ended() {
    let authority = Authority::new();
    let server = authority.server(&authority.issue("node-1", |_| ()), Some(&authority));
    let error = greet(Some(server.clone()), Some(trusting(&authority))).await.unwrap_err();
    assert!(error.contains("requires a client certificate"), "{error}");
    let (chain, key) = Authority::new().issue("alice", |_| ());
    let strange = trusting(&authority).client_certificate_pem(chain, key);
    let error = greet(Some(server.clone()), Some(strange)).await.unwrap_err();
    assert!(error.contains("refused the connection"), "{error}");
    let (chain, key) = authority.issue("alice", |_| ());
    let known = trusting(&authority).client_certificate_pem(chain, key);
    assert_eq!(greet(Some(server), Some(known)).await.unwrap(), "hello");
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the files are those of the test")]
fn changed_files_are_used_for_new_connections_and_broken_ones_are_not() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ca.pem");
    std::fs::write(&path, Authority::new().pem()).unwrap();
    let client = TlsClient::new(Tls::new().ca_file(&path)).unwrap();
    let first = client.config();
    assert!(Arc::ptr_eq(&first, &client.config()), "nothing has changed");
    std::fs::write(&path, Authority::new().pem()).unwrap();
    let second = client.config();
    assert!(!Arc::ptr_eq(&first, &second));
    std::fs::write(&path, "half a fi").unwrap();
    assert!(Arc::ptr_eq(&second, &client.config()));
    assert!(TlsClient::new(Tls::new()).is_err_and(|error| error.to_string().contains("ca_file")));
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the files are those of the test")]
fn a_key_or_certificate_that_cannot_be_used_is_named_with_its_cause() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &[u8]| {
        let path = directory.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    };
    let authority = Authority::new();
    let (certificate, key) = authority.issue("alice", |_| ());
    let (_, other_key) = authority.issue("bob", |_| ());
    let encrypted = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIF\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let good = file("alice.pem", certificate.as_bytes());
    let good_key = file("alice.key", key.as_bytes());
    let chain = file("chain.pem", format!("{}{certificate}", authority.pem()).as_bytes());
    let ca = file("ca.pem", authority.pem().as_bytes());
    let p12 = file("a.p12", &[0x30, 0x82, 9, 9, 2, 1, 3]);
    for (ca, certificate, key, says) in [
        (&ca, &good, &file("locked.key", encrypted.as_bytes()), ["locked.key", "encrypted"]),
        (&ca, &good, &p12, ["a.p12", "PKCS#12"]),
        (&ca, &good, &file("bob.key", other_key.as_bytes()), ["bob.key", "does not belong to"]),
        (&ca, &chain, &good_key, ["chain.pem", "wrong order"]),
        (&ca, &good, &file("notes.txt", b"hello"), ["notes.txt", "not PEM"]),
        (&p12, &good, &good_key, ["a.p12", "PKCS#12"]),
    ] {
        let tls = Tls::new().ca_file(ca).client_certificate_files(certificate, key);
        let error = TlsClient::new(tls).err().expect("it cannot be used").to_string();
        assert!(says.iter().all(|part| error.contains(part)), "{error}");
    }
    assert!(TlsClient::new(Tls::new().ca_file(&ca).client_certificate_files(&good, &good_key)).is_ok());
}

/// Responds to every connection as a listener for Kafka clients or for HTTP does: not at all to the first bytes of
/// HTTP/2.
async fn other_listener(response: &'static [u8]) -> Error {
    let connector: Connector = Arc::new(move |_| {
        Box::pin(async move {
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move {
                let mut first = [0; 12];
                if far.read_exact(&mut first).await.is_ok() && !first.starts_with(b"PRI") {
                    let _ = far.write_all(response).await;
                }
            });
            Ok(Box::new(near) as Box<dyn Io>)
        })
    });
    let client = crate::Client::builder().connector(connector).operation_timeout(Duration::from_secs(5));
    client.connect().await.expect_err("it is no gRPC listener")
}

#[tokio::test(start_paused = true)]
async fn the_port_of_another_protocol_is_named_at_once() {
    let begun = tokio::time::Instant::now();
    let kafka = other_listener(b"\0\0\0\x0astrl\0\0\0\0\0\0").await;
    assert!(kafka.to_string().contains("for Kafka clients (port 9092"), "{kafka}");
    let http = other_listener(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    assert!(http.to_string().contains("for HTTP (port 8080"), "{http}");
    assert_eq!(http.kind(), &crate::ErrorKind::Protocol);
    assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
}
