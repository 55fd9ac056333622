//! TLS to the brokers of another cluster, which a link configures.

use super::files::certificates;
use super::verify::AnyHostVerifier;
use super::{EnvClock, provider};
use crate::env::Env;
use rustls::client::Resumption;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use std::io;
use std::sync::Arc;
use strandline_metadata::links::LinkTls;

/// Builds the configuration of a connection. `system` holds the authorities for a link that names none.
pub fn client_config(
    env: &Arc<dyn Env>,
    tls: &LinkTls,
    system: Option<RootCertStore>,
) -> Result<ClientConfig, String> {
    let mut authorities = system.unwrap_or_else(RootCertStore::empty);
    if let Some(ca) = &tls.ca {
        let found = certificates(ca.as_bytes()).map_err(|why| format!("the link's CAs: {why}"))?;
        if authorities.add_parsable_certificates(found).0 == 0 {
            return Err("the link's CAs have no certificate that can be used".to_owned());
        }
    }
    let provider = Arc::new(provider());
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_details(provider, Arc::new(EnvClock(env.clone())))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let builder = match tls.verify_host {
        true => builder.with_root_certificates(authorities),
        false => {
            let verifier = AnyHostVerifier { authorities, algorithms };
            builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier))
        }
    };
    let mut config = match tls.certificate.as_ref().zip(tls.key.as_ref()) {
        Some((chain, key)) => {
            let chain =
                certificates(chain.as_bytes()).map_err(|why| format!("the link's certificate: {why}"))?;
            let key = PrivateKeyDer::from_pem_slice(&strandline_wire::pem::tidy(key.expose().as_bytes()))
                .map_err(|_| "the link's key is not a private key in PEM form without a password")?;
            let config = builder.with_client_auth_cert(chain, key);
            config.map_err(|error| format!("the link's certificate and key cannot be used: {error}"))?
        }
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Explains a failed handshake. `None` if the broker just closed the connection.
pub fn explain(error: &io::Error) -> Option<String> {
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, UnknownIssuer};
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let advice = match error {
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "; give the link the certificate of the brokers' CA"
        }
        Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "; use a host name that the certificate has, or turn off the link's check of host names"
        }
        Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnknownCA,
        ) => "; the broker needs a client certificate from a CA that it trusts",
        Error::InvalidMessage(_) => "; the listener does not use TLS",
        _ => "",
    };
    Some(format!("TLS: {error}{advice}"))
}
