//! The provider's endpoints (OpenID Connect Discovery 1.0), and the task that keeps them current.
//!
//! A node starts without the provider. The last good endpoints stay in use while it does not respond.

use super::provider::{Provider, read_client_secret};
use crate::access::{Access, public_authorities};
use crate::config::{NodeConfig, SignOnSettings, provider_url};
use crate::env::Env;
use crate::env::problems::Problems;
use parking_lot::Mutex;
use rustls::RootCertStore;
use serde_json::{Map, Value};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use url::Url;

/// Interval between two checks of a provider that works.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between two checks of a provider that does not, and between two reports of failed logins.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which logins share a failed request for the endpoints.
const SHARED_FAILURE: Duration = Duration::from_secs(1);
/// Time for which a login that has failed because of the provider is reported, unless another one succeeds.
const FAILED_LOGIN_REPORT: Duration = Duration::from_secs(300);
/// Keys of the node's problems.
const PROVIDER_PROBLEM: &str = "sign-on:provider";
const LOGIN_PROBLEM: &str = "sign-on:login";

/// The part of a provider's configuration that logins use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    pub authorization: Url,
    pub token: Url,
    pub keys: Url,
    pub user_info: Option<Url>,
    /// Whether the token endpoint takes the client's secret only in the form, and not in a header.
    pub wants_secret_in_form: bool,
    /// Whether it has the response mode `form_post`.
    pub can_post_code: bool,
}

impl Endpoints {
    /// Reads the discovery document of `issuer`.
    pub fn parse(document: &Map<String, Value>, issuer: &str) -> Result<Self, String> {
        // Section 4.3.
        let named = document.get("issuer").and_then(Value::as_str).unwrap_or_default();
        if named != issuer {
            let named: String = named.escape_debug().take(200).collect();
            return Err(format!("it calls itself `{named}`, and oidc.issuer must be exactly that"));
        }
        let endpoint = |name: &str| {
            let text = document.get(name).and_then(Value::as_str);
            let text = text.ok_or_else(|| format!("its configuration has no {name}"))?;
            let url = provider_url(text).map_err(|why| format!("its {name} {why}"))?;
            // A remote provider must not direct a node to the services of its own machine.
            if url.scheme() == "http" && !issuer.starts_with("http:") {
                return Err(format!("its {name} must be an https URL"));
            }
            Ok(url)
        };
        let has_user_info = document.get("userinfo_endpoint").is_some_and(|value| !value.is_null());
        let lists = |name: &str, wanted: &str| {
            let values = document.get(name).and_then(Value::as_array);
            values.is_some_and(|values| values.iter().any(|value| value == wanted))
        };
        let supports = |method: &str| lists("token_endpoint_auth_methods_supported", method);
        Ok(Endpoints {
            authorization: endpoint("authorization_endpoint")?,
            token: endpoint("token_endpoint")?,
            keys: endpoint("jwks_uri")?,
            user_info: if has_user_info { Some(endpoint("userinfo_endpoint")?) } else { None },
            wants_secret_in_form: supports("client_secret_post") && !supports("client_secret_basic"),
            can_post_code: lists("response_modes_supported", "form_post"),
        })
    }
}

/// A failure and its time.
#[derive(Clone)]
struct LastFailure {
    at: Instant,
    why: String,
}

/// What a node knows of its provider.
#[derive(Default)]
pub struct DiscoveryCache {
    endpoints: Mutex<Option<Arc<Endpoints>>>,
    /// The CAs at the last check. Reading them takes a disk reader for milliseconds, and anybody can send a code.
    authorities: Mutex<Option<Result<RootCertStore, String>>>,
    /// Held while a login asks for the endpoints; the others wait for its result.
    failed_read: tokio::sync::Mutex<Option<LastFailure>>,
    failed_login: Mutex<Option<LastFailure>>,
}

impl DiscoveryCache {
    /// Returns the endpoints. Asks the provider only if it has never responded.
    pub async fn get(&self, access: &Access, settings: SignOnSettings<'_>) -> Result<Arc<Endpoints>, String> {
        let mut failed_read = self.failed_read.lock().await;
        if let Some(endpoints) = self.endpoints.lock().clone() {
            return Ok(endpoints);
        }
        if let Some(failure) = failed_read.as_ref().filter(|failure| failure.at.elapsed() < SHARED_FAILURE) {
            return Err(failure.why.clone());
        }
        let provider = self.provider(access, settings).await?;
        let read = self.read(&provider).await;
        *failed_read = read.clone().err().map(|why| LastFailure { at: Instant::now(), why });
        read
    }

