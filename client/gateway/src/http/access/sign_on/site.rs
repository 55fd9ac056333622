//! The dashboard's address as browsers know it, and the cookies of single sign-on there.
//!
//! Proxies change scheme, host and path, and a balancer may send each request to another gateway. So all of this
//! follows from `oidc.redirect.url`, and nothing from a request.

use crate::http::access::fingerprint;
use crate::http::access::login::cookie_value;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::time::Duration;
use strandline_client::SignOnAttempt;

const CALLBACK: &str = "login/callback";
/// Start of the name of a session's cookie.
pub(in crate::http::access) const SESSION_COOKIE: &str = "strandline_login_";
/// Time that a person has at the provider.
const ATTEMPT_LIFETIME: Duration = Duration::from_secs(30 * 60);
/// Longest view to which a login returns. The callback gets the cookies of all open attempts.
const MAX_VIEW_BYTES: usize = 512;

/// The public address of the dashboard.
#[derive(Debug)]
pub(in crate::http::access) struct Site {
    /// URL of the dashboard, with a slash at its end.
    base: String,
    /// The path of that URL.
    prefix: String,
    is_https: bool,
    /// Browsers send a cookie to every port of a host, so each site has its own name for it.
    session_cookie: String,
}

/// A login that this browser has begun.
pub(super) struct OpenAttempt {
    pub attempt: SignOnAttempt,
    /// The dashboard's fragment to which the login returns; may be empty.
    pub view: String,
}

impl Site {
    /// Returns `None` unless the URL is that of a callback.
    pub fn of(redirect_url: &str) -> Option<Site> {
        let base = redirect_url.strip_suffix(CALLBACK).filter(|base| base.ends_with('/'))?;
        let uri: Uri = base.parse().ok()?;
        let scheme = uri.scheme_str()?.to_ascii_lowercase();
        if scheme != "https" && scheme != "http" {
            return None;
        }
        let [a, b, c, d, ..] = fingerprint([base]);
        Some(Site {
            base: base.to_owned(),
            prefix: uri.path().to_owned(),
            is_https: scheme == "https",
            session_cookie: format!("{SESSION_COOKIE}{:08x}", u32::from_be_bytes([a, b, c, d])),
        })
    }

    /// The URL at which a login begins. It has the callback's host, which needs the attempt's cookie.
    pub fn begin_url(&self) -> String {
        format!("{}login/begin", self.base)
    }

    pub(super) fn form_url(&self) -> String {
        format!("{}login", self.base)
    }

    /// The URL of a view of the dashboard. Anything but a fragment leads to its first page.
    pub(super) fn view_url(&self, view: &str) -> String {
        format!("{}{}", self.base, checked_view(view))
    }

    /// The token in the browser's cookie.
    pub fn session<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        cookie_value(headers, &self.session_cookie).filter(|token| !token.is_empty())
    }

    pub(super) fn set_session(&self, response: &mut Response, token: &str, lifetime: Duration) {
        let cookie = format!("{}={token}; Path={}; SameSite=Strict", self.session_cookie, self.prefix);
        self.set_cookie(response, &cookie, lifetime);
    }

    pub fn remove_session(&self, response: &mut Response) {
        self.set_session(response, "", Duration::ZERO);
    }

    /// The attempt with this id, if the browser has its verifier.
    pub(super) fn attempt(&self, headers: &HeaderMap, id: &str) -> Option<OpenAttempt> {
        let (view, verifier) = cookie_value(headers, &attempt_cookie(id))?.split_once('.')?;
        let attempt = SignOnAttempt::from_verifier(verifier).ok().filter(|attempt| attempt.id() == id)?;
        let view = URL_SAFE_NO_PAD.decode(view).ok().and_then(|view| String::from_utf8(view).ok());
        Some(OpenAttempt { attempt, view: view.unwrap_or_default() })
    }

    pub(super) fn set_attempt(&self, response: &mut Response, attempt: &SignOnAttempt, view: &str) {
        let value = format!("{}.{}", URL_SAFE_NO_PAD.encode(checked_view(view)), attempt.verifier());
        self.set_attempt_cookie(response, &attempt.id(), &value, ATTEMPT_LIFETIME);
    }

    pub(super) fn remove_attempt(&self, response: &mut Response, id: &str) {
        self.set_attempt_cookie(response, id, "", Duration::ZERO);
    }

    /// Browsers withhold a `Strict` cookie from the provider's redirect, and a `Lax` one from its form. They accept
    /// `None` only with https, so nodes ask for that form only there. Another site cannot use the cookie without the
    /// attempt's id.
    fn set_attempt_cookie(&self, response: &mut Response, id: &str, value: &str, lifetime: Duration) {
        let same_site = if self.is_https { "None" } else { "Lax" };
        let cookie =
            format!("{}={value}; Path={}{CALLBACK}; SameSite={same_site}", attempt_cookie(id), self.prefix);
        self.set_cookie(response, &cookie, lifetime);
    }

    fn set_cookie(&self, response: &mut Response, cookie: &str, lifetime: Duration) {
        let secure = if self.is_https { "; Secure" } else { "" };
        if let Ok(header) = format!("{cookie}; Max-Age={}; HttpOnly{secure}", lifetime.as_secs()).parse() {
            response.headers_mut().append(SET_COOKIE, header);
        }
    }
}

/// Each attempt has its own cookie, so that two tabs can log in at once.
fn attempt_cookie(id: &str) -> String {
    format!("strandline_attempt_{id}")
}

fn checked_view(view: &str) -> &str {
    let is_fragment = view.starts_with("#/") && view.bytes().all(|byte| byte.is_ascii_graphic());
    if is_fragment && view.len() <= MAX_VIEW_BYTES { view } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cookies_have_the_scheme_and_prefix_of_the_redirect_url() {
        let cookie_at = |url: &str| {
            let mut response = Response::default();
            Site::of(url).unwrap().set_session(&mut response, "session.x", Duration::from_secs(60));
            let cookie = response.headers()[SET_COOKIE].to_str().unwrap().to_owned();
            let (name, rest) = cookie.split_once('=').unwrap();
            (name.to_owned(), rest.to_owned())
        };
        let (public, attributes) = cookie_at("https://tools.example/events/login/callback");
        assert_eq!(attributes, "session.x; Path=/events/; SameSite=Strict; Max-Age=60; HttpOnly; Secure");
        let (local, attributes) = cookie_at("http://localhost:8080/login/callback");
        assert_eq!(attributes, "session.x; Path=/; SameSite=Strict; Max-Age=60; HttpOnly");
        assert_ne!(public, local);
        for url in
            ["", "/login/callback", "https://a.example/xlogin/callback", "ftp://a.example/login/callback"]
        {
            assert!(Site::of(url).is_none(), "{url}");
        }
    }

    #[test]
    fn a_login_returns_only_to_a_view_of_the_dashboard() {
        let site = Site::of("https://tools.example/events/login/callback").unwrap();
        assert_eq!(site.view_url("#/topics/a?tab=b"), "https://tools.example/events/#/topics/a?tab=b");
        let long = format!("#/{}", "a".repeat(MAX_VIEW_BYTES));
        for view in ["//other.example", "https://other.example/#/", "../x", "?a#/", "#/a\r\nb", &long] {
            assert_eq!(site.view_url(view), "https://tools.example/events/", "{view}");
        }
    }
}
