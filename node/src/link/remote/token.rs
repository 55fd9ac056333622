//! Tokens for OAUTHBEARER from the client credentials grant (RFC 6749, section 4.4).

use super::dial::check_host;
use crate::context::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::time::Duration;
use strandline_http::Uri;
use strandline_metadata::links::Secret;
use tokio::time::Instant;

/// Time limit for the identity provider's response.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Largest response.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// Longest time for which a token is used for new connections.
const REUSE_MAX: Duration = Duration::from_secs(300);
/// Lifetime of a token whose response names none.
const LIFETIME_DEFAULT_S: u64 = 60;

/// The last token of a link, and the time until which it is used.
#[derive(Default)]
pub struct Tokens(tokio::sync::Mutex<Option<(Secret, Instant)>>);

impl Tokens {
    /// Returns a token that has at least half of its lifetime left.
    pub async fn get(
        &self,
        context: &Context,
        url: &str,
        client_id: &str,
        client_secret: &Secret,
        scope: Option<&str>,
    ) -> Result<Secret, String> {
        let mut last = self.0.lock().await;
        if let Some((token, _)) = last.as_ref().filter(|(_, until)| Instant::now() < *until) {
            return Ok(token.clone());
        }
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"));
        let uri = uri.ok_or("the token endpoint must be an https URL")?;
        let address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443));
        check_host(&context.config.link_hosts, &address)?;
        // Kafka's clients do not URL-encode these two by default, so providers that work with them do not need it.
        let login = format!("Basic {}", STANDARD.encode(format!("{client_id}:{}", client_secret.expose())));
        let scope = scope.map(|scope| format!("&scope={}", form_encoded(scope))).unwrap_or_default();
        let form = format!("grant_type=client_credentials{scope}");
        let asked = Instant::now();
        let response = async {
            let client = context.access.provider_client().await?;
            client.post_form(url, &login, form, RESPONSE_BYTES_MAX).await
        };
        let response = tokio::time::timeout(TIMEOUT, response).await;
        let response = response.map_err(|_| format!("{address} did not respond within {TIMEOUT:?}"))??;
        let (token, reuse) =
            parse(&response).ok_or_else(|| format!("the response of {address} has no access_token"))?;
        *last = Some((token.clone(), asked + reuse));
        Ok(token)
    }
}

/// Returns the token of a response, and the time for which it may be used.
fn parse(response: &[u8]) -> Option<(Secret, Duration)> {
    let response: serde_json::Value = serde_json::from_slice(response).ok()?;
    let token = response.get("access_token")?.as_str()?;
    let lifetime =
        response.get("expires_in").and_then(|seconds| seconds.as_u64()).unwrap_or(LIFETIME_DEFAULT_S);
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| (Secret::new(token), Duration::from_secs(lifetime / 2).min(REUSE_MAX)))
}

fn form_encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_used_for_half_of_its_lifetime_at_most() {
        let reuse = |response: &str| parse(response.as_bytes()).map(|(_, reuse)| reuse.as_secs());
        assert_eq!(reuse(r#"{"access_token":"a.b","expires_in":100}"#), Some(50));
        assert_eq!(reuse(r#"{"access_token":"a.b","expires_in":18446744073709551615}"#), Some(300));
        assert_eq!(reuse(r#"{"access_token":"a\u0001b"}"#).or(reuse("[]")), None);
    }

    #[test]
    fn a_scope_is_form_encoded() {
        assert_eq!(form_encoded("api://k/.default a&b"), "api%3A%2F%2Fk%2F.default%20a%26b");
    }
}
