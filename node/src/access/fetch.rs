//! Single requests by https to identity providers: for their keys, and for the tokens of links.

use super::Access;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Method, Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

const MAX_AUTHORITIES_BYTES: u64 = 16 << 20;
const HTTPS: u16 = 443;

/// Fetches a document of at most `max_bytes`. Does not follow redirects.
pub async fn get(access: &Access, url: &str, max_bytes: usize) -> Result<Vec<u8>, String> {
    send(access, url, Request::builder(), String::new(), max_bytes).await
}

impl Access {
    /// Posts a form with this `Authorization` header, and returns an answer of at most `max_bytes`.
    pub async fn post_form(
        &self,
        url: &str,
        authorization: &str,
        form: String,
        max_bytes: usize,
    ) -> Result<Vec<u8>, String> {
        let request = Request::builder()
            .method(Method::POST)
            .header(header::AUTHORIZATION, authorization)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        send(self, url, request, form, max_bytes).await
    }

    /// Returns the authorities that the system trusts, and those of `tls.ca.file`.
    pub async fn public_authorities(&self) -> Result<RootCertStore, String> {
        authorities(self).await
    }
}

async fn send(
    access: &Access,
    url: &str,
    request: hyper::http::request::Builder,
    body: String,
    max_bytes: usize,
) -> Result<Vec<u8>, String> {
    let uri: Uri = url.parse().map_err(|_| "it is not a URL".to_owned())?;
    let host = uri.host().ok_or("the URL has no host")?.to_owned();
    let name = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(name).map_err(|_| format!("{host} is not a host name"))?;
    let roots = authorities(access).await?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?
        .with_root_certificates(roots)
        .with_no_client_auth();
    let address = format!("{host}:{}", uri.port_u16().unwrap_or(HTTPS));
    let connected = access.env.connect()(address.clone()).await;
    let plain = connected.map_err(|error| format!("cannot connect to {address}: {error}"))?;
    let encrypted = TlsConnector::from(Arc::new(config)).connect(name, plain).await;
    let encrypted = encrypted.map_err(|error| format!("TLS with {address} failed: {error}"))?;
    let failed = |error: hyper::Error| format!("{address} did not respond as expected: {error}");
    let (mut sender, connection) = http1::handshake(TokioIo::new(encrypted)).await.map_err(failed)?;
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let request = request
        .uri(path)
        .header(header::HOST, uri.authority().map_or(host.as_str(), |authority| authority.as_str()))
        .header(header::ACCEPT, "application/json")
        .body(Full::new(bytes::Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    let exchange = async {
        let response = sender.send_request(request).await.map_err(failed)?;
        if response.status() != StatusCode::OK {
            return Err(format!("{address} responded with status {}", response.status()));
        }
        let body = Limited::new(response.into_body(), max_bytes).collect().await;
        Ok(body
            .map_err(|error| format!("the response of {address} is not usable: {error}"))?
            .to_bytes()
            .to_vec())
    };
    // The connection moves the bytes; it ends when the answer is complete.
    let mut connection = std::pin::pin!(connection);
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        biased;
        answer = &mut exchange => answer,
        ended = &mut connection => match ended {
            Ok(()) => exchange.await,
            Err(error) => Err(failed(error)),
        },
    }
}

/// Reads the authorities that the system trusts, and those of `tls.ca.file`.
async fn authorities(access: &Access) -> Result<RootCertStore, String> {
    let env = access.env.clone();
    let disk = access.env.disk();
    let own = access.config.tls_ca_file.clone();
    let read = move || {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(env.system_authorities());
        let own = own.and_then(|path| disk.read_file(Path::new(&path), MAX_AUTHORITIES_BYTES).ok());
        if let Some(pem) = own {
            let pem = strandline_wire::pem::tidy(&pem);
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok));
        }
        roots
    };
    let roots = access.reads.run(read).await.ok_or("this node is shutting down")?;
    if roots.is_empty() {
        return Err(
            "this system has no certificates of public CAs; install the package ca-certificates".into()
        );
    }
    Ok(roots)
}
