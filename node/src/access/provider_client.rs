//! Single requests by https to identity providers: for their keys, for single sign-on, and for the tokens of links.

use super::Access;
use crate::env::Env;
use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::path::Path;
use std::sync::Arc;
use strandline_http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, LOCATION};
use strandline_http::{Client, Dial, Io, Options, Request, Response, StatusCode, read_body};
use url::Url;

const MAX_AUTHORITIES_BYTES: u64 = 16 << 20;
const MAX_REDIRECTS: usize = 5;
/// Longest quotation of a provider's reason for a refusal, in characters.
const MAX_REASON_CHARS: usize = 300;
const JSON: &str = "application/json";

/// A client for identity providers.
pub struct ProviderClient(Client);

impl ProviderClient {
    pub fn new(env: &dyn Env, authorities: RootCertStore) -> Self {
        let connect = env.connect();
        let dial: Dial =
            Arc::new(move |address| connect(address).map_ok(|io| Box::new(io) as Box<dyn Io>).boxed());
        ProviderClient(Client::new(Options { dial, ..Options::trusting(authorities) }))
    }

    /// Fetches a document of at most `max_bytes`. Follows redirects to other https URLs.
    pub async fn get(&self, url: &str, max_bytes: usize) -> Result<Vec<u8>, String> {
        let mut url = parse(url)?;
        for _ in 0..=MAX_REDIRECTS {
            let request = Request::get(url.as_str()).header(ACCEPT, JSON).body(Bytes::new());
            let response = self.send(&url, request.map_err(|error| error.to_string())?).await?;
            let Some(next) = redirect(&url, &response) else {
                return document(&url, response, max_bytes).await;
            };
            if next.scheme() != "https" {
                return Err(format!("{} redirects to a URL without https", address(&url)));
            }
            url = next;
        }
        Err(format!("{} redirects more than {MAX_REDIRECTS} times", address(&url)))
    }

    /// Posts a form with this `Authorization` header, and returns a response of at most `max_bytes`. Follows no
    /// redirect, so that the secret reaches no other server.
    pub async fn post_form(
        &self,
        url: &str,
        authorization: &str,
        form: String,
        max_bytes: usize,
    ) -> Result<Vec<u8>, String> {
        // The request has the text that `link.hosts` was checked against.
        let request = Request::post(url)
            .header(ACCEPT, JSON)
            .header(AUTHORIZATION, authorization)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Bytes::from(form));
        let url = parse(url)?;
        let response = self.send(&url, request.map_err(|error| error.to_string())?).await?;
        document(&url, response, max_bytes).await
    }

    /// Sends a request for `url`, and returns the status and a body of at most `max_bytes`. Follows no redirect, and
    /// quotes no body in an error.
    pub async fn exchange(
        &self,
        url: &Url,
        request: Request<Bytes>,
        max_bytes: usize,
    ) -> Result<(StatusCode, Bytes), String> {
        let response = self.send(url, request).await?;
        let status = response.status();
        let body = read_body(response, max_bytes).await;
        let body =
            body.map_err(|error| format!("the response of {} is not usable: {error}", address(url)))?;
        Ok((status, body))
    }

    async fn send(&self, url: &Url, request: Request<Bytes>) -> Result<Response, String> {
        self.0.send(request).await.map_err(|error| format!("the request to {} failed: {error}", address(url)))
    }
}

impl Access {
    /// Returns a client that trusts the present [`public_authorities`].
    pub async fn provider_client(&self) -> Result<ProviderClient, String> {
        let authorities = self.public_authorities().await?;
        Ok(ProviderClient::new(&*self.env, authorities))
    }

    /// Reads the [`public_authorities`] on a worker.
    pub async fn public_authorities(&self) -> Result<RootCertStore, String> {
        let env = self.env.clone();
        let ca_file = self.config.tls_ca_file.clone();
        let read = self.reads.run(move || public_authorities(&*env, ca_file.as_deref())).await;
        read.ok_or("this node is shutting down")?
    }
}

/// Reads the CAs that the system trusts, and those of `tls.ca.file`. Blocks.
pub fn public_authorities(env: &dyn Env, ca_file: Option<&str>) -> Result<RootCertStore, String> {
    let mut certificates = env.system_authorities();
    if let Some(path) = ca_file
        && let Ok(pem) = env.disk().read_file(Path::new(path), MAX_AUTHORITIES_BYTES)
    {
        let pem = strandline_wire::pem::tidy(&pem);
        certificates.extend(CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok));
    }
    strandline_http::authorities(certificates)
}

fn parse(url: &str) -> Result<Url, String> {
    Url::parse(url).map_err(|error| format!("it is not a URL: {error}"))
}

/// Names a server without the rest of its URL, which may contain a secret.
fn address(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}

/// Returns the URL to which a response redirects.
fn redirect(url: &Url, response: &Response) -> Option<Url> {
    if !response.status().is_redirection() {
        return None;
    }
    url.join(response.headers().get(LOCATION)?.to_str().ok()?).ok()
}

/// Returns the body of a response with the status 200.
async fn document(url: &Url, response: Response, max_bytes: usize) -> Result<Vec<u8>, String> {
    let address = address(url);
    let status = response.status();
    let body = read_body(response, max_bytes).await;
    if status != StatusCode::OK {
        return Err(format!("{address} responded with status {status}{}", reason(&body.unwrap_or_default())));
    }
    body.map(Vec::from).map_err(|error| format!("the response of {address} is not usable: {error}"))
}

/// Quotes the error of OAuth (RFC 6749, 5.2). Other bodies stay hidden, because a link's user chooses the URL.
fn reason(body: &[u8]) -> String {
    let body: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let mut reason = String::new();
    for member in ["error", "error_description"] {
        if let Some(text) = body[member].as_str() {
            reason += ": ";
            reason.extend(text.replace(char::is_control, " ").chars().take(MAX_REASON_CHARS));
        }
    }
    reason
}
