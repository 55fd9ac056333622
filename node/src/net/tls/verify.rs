//! Which certificates are accepted.
//!
//! A node proves that it belongs to the cluster with a certificate that an authority of the cluster has issued
//! for servers, and that has one of the names in `tls.peer.names`. Clients' certificates of the same authority
//! have no such name. Host names and addresses are not compared, so that a node can move without a new
//! certificate.

use super::certificate::dns_names;
use crate::config::NodeNames;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// The methods for handshake signatures, which rustls demands of every verifier. `field` holds the algorithms.
macro_rules! verify_signatures_with {
    ($($field:ident).+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, certificate, signature, &self.$($field).+)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, certificate, signature, &self.$($field).+)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$($field).+.supported_schemes()
        }
    };
}

/// Accepts the certificates of the cluster's nodes, on both ends of a connection.
#[derive(Clone, Debug)]
pub struct NodeVerifier {
    authorities: Arc<RootCertStore>,
    names: NodeNames,
    algorithms: WebPkiSupportedAlgorithms,
    hints: Vec<DistinguishedName>,
}

impl NodeVerifier {
    pub fn new(
        authorities: Arc<RootCertStore>,
        names: NodeNames,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let hints = authorities.subjects();
        NodeVerifier { authorities, names, algorithms, hints }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.authorities, chain, now, algorithms)?;
        let presented = dns_names(leaf);
        if presented.iter().any(|name| self.names.contains(name)) {
            return Ok(());
        }
        let expected = self.names.0.first().map_or("", |name| name.trim_start_matches("*."));
        let error = match ServerName::try_from(expected.to_owned()) {
            Ok(expected) => CertificateError::NotValidForNameContext { expected, presented },
            Err(_) => CertificateError::NotValidForName,
        };
        Err(error.into())
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(leaf, chain, now).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures_with!(algorithms);
}

impl ClientCertVerifier for NodeVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(leaf, chain, now).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures_with!(algorithms);
}

/// Accepts clients' certificates, and those of nodes: the HTTP gateway inside a node is a client, and many
/// authorities issue certificates for servers only.
#[derive(Debug)]
pub struct ClientVerifier {
    pub clients: Arc<dyn ClientCertVerifier>,
    pub nodes: NodeVerifier,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.clients.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.clients.verify_client_cert(leaf, chain, now);
        verified.or_else(|error| self.nodes.verify_client_cert(leaf, chain, now).map_err(|_| error))
    }

    verify_signatures_with!(nodes.algorithms);
}

/// Accepts every server certificate of these authorities, for a link that does not check host names.
#[derive(Debug)]
pub struct AnyHostVerifier {
    pub authorities: RootCertStore,
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyHostVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.authorities,
            chain,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures_with!(algorithms);
}
