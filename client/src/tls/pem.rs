//! Certificates and keys in PEM form. Errors name the file and what it holds instead.

use crate::error::{Error, Result};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error as TlsError, InconsistentKeys};
use strandline_wire::pem::{tidy, why_no_certificate, why_no_key};

/// Returns the certificates in `pem`, which comes from the file `name`.
pub(super) fn certificates(pem: &[u8], name: &str) -> Result<Vec<CertificateDer<'static>>> {
    let found = CertificateDer::pem_slice_iter(&tidy(pem)).collect::<Result<Vec<_>, _>>();
    let unusable =
        || Error::invalid(format!("cannot use the certificate in {name}: {}", why_no_certificate(pem)));
    found.ok().filter(|found| !found.is_empty()).ok_or_else(unusable)
}

pub(super) fn private_key(pem: &[u8], name: &str) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(&tidy(pem))
        .map_err(|_| Error::invalid(format!("cannot use the private key in {name}: {}", why_no_key(pem))))
}

/// Checks that the key belongs to the first certificate, which identifies the client.
pub(super) fn check_pair(
    chain: &[CertificateDer<'static>],
    chain_name: &str,
    key: &PrivateKeyDer<'static>,
    key_name: &str,
) -> Result<()> {
    let signing = any_supported_type(key)
        .map_err(|error| Error::invalid(format!("cannot use the private key in {key_name}: {error}")))?;
    let differs = |certificate: &CertificateDer<'static>| {
        let pair = CertifiedKey::new(vec![certificate.clone()], signing.clone());
        matches!(pair.keys_match(), Err(TlsError::InconsistentKeys(InconsistentKeys::KeyMismatch)))
    };
    match chain.iter().position(|certificate| !differs(certificate)) {
        Some(0) => Ok(()),
        Some(at) => Err(Error::invalid(format!(
            "the certificates in {chain_name} are in the wrong order: the client's own is number {}, and must come first",
            at + 1
        ))),
        None => Err(Error::invalid(format!(
            "the private key in {key_name} does not belong to the certificate in {chain_name}"
        ))),
    }
}
