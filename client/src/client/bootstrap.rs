//! The list of bootstrap addresses, as people copy it from a browser, a YAML file or another broker's settings.

use crate::error::{Error, Result};
use std::sync::Arc;

const PLAIN_SCHEMES: &[&str] = &["grpc", "http", "tcp", "dns", "strandline", "plaintext", "sasl_plaintext"];
const TLS_SCHEMES: &[&str] = &["grpcs", "https", "tls", "ssl", "sasl_ssl"];

/// Returns at least one address of the form `host:port`. `may_encrypt`: whether TLS or a connector is configured.
pub(super) fn parse(list: &str, may_encrypt: bool) -> Result<Vec<Arc<str>>> {
    if list.contains('@') && list.contains("://") {
        // The text may hold a password.
        return Err(Error::invalid(
            "bootstrap has credentials in a URL; give host:port, and the credentials on their own",
        ));
    }
    let separates = |c: char| matches!(c, ',' | ';' | '"' | '\'' | '\u{feff}') || c.is_whitespace();
    let given = list.split(separates).filter(|address| !address.is_empty());
    let addresses: Vec<_> =
        given.map(|address| host_and_port(address, may_encrypt)).collect::<Result<_>>()?;
    if addresses.is_empty() {
        return Err(Error::invalid("bootstrap is empty: give at least one broker as host:port"));
    }
    Ok(addresses)
}

fn host_and_port(given: &str, may_encrypt: bool) -> Result<Arc<str>> {
    let (scheme, rest) = given.split_once("://").unwrap_or(("", given));
    let is_one_of = |schemes: &[&str]| schemes.iter().any(|known| known.eq_ignore_ascii_case(scheme));
    if is_one_of(TLS_SCHEMES) && !may_encrypt {
        return Err(Error::invalid(format!(
            "{given:?} in bootstrap asks for TLS, which is not configured; give the certificate of the cluster's CA \
             (ca_file, STRANDLINE_CA_FILE, --ca-file)"
        )));
    }
    // Other schemes may mean something to a connector.
    let known = is_one_of(PLAIN_SCHEMES) || is_one_of(TLS_SCHEMES);
    let address = if known { rest.trim_start_matches('/') } else { given }.trim_end_matches('/');
    match address.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && port.parse::<u16>().is_ok() && (may_encrypt || !host.contains('/')) =>
        {
            Ok(address.into())
        }
        _ => Err(Error::invalid(format!("{given:?} in bootstrap is not of the form host:port"))),
    }
}
