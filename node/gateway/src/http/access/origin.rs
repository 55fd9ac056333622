//! Writes that a browser sends with the cookie of a session, without its user's intention, because a page of
//! somebody else asks it to. `SameSite` does not stop pages at another port of the same host, nor those of another
//! host in the same domain.

use crate::http::problem::Problem;
use axum::http::header::{AUTHORIZATION, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};

/// Refuses a write that only the cookie authorises, unless it comes from a page of this gateway.
pub(super) fn check(method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    let reads = matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS);
    // A page of another origin cannot set this header without this gateway's consent.
    if reads || headers.contains_key(AUTHORIZATION) || is_own_page(headers) {
        return Ok(());
    }
    let detail = "the session of a browser may write only from the pages of this gateway";
    let hint = "a program sends its login in the header Authorization; a proxy in front of the gateway must pass on \
                the browser's Host with its port, as Host or X-Forwarded-Host";
    Err(Problem::new(StatusCode::FORBIDDEN, "cross-site", detail).hint(hint))
}

fn is_own_page(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(HeaderValue::to_str);
    if let Some(site) = text("sec-fetch-site") {
        return matches!(site, Ok("same-origin" | "none"));
    }
    // Browsers send that to https and localhost only, but `Origin` with each write. Other programs send neither.
    let Some(origin) = text(ORIGIN.as_str()) else { return true };
    let origin = origin.ok().and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    // Each proxy may add an item. A page of another origin cannot set these headers.
    let items =
        |name: &str| text(name).and_then(Result::ok).unwrap_or_default().split([',', ';']).map(str::trim);
    let forwarded = items("forwarded").filter_map(|item| {
        let (name, value) = item.split_once('=')?;
        name.eq_ignore_ascii_case("host").then(|| value.trim_matches('"'))
    });
    let mut own = items("host").chain(items("x-forwarded-host")).chain(forwarded);
    origin.is_some_and(|origin| own.any(|host| host.eq_ignore_ascii_case(origin)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::header::HOST;

    #[test]
    fn a_session_writes_only_from_the_pages_of_its_gateway() {
        let allows = |method: Method, headers: &[(&'static str, &'static str)]| {
            let headers = headers.iter().map(|(name, value)| {
                (name.parse::<axum::http::HeaderName>().unwrap(), HeaderValue::from_static(value))
            });
            let host = (HOST, HeaderValue::from_static("node-1:8080"));
            check(&method, &headers.chain([host]).collect()).is_ok()
        };
        let post = |headers: &[(&'static str, &'static str)]| allows(Method::POST, headers);
        assert!(post(&[]), "curl sends neither header");
        assert!(post(&[("sec-fetch-site", "same-origin"), ("origin", "https://node-1:8080")]));
        assert!(post(&[("origin", "http://NODE-1:8080")]));
        assert!(post(&[("origin", "http://kafka.example"), ("x-forwarded-host", "kafka.example")]));
        assert!(post(&[("origin", "http://kafka.example"), ("x-forwarded-host", "kafka.example, proxy:81")]));
        let forwarded = ("forwarded", r#"for=10.0.0.7;Host="kafka.example:81", for=10.0.0.9"#);
        assert!(post(&[("origin", "http://kafka.example:81"), forwarded]));
        assert!(!post(&[("origin", "http://kafka.example"), forwarded]));
        for origin in
            ["http://node-1:3000", "http://node-1", "http://wiki.example", "null", "http://node-1:80800"]
        {
            assert!(!post(&[("origin", origin)]), "{origin}");
            assert!(!allows(Method::DELETE, &[("origin", origin)]), "{origin}");
        }
        let same_site = [("sec-fetch-site", "same-site"), ("origin", "http://node-1:3000")];
        assert!(!post(&same_site));
        assert!(allows(Method::GET, &same_site), "pages of others cannot read the answer");
        assert!(post(&[same_site[0], same_site[1], ("authorization", "Basic YTpi")]));
    }
}
