//! TLS between the client and the nodes.

use crate::connection::{Connector, Io};
use crate::error::Result;
use crate::files::Pem;
use crate::login::ConnectionDiagnosis;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

pub(crate) use session::TlsClient;
use session::explain;

/// Options for encrypted connections: the authorities to trust, and the certificate of this client.
///
/// ```
/// use strandline_client::{Client, Tls};
/// let tls = Tls::new().ca_file("ca.pem").client_certificate_files("billing.pem", "billing.key");
/// let client = Client::builder().bootstrap("node-1:7070").tls(tls);
/// ```
///
/// Files are read again for each new connection, so a renewed certificate needs no restart. Without the
/// default feature `tls`, a client with these options cannot be built.
#[derive(Clone, Default)]
pub struct Tls {
    authorities: Vec<Pem>,
    certificate: Option<(Pem, Pem)>,
    server_name: Option<String>,
    /// Whether the connections carry another protocol than gRPC.
    #[cfg_attr(not(feature = "tls"), allow(dead_code))]
    omits_alpn: bool,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls")
            .field("has_client_certificate", &self.certificate.is_some())
            .field("server_name", &self.server_name)
            .finish_non_exhaustive()
    }
}

impl Tls {
    /// Creates options that trust nobody yet. Name at least one authority.
    pub fn new() -> Self {
        Tls::default()
    }

    /// Trusts nodes whose certificate was issued by an authority in this PEM file. May be called several
    /// times. For nodes with public certificates, name the system's file, such as
    /// `/etc/ssl/certs/ca-certificates.crt`.
    #[must_use]
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.authorities.push(Pem::File(path.into()));
        self
    }

    /// Like [`ca_file`](Self::ca_file), with the text of such a file.
    #[must_use]
    pub fn ca_pem(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.authorities.push(Pem::Bytes(pem.into()));
        self
    }

    /// Identifies this client with a certificate. Both files are PEM; the first may hold a chain.
    #[must_use]
    pub fn client_certificate_files(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        self.certificate = Some((Pem::File(certificate.into()), Pem::File(key.into())));
        self
    }

    /// Like [`client_certificate_files`](Self::client_certificate_files), with the text of such files.
    #[must_use]
    pub fn client_certificate_pem(
        mut self,
        certificate: impl Into<Vec<u8>>,
        key: impl Into<Vec<u8>>,
    ) -> Self {
        self.certificate = Some((Pem::Bytes(certificate.into()), Pem::Bytes(key.into())));
        self
    }

    /// Sets the name that the nodes' certificates must have, if they do not have the host names under which
    /// this client reaches the nodes.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Returns a connector that encrypts the streams of `inner`, for other protocols than gRPC. Not part of
    /// the stable interface.
    #[doc(hidden)]
    pub fn connector(self, inner: Connector) -> Result<Connector> {
        let tls = Arc::new(TlsClient::new(Tls { omits_alpn: true, ..self })?);
        Ok(Arc::new(move |address: String| {
            let tls = tls.clone();
            let io = inner(address.clone());
            Box::pin(async move { tls.connect(&address, io.await?).await })
        }))
    }
}

/// Opens connections through `connector`, encrypted if there are TLS options. Leaves in `diagnosis` why a
/// connection cannot work.
pub(crate) async fn open(
    connector: &Connector,
    tls: Option<&TlsClient>,
    address: String,
    diagnosis: ConnectionDiagnosis,
) -> io::Result<Box<dyn Io>> {
    if diagnosis.clear() {
        // The last connection ended in silence.
        let io = encrypted(connector, tls, &address, &diagnosis).await?;
        if let Some(why) = probe::ask(io).await {
            diagnosis.set_other_protocol(why.clone());
            return Err(io::Error::other(why));
        }
    }
    let io = encrypted(connector, tls, &address, &diagnosis).await?;
    Ok(Box::new(watch::DiagnosingStream::new(io, tls.is_some(), diagnosis)))
}

async fn encrypted(
    connector: &Connector,
    tls: Option<&TlsClient>,
    address: &str,
    diagnosis: &ConnectionDiagnosis,
) -> io::Result<Box<dyn Io>> {
    let io = connector(address.to_owned()).await?;
    match tls {
        None => Ok(io),
        Some(tls) => tls.connect(address, io).await.inspect_err(|error| {
            if let Some(why) = explain(error) {
                diagnosis.set(why);
            }
        }),
    }
}

#[cfg(feature = "tls")]
mod pem;
mod probe;
#[cfg_attr(not(feature = "tls"), path = "disabled.rs")]
mod session;
mod watch;

#[cfg(test)]
mod tests;
