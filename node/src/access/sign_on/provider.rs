//! The requests of single sign-on to the identity provider. Each has a deadline, and a limit for its response.

use super::Failure;
use super::discovery::Endpoints;
use crate::access::provider_client::ProviderClient;
use crate::access::{Access, Secret, keys};
use crate::config::SignOnSettings;
use crate::env::Env;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jsonwebtoken::jwk::Jwk;
use rustls::RootCertStore;
use serde_json::{Map, Value};
use std::path::Path;
use std::time::Duration;
use strandline_http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use strandline_http::{Request, StatusCode};
use strandline_storage::disk::Disk;
use tokio::time::Instant;
use url::form_urlencoded;

/// Time for all requests of one login. The SDK waits 10 s for the node's response.
const DEADLINE: Duration = Duration::from_secs(7);
/// Largest response of the provider, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const MAX_SECRET_BYTES: u64 = 4096;
const JSON: &str = "application/json";

/// A connection to the provider for one login or check.
pub struct Provider<'a> {
    client: ProviderClient,
    settings: SignOnSettings<'a>,
    deadline: Instant,
}

/// The response of the token endpoint.
pub struct Tokens {
    pub id_token: Secret,
    access_token: Option<Secret>,
}

impl<'a> Provider<'a> {
    /// Starts the deadline. A provider without TLS needs no `authorities`.
    pub fn new(
        env: &dyn Env,
        settings: SignOnSettings<'a>,
        authorities: Result<RootCertStore, String>,
    ) -> Result<Self, String> {
        let authorities = match authorities {
            Err(_) if settings.issuer.starts_with("http:") => RootCertStore::empty(),
            authorities => authorities?,
        };
        Ok(Provider {
            client: ProviderClient::new(env, authorities),
            settings,
            deadline: Instant::now() + DEADLINE,
        })
    }

    /// Reads the provider's configuration (OpenID Connect Discovery, section 4).
    pub async fn discover(&self) -> Result<Endpoints, String> {
        let issuer = self.settings.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let text = self.in_time(self.client.get(&url, MAX_RESPONSE_BYTES)).await;
        let document = text.and_then(|text| object(&text));
        Endpoints::parse(&document.map_err(|why| format!("cannot read its configuration: {why}"))?, issuer)
    }

    /// Reads the keys that verify ID tokens.
    pub async fn keys(&self, endpoints: &Endpoints) -> Result<Vec<Jwk>, String> {
        let text = self.in_time(self.client.get(endpoints.keys.as_str(), MAX_RESPONSE_BYTES)).await;
        text.and_then(|text| keys::parse(&text)).map_err(|why| format!("cannot read its keys: {why}"))
    }

    /// Exchanges a code for tokens (RFC 6749, section 4.1.3).
    pub async fn redeem(
        &self,
        endpoints: &Endpoints,
        secret: &Secret,
        code: &Secret,
        verifier: &Secret,
    ) -> Result<Tokens, Failure> {
        let unusable = |why: String| Failure::Unusable(format!("cannot redeem a code: {why}"));
        let request = self.token_request(endpoints, secret, code, verifier).map_err(unusable)?;
        let exchange = self.client.exchange(&endpoints.token, request, MAX_RESPONSE_BYTES);
        let (status, body) = self.in_time(exchange).await.map_err(unusable)?;
        let response = object(&body);
        if status != StatusCode::OK {
            return Err(token_failure(status, &response.unwrap_or_default()));
        }
        let response = response.map_err(unusable)?;
        let token = |name: &str| response.get(name).and_then(Value::as_str).map(Secret::new);
        let id_token =
            token("id_token").ok_or_else(|| unusable("the response has no ID token".to_owned()))?;
        Ok(Tokens { id_token, access_token: token("access_token") })
    }

