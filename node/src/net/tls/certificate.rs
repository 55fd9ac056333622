//! Details of a certificate: its subject as Java writes it, its names, and its lifetime.

use rustls::pki_types::CertificateDer;
use std::fmt::Write;
use std::sync::Arc;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateDetails {
    pub subject: Arc<str>,
    /// Beginning and end of the time for which it is valid, in milliseconds since 1970.
    pub valid_from_ms: i64,
    pub valid_until_ms: i64,
}

/// Reads a certificate. Does not verify it.
pub fn details(certificate: &CertificateDer<'_>) -> Result<CertificateDetails, String> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|_| "the certificate is damaged".to_owned())?;
    let ms = |time: x509_parser::time::ASN1Time| time.timestamp().saturating_mul(1000);
    Ok(CertificateDetails {
        subject: subject(parsed.subject()).into(),
        valid_from_ms: ms(parsed.validity().not_before),
        valid_until_ms: ms(parsed.validity().not_after),
    })
}

/// Returns the subject of a certificate that has been verified.
pub fn subject_of(certificate: &CertificateDer<'_>) -> Option<Arc<str>> {
    details(certificate).ok().map(|details| details.subject)
}

/// Returns the DNS names of a certificate.
pub fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let dns = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    names.value.general_names.iter().filter_map(dns).collect()
}

/// Writes a name as RFC 2253 demands, which is what Kafka applies `ssl.principal.mapping.rules` to: the last
/// part first, `CN=alice,OU=billing,O=acme`.
fn subject(name: &X509Name<'_>) -> String {
    let mut text = String::new();
    let parts: Vec<_> = name.iter_rdn().collect();
    for (i, part) in parts.into_iter().rev().enumerate() {
        for (j, attribute) in part.iter().enumerate() {
            text.push_str(match (i, j) {
                (0, 0) => "",
                (_, 0) => ",",
                _ => "+",
            });
            let oid = attribute.attr_type().to_id_string();
            match (keyword(&oid), attribute.as_str()) {
                (Some(keyword), Ok(value)) => {
                    text.push_str(keyword);
                    text.push('=');
                    escape(value, &mut text);
                }
                (keyword, _) => {
                    let _ = write!(text, "{}=#", keyword.unwrap_or(&oid));
                    let value = attribute.attr_value();
                    // The value with its tag and length. Longer values than 127 bytes do not occur in names
                    // that anybody maps; they stay distinct all the same.
                    let _ = write!(text, "{:02x}{:02x}", value.tag().0, value.data.len());
                    value.data.iter().for_each(|byte| {
                        let _ = write!(text, "{byte:02x}");
                    });
                }
            }
        }
    }
    text
}

/// The attribute types that RFC 2253 writes as a word.
fn keyword(oid: &str) -> Option<&'static str> {
    Some(match oid {
        "2.5.4.3" => "CN",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "2.5.4.6" => "C",
        "2.5.4.9" => "STREET",
        "0.9.2342.19200300.100.1.25" => "DC",
        "0.9.2342.19200300.100.1.1" => "UID",
        _ => return None,
    })
}

fn escape(value: &str, text: &mut String) {
    let last = value.chars().count().saturating_sub(1);
    for (i, c) in value.chars().enumerate() {
        match c {
            ',' | '+' | '"' | '\\' | '<' | '>' | ';' => {
                text.push('\\');
                text.push(c);
            }
            '#' if i == 0 => text.push_str("\\#"),
            ' ' if i == 0 || i == last => text.push_str("\\ "),
            // A line break in a name must not begin a new line of the log.
            c if c.is_control() => {
                let mut bytes = [0; 4];
                for byte in c.encode_utf8(&mut bytes).bytes() {
                    let _ = write!(text, "\\{byte:02X}");
                }
            }
            c => text.push(c),
        }
    }
}
