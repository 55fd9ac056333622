//! Writes that a browser sends with the cookie of a session, without its user's intention, because a page of
//! somebody else asks it to. `SameSite` does not stop pages at another port of the same host, nor those of another
//! host in the same domain. Where callers need no login, such a page needs no cookie either.

use crate::http::declaration::Usage;
use crate::http::problem::Problem;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use std::net::Ipv4Addr;

const PROXY: &str = "a proxy in front of the gateway must pass on the browser's Host with its port, as Host or X-Forwarded-Host";

/// Refuses a write that only the cookie authorises, unless it comes from a page of this gateway.
pub(super) fn check(method: &Method, headers: &HeaderMap) -> Result<(), Problem> {
    // A page of another origin cannot set this header without this gateway's consent.
    if reads(method) || headers.contains_key(AUTHORIZATION) || is_own_page(headers) {
        return Ok(());
    }
    let detail = "the session of a browser may write only from the pages of this gateway";
    let hint = format!("a program sends its credentials in the header Authorization; {PROXY}");
    Err(Problem::new(StatusCode::FORBIDDEN, "cross-site", detail).hint(hint))
}

/// The use of a route, which decides about other pages than the gateway's in a cluster without logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Records, consumers and schemas: for pages of the same site, and those that a proxy admits with CORS.
    Application,
    /// Other changes: only for pages that a proxy admits.
    Administration,
    /// Users and access rules, which still count when logins are turned on: only for admitted pages with a login.
    Access,
}

impl Purpose {
    pub(super) fn of(usage: Usage) -> Purpose {
        match usage {
            Usage::Produce | Usage::Consume | Usage::Deliver | Usage::Application => Purpose::Application,
            Usage::Administration => Purpose::Administration,
            Usage::Access => Purpose::Access,
        }
    }
}

/// Refuses a write of a foreign page in a cluster whose callers need no login.
pub(super) fn check_without_login(
    method: &Method,
    headers: &HeaderMap,
    purpose: impl FnOnce() -> Purpose,
) -> Result<(), Problem> {
    if reads(method) || is_own_page(headers) {
        return Ok(());
    }
    let allowed = match purpose() {
        Purpose::Application => needs_preflight(method, headers) || is_same_site(headers),
        Purpose::Administration => needs_preflight(method, headers),
        // The header alone proves nothing: browsers repeat a password that a proxy has asked for.
        Purpose::Access => needs_preflight(method, headers) && headers.contains_key(AUTHORIZATION),
    };
    if allowed {
        return Ok(());
    }
    let detail = "a browser may make this change only from the pages of this gateway";
    Err(Problem::new(StatusCode::FORBIDDEN, "cross-site", detail).hint(PROXY))
}

fn reads(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Whether a browser sends this request to another origin only after a CORS preflight, which the gateway never grants.
/// The Fetch standard exempts a POST with the media type of a form, or with none.
fn needs_preflight(method: &Method, headers: &HeaderMap) -> bool {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    // Browsers differ about a list of types, so each item counts.
    let mut kinds = text.split(',').map(|item| item.split(';').next().unwrap_or_default().trim());
    let of_forms = ["", "text/plain", "application/x-www-form-urlencoded", "multipart/form-data"];
    *method != Method::POST || !kinds.any(|kind| of_forms.iter().any(|form| form.eq_ignore_ascii_case(kind)))
}

/// Without the browser's word, a site is an IP address or the last two labels of a name. That is too wide below a
/// suffix such as `co.uk`, but never refuses a page of the same site.
fn is_same_site(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-site";
    }
    let site_in = |name: &str| {
        let uri: Uri = headers.get(name)?.to_str().ok()?.parse().ok()?;
        let host = uri.host()?.trim_end_matches('.').to_ascii_lowercase();
        let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
        let start = host.rmatch_indices('.').nth(1).filter(|_| !is_address).map_or(0, |(dot, _)| dot + 1);
        Some(host[start..].to_owned())
    };
    let Some(origin) = site_in("origin") else { return false };
    ["host", "x-forwarded-host"].into_iter().filter_map(site_in).any(|own| own == origin)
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

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        let all = all.iter().chain(&[("host", "node-1:8080")]);
        all.map(|(name, value)| (axum::http::HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn without_logins_a_foreign_page_changes_nothing() {
        // Whether the routes of each purpose are allowed.
        let allows = |method: Method, all: &[(&'static str, &'static str)]| {
            [Purpose::Application, Purpose::Administration, Purpose::Access]
                .map(|purpose| check_without_login(&method, &headers(all), || purpose).is_ok())
        };
        let foreign = ("origin", "http://wiki.example");
        let json = ("content-type", "application/json");
        let login = ("authorization", "Basic YTpi");
        assert_eq!(allows(Method::POST, &[]), [true; 3], "curl");
        assert_eq!(allows(Method::POST, &[("origin", "http://node-1:8080")]), [true; 3]);
        assert_eq!(allows(Method::GET, &[foreign]), [true; 3]);
        assert_eq!(allows(Method::POST, &[foreign]), [false; 3]);
        assert_eq!(allows(Method::POST, &[("origin", "null")]), [false; 3]);
        for kind in ["TEXT/plain ; a=application/json", "multipart/form-data", "application/json, text/plain"]
        {
            assert_eq!(allows(Method::POST, &[foreign, login, ("content-type", kind)]), [false; 3], "{kind}");
        }
        assert_eq!(allows(Method::POST, &[("origin", "http://node-1:3000")]), [true, false, false]);
        assert_eq!(allows(Method::POST, &[foreign, ("sec-fetch-site", "same-site")]), [true, false, false]);
        assert_eq!(allows(Method::POST, &[foreign, json]), [true, true, false], "a proxy has allowed it");
        assert_eq!(allows(Method::DELETE, &[foreign]), [true, true, false]);
        assert_eq!(allows(Method::POST, &[foreign, json, login]), [true; 3]);
    }

    #[test]
    fn without_https_the_names_tell_the_site() {
        for (origin, host, is_same) in [
            ("http://shop.corp.example", "events.eu.corp.example:8080", true),
            ("http://corp.example:3000", "Events.Corp.example", true),
            ("http://wiki.example", "corp.example", false),
            ("http://wiki", "events", false),
            ("http://10.0.0.1:3000", "10.0.0.1:8080", true),
            ("http://10.9.0.1", "10.0.0.1:8080", false),
            ("null", "corp.example", false),
        ] {
            assert_eq!(is_same_site(&headers(&[("origin", origin), ("host", host)])), is_same, "{origin}");
        }
    }

    #[test]
    fn a_session_writes_only_from_the_pages_of_its_gateway() {
        let allows =
            |method: Method, all: &[(&'static str, &'static str)]| check(&method, &headers(all)).is_ok();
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