    fn token_request(
        &self,
        endpoints: &Endpoints,
        secret: &Secret,
        code: &Secret,
        verifier: &Secret,
    ) -> Result<Request<Bytes>, String> {
        let client_id = self.settings.client_id;
        let mut request = Request::post(endpoints.token.as_str())
            .header(ACCEPT, JSON)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "authorization_code")
            .append_pair("code", code.expose())
            .append_pair("redirect_uri", self.settings.redirect_url)
            .append_pair("code_verifier", verifier.expose());
        if endpoints.wants_secret_in_form {
            form.append_pair("client_id", client_id).append_pair("client_secret", secret.expose());
        } else {
            // RFC 6749, section 2.3.1.
            let pair = format!("{}:{}", form_encoded(client_id), form_encoded(secret.expose()));
            request = request.header(AUTHORIZATION, format!("Basic {}", STANDARD.encode(pair)));
        }
        request.body(Bytes::from(form.finish())).map_err(|error| error.to_string())
    }

    /// Asks for the person's further claims (OpenID Connect Core, section 5.3). `None` if the provider offers none.
    pub async fn user_info(
        &self,
        endpoints: &Endpoints,
        tokens: &Tokens,
    ) -> Option<Result<Map<String, Value>, String>> {
        let url = endpoints.user_info.as_ref()?;
        let bearer = format!("Bearer {}", tokens.access_token.as_ref()?.expose());
        let asked = async {
            let request = Request::get(url.as_str()).header(ACCEPT, JSON).header(AUTHORIZATION, bearer);
            let request = request.body(Bytes::new()).map_err(|error| error.to_string())?;
            match self.client.exchange(url, request, MAX_RESPONSE_BYTES).await? {
                (StatusCode::OK, body) => object(&body),
                (status, _) => Err(format!("it responded with status {status}")),
            }
        };
        Some(self.in_time(asked).await)
    }

    async fn in_time<T>(&self, request: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let done = tokio::time::timeout_at(self.deadline, request).await;
        done.unwrap_or_else(|_| Err(format!("no response within {} s", DEADLINE.as_secs())))
    }
}

impl Access {
    /// Reads the client's secret for each login, so that a new one needs no restart.
    pub(super) async fn client_secret(&self, settings: SignOnSettings<'_>) -> Result<Secret, String> {
        let disk = self.env.disk();
        let path = settings.client_secret_file.to_owned();
        let read = self.reads.run(move || read_client_secret(&*disk, &path)).await;
        read.ok_or("this node is shutting down")?
    }
}

/// Reads `oidc.client.secret.file`, without a byte order mark and blanks around the secret. Blocks.
pub fn read_client_secret(disk: &dyn Disk, path: &str) -> Result<Secret, String> {
    let read = disk.read_file(Path::new(path), MAX_SECRET_BYTES);
    let bytes = read.map_err(|error| format!("cannot read oidc.client.secret.file {path}: {error}"))?;
    let text = String::from_utf8(bytes).map(Secret::new);
    let text = text.map_err(|_| format!("oidc.client.secret.file {path} is not text; save it as UTF-8"))?;
    let secret = text.expose().trim_start_matches('\u{feff}').trim();
    if secret.is_empty() || secret.contains(char::is_control) {
        return Err(format!("oidc.client.secret.file {path} must have the client's secret, on one line"));
    }
    Ok(Secret::new(secret))
}

/// Words an error of the token endpoint (RFC 6749, section 5.2) without quoting it.
fn token_failure(status: StatusCode, response: &Map<String, Value>) -> Failure {
    match response.get("error").and_then(Value::as_str) {
        Some("invalid_client" | "unauthorized_client") => Failure::Unusable(
            "it refuses this client; check oidc.client.id and oidc.client.secret.file".to_owned(),
        ),
        // Anybody can cause these with a made-up code, so they are not a fault of the provider.
        _ if matches!(status, StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) => Failure::Refused(
            "the identity provider refuses the code: it has expired, was used before, or belongs to another attempt; \
             log in again"
                .to_owned(),
        ),
        _ => Failure::Unusable(format!("cannot redeem a code: it responded with status {status}")),
    }
}

fn object(text: &[u8]) -> Result<Map<String, Value>, String> {
    // The parser's error may quote the text.
    serde_json::from_slice(text).map_err(|_| "the response is not a JSON object".to_owned())
}

fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
