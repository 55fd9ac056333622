//! Shows the contents of a certificate file.

use crate::exit::Failure;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use std::net::IpAddr;
use std::path::Path;
use strandline_client::pem;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Purposes of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Authority,
    Server,
    Client,
}

impl Purpose {
    pub fn name(self) -> &'static str {
        match self {
            Purpose::Authority => "authority",
            Purpose::Server => "server",
            Purpose::Client => "client",
        }
    }
}

/// Facts of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    pub subject: String,
    pub common_name: String,
    pub issuer: String,
    /// DNS names and IP addresses.
    pub names: Vec<String>,
    pub purposes: Vec<Purpose>,
    pub valid_from_ms: i64,
    pub valid_until_ms: i64,
    /// The signed part, and its signature.
    signed: (Vec<u8>, Vec<u8>),
}

impl CertificateInfo {
    /// Whether the owner of this public key has issued the certificate. Ignores its lifetime.
    pub fn is_signed_by(&self, public_key: &[u8]) -> bool {
        let (message, signature) = &self.signed;
        let known = rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms.all;
        // A key and a signature of other kinds than the algorithm's are not valid for it.
        known.iter().any(|algorithm| algorithm.verify_signature(public_key, message, signature).is_ok())
    }
}

/// Reads all certificates of a PEM file; there is at least one.
pub fn read(path: &Path) -> Result<Vec<CertificateInfo>, Failure> {
    let text = std::fs::read(path).map_err(|error| Failure::file("use", path, &error))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem::tidy(&text)).collect();
    let found = found.ok().filter(|found| !found.is_empty()).ok_or_else(|| {
        let why = pem::why_no_certificate(&text);
        Failure::usage(format_args!("{} has no certificate in PEM form: {why}", path.display()))
    })?;
    let inspected = found.iter().map(inspect).collect::<Option<_>>();
    inspected.ok_or_else(|| Failure::usage(format_args!("a certificate in {} is damaged", path.display())))
}

fn inspect(certificate: &CertificateDer<'_>) -> Option<CertificateInfo> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let names = parsed.subject_alternative_name().ok()?;
    let names = names.map(|names| names.value.general_names.iter().filter_map(name).collect());
    let mut purposes = Vec::new();
    if parsed.is_ca() {
        purposes.push(Purpose::Authority);
    } else {
        let usage = parsed.extended_key_usage().ok()?.map(|usage| usage.value);
        // A certificate without this list may be used for everything.
        if usage.is_none_or(|usage| usage.server_auth || usage.any) {
            purposes.push(Purpose::Server);
        }
        if usage.is_none_or(|usage| usage.client_auth || usage.any) {
            purposes.push(Purpose::Client);
        }
    }
    let common_name = parsed.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    Some(CertificateInfo {
        subject: parsed.subject().to_string(),
        common_name: common_name.unwrap_or_default().to_owned(),
        issuer: parsed.issuer().to_string(),
        names: names.unwrap_or_default(),
        purposes,
        valid_from_ms: parsed.validity().not_before.timestamp() * 1000,
        valid_until_ms: parsed.validity().not_after.timestamp() * 1000,
        signed: (parsed.tbs_certificate.as_ref().to_vec(), parsed.signature_value.data.to_vec()),
    })
}

fn name(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let four = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            four.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}
