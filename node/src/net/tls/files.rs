//! PEM files, and TLS configurations that are reloaded when the files change.
//!
//! Invariants: a configuration is replaced only by one that could be built from the new files; files that
//! cannot be used are reported at the second check that finds them unusable, because a certificate and its key are
//! rarely written at the same moment.

use super::certificate::{CertificateDetails, details};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{RootCertStore, crypto::CryptoProvider, sign::CertifiedKey};
use std::path::PathBuf;
use std::sync::Arc;
use strandline_storage::disk::Disk;
use strandline_wire::pem::{tidy, why_no_certificate, why_no_key};

/// Largest PEM file that is read. The authorities of a whole system take about 200 KiB.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The files of one identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
    pub authorities: Option<PathBuf>,
}

/// The content of [`KeyFiles`]. Has no `Debug`, because it holds the private key.
#[derive(Clone, PartialEq, Eq)]
struct Pem {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<u8>,
}

/// Certificate, key and authorities, ready for use.
pub struct KeyMaterial {
    pub key: Arc<CertifiedKey>,
    pub authorities: Arc<RootCertStore>,
}

impl KeyFiles {
    fn read(&self, disk: &dyn Disk) -> Result<Pem, String> {
        let read = |path: &PathBuf| {
            disk.read_file(path, MAX_FILE_BYTES)
                .map_err(|error| format!("cannot read {}: {error}", path.display()))
        };
        Ok(Pem {
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
            authorities: self.authorities.as_ref().map_or(Ok(Vec::new()), read)?,
        })
    }

    fn parse(
        &self,
        pem: &Pem,
        provider: &CryptoProvider,
    ) -> Result<(KeyMaterial, CertificateDetails), String> {
        let certificate = self.certificate.display();
        let key = self.key.display();
        let chain = certificates(&pem.certificate).map_err(|why| format!("{certificate}: {why}"))?;
        let details = details(&chain[0]).map_err(|why| format!("{certificate}: {why}"))?;
        let private = PrivateKeyDer::from_pem_slice(&tidy(&pem.key))
            .map_err(|_| format!("{key}: no usable private key: {}", why_no_key(&pem.key)))?;
        let signing = provider
            .key_provider
            .load_private_key(private)
            .map_err(|error| format!("{key}: this private key cannot be used: {error}"))?;
        let fits = |one: &CertificateDer<'static>| {
            let pair = CertifiedKey::new(vec![one.clone()], signing.clone());
            pair.keys_match() != Err(rustls::InconsistentKeys::KeyMismatch.into())
        };
        match chain.iter().position(fits) {
            Some(0) => {}
            Some(at) => {
                return Err(format!(
                    "the certificates in {certificate} are in the wrong order: the node's own is number {}, and must \
                     come first",
                    at + 1
                ));
            }
            None => return Err(format!("{key} is not the private key of the certificate in {certificate}")),
        }
        if rustls::server::ParsedCertificate::try_from(&chain[0]).is_err() {
            return Err(format!(
                "{certificate}: TLS needs a valid certificate of X.509 version 3 with subjectAltName; `openssl x509 -req` \
                 makes version 1 unless it gets `-extfile`"
            ));
        }
        let certified = CertifiedKey::new(chain, signing);
        let mut roots = RootCertStore::empty();
        if let Some(path) = &self.authorities {
            let found = certificates(&pem.authorities).map_err(|why| format!("{}: {why}", path.display()))?;
            if roots.add_parsable_certificates(found).0 == 0 {
                return Err(format!("{} has no certificate that can be used", path.display()));
            }
        }
        Ok((KeyMaterial { key: Arc::new(certified), authorities: Arc::new(roots) }, details))
    }
}

/// Returns the certificates of a PEM text, at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&tidy(pem)).collect();
    let unusable = || format!("no usable certificate: {}", why_no_certificate(pem));
    found.ok().filter(|found| !found.is_empty()).ok_or_else(unusable)
}

/// Result of a check of the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
    Unchanged,
    /// New connections use the new files.
    Renewed,
    /// The changed files cannot be used, for this reason. The previous content stays in use.
    Unusable(String),
}

/// A TLS configuration that is reloaded when its files change.
pub struct ReloadingConfig<T> {
    disk: Arc<dyn Disk>,
    files: KeyFiles,
    provider: Arc<CryptoProvider>,
    build: Box<dyn Fn(KeyMaterial) -> Result<T, String> + Send + Sync>,
    state: Mutex<State<T>>,
}

struct State<T> {
    pem: Pem,
    config: Arc<T>,
    details: CertificateDetails,
    /// The reason why the files could not be used at the last check.
    unusable: Option<String>,
}

impl<T> ReloadingConfig<T> {
    pub fn open(
        disk: Arc<dyn Disk>,
        files: KeyFiles,
        provider: Arc<CryptoProvider>,
        build: impl Fn(KeyMaterial) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let pem = files.read(&*disk)?;
        let (material, details) = files.parse(&pem, &provider)?;
        let config = Arc::new(build(material)?);
        let state = Mutex::new(State { pem, config, details, unusable: None });
        Ok(ReloadingConfig { disk, files, provider, build: Box::new(build), state })
    }

    /// Returns the configuration for a new connection.
    pub fn current(&self) -> Arc<T> {
        self.state.lock().config.clone()
    }

    pub fn details(&self) -> CertificateDetails {
        self.state.lock().details.clone()
    }

    /// Reads the files again. Blocks while it reads.
    pub fn check(&self) -> ReloadOutcome {
        let known = self.state.lock().pem.clone();
        let renewed = self.files.read(&*self.disk).and_then(|pem| {
            if pem == known {
                return Ok(None);
            }
            let (material, details) = self.files.parse(&pem, &self.provider)?;
            Ok(Some((pem, Arc::new((self.build)(material)?), details)))
        });
        let mut state = self.state.lock();
        match renewed {
            Ok(None) => {
                state.unusable = None;
                ReloadOutcome::Unchanged
            }
            Ok(Some((pem, config, details))) => {
                *state = State { pem, config, details, unusable: None };
                ReloadOutcome::Renewed
            }
            Err(why) => match state.unusable.replace(why.clone()) {
                Some(before) if before == why => ReloadOutcome::Unusable(why),
                _ => ReloadOutcome::Unchanged,
            },
        }
    }
}
