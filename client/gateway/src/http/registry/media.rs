//! Selects the media type that a client wants, and builds responses of that type.

use super::error::RegistryError;
use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;

/// The default type of responses.
pub(super) const V1_JSON: &str = "application/vnd.schemaregistry.v1+json";
const REGISTRY_JSON: &str = "application/vnd.schemaregistry+json";
const JSON: &str = "application/json";

/// The media type of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MediaType(&'static str);

/// The types in `Accept` with their weights (RFC 9110, section 12.5.1).
fn accepted(headers: &HeaderMap) -> impl Iterator<Item = (&str, f32)> {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).filter_map(|item| {
        let mut parts = item.split(';').map(str::trim);
        let name = parts.next()?;
        let weight = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok()).unwrap_or(1.0);
        (weight > 0.0).then_some((name, weight))
    })
}

/// Whether a request for `/` comes from a client of the registry. A program that also takes HTML gets the dashboard.
pub(super) fn is_of_registry_client(headers: &HeaderMap) -> bool {
    let accepts = |wanted: &str| accepted(headers).any(|(name, _)| name.eq_ignore_ascii_case(wanted));
    let sends = headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(V1_JSON.as_bytes()));
    let takes_html = ["text/html", "text/*", "*/*"].into_iter().any(accepts);
    sends || accepts(V1_JSON) || accepts(REGISTRY_JSON) || (accepts(JSON) && !takes_html)
}

impl MediaType {
    /// The type with the largest weight in `Accept`; of equal ones, the most specific.
    pub fn wanted(headers: &HeaderMap) -> MediaType {
        let mut best = (V1_JSON, 0.0);
        for offered in [V1_JSON, REGISTRY_JSON, JSON] {
            for (name, weight) in accepted(headers) {
                if name.eq_ignore_ascii_case(offered) && weight > best.1 {
                    best = (offered, weight);
                }
            }
        }
        MediaType(best.0)
    }

    pub fn respond(self, body: String) -> Response {
        let mut response = Response::new(Body::from(body));
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.0));
        // The text of a schema is sent as it is, and no browser may take it for a page.
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }

    pub fn refusal(self, error: &RegistryError) -> Response {
        let mut response = self.respond(error.body());
        *response.status_mut() = error.status();
        if let Some(wait) = error.retry_after {
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds.max(1)));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_selects_the_type_and_tells_clients_of_the_registry_from_other_programs() {
        for (accept, wanted, is_client) in [
            ("", V1_JSON, false),
            ("*/*", V1_JSON, false),
            ("text/html,application/xhtml+xml,*/*;q=0.8", V1_JSON, false),
            ("application/json, text/plain, */*", JSON, false),
            ("Application/JSON", JSON, true),
            ("application/json, application/vnd.schemaregistry.v1+json", V1_JSON, true),
            ("application/vnd.schemaregistry.v1+json; q=0.5, application/json", JSON, true),
            ("application/vnd.schemaregistry+json", REGISTRY_JSON, true),
            ("application/json;q=0", V1_JSON, false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(accept))]);
            assert_eq!(MediaType::wanted(&headers), MediaType(wanted), "{accept}");
            assert_eq!(is_of_registry_client(&headers), is_client, "{accept}");
        }
    }
}