    /// Prepares the requests of one login or check.
    pub async fn provider<'a>(
        &self,
        access: &Access,
        settings: SignOnSettings<'a>,
    ) -> Result<Provider<'a>, String> {
        let known = self.authorities.lock().clone();
        let authorities = match known {
            Some(authorities) => authorities,
            None => access.public_authorities().await,
        };
        Provider::new(&*access.env, settings, authorities)
    }

    async fn read(&self, provider: &Provider<'_>) -> Result<Arc<Endpoints>, String> {
        let endpoints = Arc::new(provider.discover().await?);
        *self.endpoints.lock() = Some(endpoints.clone());
        Ok(endpoints)
    }

    /// Notes a fault that only a login shows, such as a wrong secret.
    pub fn login_failed(&self, why: String) {
        *self.failed_login.lock() = Some(LastFailure { at: Instant::now(), why });
    }

    pub fn login_succeeded(&self) {
        *self.failed_login.lock() = None;
    }

    /// Tries each step of a login that needs no person.
    async fn check(&self, access: &Access, settings: SignOnSettings<'_>) -> Result<(), String> {
        let authorities = access.public_authorities().await;
        *self.authorities.lock() = Some(authorities);
        let provider = self.provider(access, settings).await?;
        let endpoints = self.read(&provider).await?;
        provider.keys(&endpoints).await?;
        access.client_secret(settings).await.map(drop)
    }
}

/// Keeps the endpoints current, and lists the provider's faults among the node's problems. Runs until the node stops.
pub async fn watch_provider(access: &Access, problems: &Problems, stopping: &CancellationToken) {
    if let Some(settings) = access.config.sign_on() {
        stopping.run_until_cancelled(watch(access, settings, problems)).await;
    }
}

async fn watch(access: &Access, settings: SignOnSettings<'_>, problems: &Problems) {
    let cache = &access.sign_on.discovery;
    let mut next_check = Instant::now();
    loop {
        if Instant::now() >= next_check {
            match cache.check(access, settings).await {
                Ok(()) => {
                    problems.clear(PROVIDER_PROBLEM);
                    next_check = Instant::now() + CHECK_INTERVAL;
                }
                Err(why) => problems.set(PROVIDER_PROBLEM, describe(settings, &why)),
            }
        }
        let failed_login = cache.failed_login.lock().clone();
        match failed_login.filter(|failure| failure.at.elapsed() < FAILED_LOGIN_REPORT) {
            Some(LastFailure { why, .. }) => {
                let issuer = settings.issuer;
                let text = format!("the last login with the identity provider {issuer} has failed: {why}");
                problems.set(LOGIN_PROBLEM, text);
            }
            None => problems.clear(LOGIN_PROBLEM),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Tries each step of a login that needs no person, without a running node. Returns the faults. Blocks while it reads
/// files.
pub async fn check_provider(config: &NodeConfig, env: &dyn Env) -> Vec<String> {
    let Some(settings) = config.sign_on() else { return Vec::new() };
    let asked = async {
        let provider = Provider::new(env, settings, public_authorities(env, config.tls_ca_file.as_deref()))?;
        let endpoints = provider.discover().await?;
        provider.keys(&endpoints).await.map(drop)
    };
    let mut faults = Vec::new();
    faults.extend(asked.await.err().map(|why| describe(settings, &why)));
    faults.extend(read_client_secret(&*env.disk(), settings.client_secret_file).err());
    faults
}

fn describe(settings: SignOnSettings<'_>, why: &str) -> String {
    format!(
        "nobody can log in with the identity provider {}: {why}; sessions and passwords keep working",
        settings.issuer
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const ISSUER: &str = "https://login.example/realm";

    fn parse(member: &str, value: Value) -> Result<Endpoints, String> {
        let mut document = json!({
            "issuer": ISSUER,
            "authorization_endpoint": "https://login.example/auth?tenant=a",
            "token_endpoint": "https://login.example/token",
            "jwks_uri": "https://keys.example/",
        });
        document[member] = value;
        Endpoints::parse(document.as_object().unwrap(), ISSUER)
    }

    #[test]
    fn the_issuer_must_be_identical() {
        assert_eq!(parse("issuer", json!(ISSUER)).unwrap().user_info, None);
        for other in [json!(format!("{ISSUER}/")), json!(ISSUER.to_uppercase()), json!(null), json!([ISSUER])]
        {
            assert!(parse("issuer", other).unwrap_err().contains("oidc.issuer"));
        }
    }

    #[test]
    fn every_endpoint_of_a_remote_provider_needs_https() {
        for member in ["authorization_endpoint", "token_endpoint", "jwks_uri", "userinfo_endpoint"] {
            assert!(parse(member, json!("https://other.example/x")).is_ok());
            for url in ["http://login.example/x", "http://127.0.0.1/x", "file:///keys", "javascript:x", "/x"]
            {
                assert!(parse(member, json!(url)).unwrap_err().contains(member), "{url}");
            }
        }
    }
}
