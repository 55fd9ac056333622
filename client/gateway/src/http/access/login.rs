//! The dashboard's login: a form, and a cookie that stands for the credentials that were given there.
//!
//! The cookie is a random number, which scripts cannot read and other sites cannot use. A second one tells
//! the page the user's name. Browsers send cookies to every port of a host, so their names have the port:
//! several gateways of one machine have a session each. Sessions are in memory: after a restart of the
//! gateway, and after [`SESSION_LIFETIME`], people log in again.

use super::{Caller, Fingerprint, fingerprint, origin, rules};
use crate::app::AppState;
use crate::http::admission::Peer;
use crate::http::declaration::{Route, Rule, Usage};
use crate::http::groups::encoded;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, HOST, LOCATION, REFERRER_POLICY, SET_COOKIE,
};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use rand::TryRng;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::Instant;

const SESSION: &str = "strandline_session";
const USER: &str = "strandline_user";
/// Longest time between two logins.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const MAX_SESSIONS: usize = 10_000;
const MAX_FORM_BYTES: usize = 24 << 10;
const NO_RESPONSE: &str = "The cluster does not respond. Try again.";
const NOT_ALLOWED: &str = "This gateway is not allowed to check credentials, whatever you enter. Its \
                           log tells an administrator why.";

/// Sessions by the digest of their cookie: (end, `Authorization` header).
#[derive(Default)]
pub(super) struct Sessions(Mutex<BTreeMap<Fingerprint, (Instant, Arc<str>)>>);

impl std::fmt::Debug for Sessions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sessions")
    }
}

impl Sessions {
    /// The credentials of the session that a request belongs to.
    pub fn find(&self, headers: &HeaderMap) -> Option<Arc<str>> {
        let sessions = self.0.lock();
        let (end, authorization) = sessions.get(&fingerprint([&cookie(headers)?]))?;
        (Instant::now() < *end).then(|| authorization.clone())
    }

    /// Begins a session and returns its cookie; `None` while the system has no random numbers.
    fn begin(&self, authorization: Arc<str>) -> Option<String> {
        let mut random = [0; 32];
        rand::rngs::SysRng.try_fill_bytes(&mut random).ok()?;
        let cookie = URL_SAFE_NO_PAD.encode(random);
        let now = Instant::now();
        let mut sessions = self.0.lock();
        if sessions.len() >= MAX_SESSIONS {
            sessions.retain(|_, (end, _)| now < *end);
        }
        if sessions.len() >= MAX_SESSIONS {
            let oldest = sessions.iter().min_by_key(|(_, (end, _))| *end).map(|(key, _)| *key);
            oldest.map(|key| sessions.remove(&key));
        }
        sessions.insert(fingerprint([&cookie]), (now + SESSION_LIFETIME, authorization));
        Some(cookie)
    }

    fn end(&self, headers: &HeaderMap) {
        if let Some(cookie) = cookie(headers) {
            self.0.lock().remove(&fingerprint([&cookie]));
        }
    }
}

/// The name of a cookie at the port that the browser has called.
fn cookie_name(name: &str, headers: &HeaderMap) -> String {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    match host.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) => format!("{name}_{port}"),
        None => name.to_owned(),
    }
}

fn cookie(headers: &HeaderMap) -> Option<String> {
    let session = cookie_name(SESSION, headers);
    let lines = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| *name == session).map(|(_, value)| value.to_owned())
}

pub(crate) fn routes() -> [Route; 2] {
    [
        Route::plain("/login", get(show).post(log_in), Rule::Open, Usage::Administration),
        Route::plain("/logout", post(log_out), Rule::Open, Usage::Administration),
    ]
    .map(|route| route.wrapped(|handler| handler.route_layer(DefaultBodyLimit::max(MAX_FORM_BYTES))))
}

async fn show() -> Response {
    page(StatusCode::OK, None)
}

async fn log_in(
    State(app): State<AppState>,
    peer: Option<Extension<Peer>>,
    headers: HeaderMap,
    form: String,
) -> Response {
    if let Err(problem) = origin::check(&Method::POST, &headers) {
        return problem.into_response();
    }
    // The form has the encoding of a query.
    let given = |name| {
        let uri: http::Uri = format!("/?{form}").parse().ok()?;
        rules::in_query(&uri, name)
    };
    let (Some(user), Some(password)) = (given("user"), given("password")) else {
        return page(StatusCode::BAD_REQUEST, Some("Enter a user and a password, or a token."));
    };
    if user.contains(':') {
        return page(StatusCode::BAD_REQUEST, Some("A user name has no colon."));
    }
    let Some(requirements) = app.access.requirements.get().await else {
        return page(StatusCode::SERVICE_UNAVAILABLE, Some(NO_RESPONSE));
    };
    let authorization: Arc<str> = match &*user {
        "" => format!("Bearer {}", password.trim()).into(),
        user => format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))).into(),
    };
    let caller = Caller {
        authorization: authorization.clone(),
        host: peer.map(|peer| peer.0.0.ip().to_string()).unwrap_or_default().into(),
        principal: "".into(),
        request: "POST /login".into(),
        on_topics: None,
        nodes_decide: false,
        requirements: super::RequestListener::current().requirements(requirements),
        app: app.clone(),
    };
    let principal = match caller.login().await {
        Ok(principal) => principal,
        Err(problem) if problem.status() == StatusCode::UNAUTHORIZED => {
            let wrong =
                if user.is_empty() { "The token is not accepted." } else { "User or password is wrong." };
            return page(StatusCode::UNAUTHORIZED, Some(wrong));
        }
        Err(problem) if problem.is_of_gateway() => {
            return page(StatusCode::SERVICE_UNAVAILABLE, Some(NOT_ALLOWED));
        }
        Err(_) => return page(StatusCode::SERVICE_UNAVAILABLE, Some(NO_RESPONSE)),
    };
    let user = principal.strip_prefix("User:").unwrap_or(&principal);
    app.access.sessions.end(&headers);
    match app.access.sessions.begin(authorization) {
        Some(cookie) => to("./", &headers, Some((&cookie, user)), is_https(&app)),
        None => {
            page(StatusCode::SERVICE_UNAVAILABLE, Some("This machine has no random numbers yet. Try again."))
        }
    }
}

fn is_https(app: &AppState) -> bool {
    super::RequestListener::current().is_https().unwrap_or(app.access.config.https)
}

async fn log_out(State(app): State<AppState>, headers: HeaderMap) -> Response {
    if let Err(problem) = origin::check(&Method::POST, &headers) {
        return problem.into_response();
    }
    app.access.sessions.end(&headers);
    to("./login", &headers, None, is_https(&app))
}

/// Redirects the browser, and sets the cookies of a session and its user, or removes them.
fn to(path: &'static str, asked: &HeaderMap, session: Option<(&str, &str)>, https: bool) -> Response {
    let secure = if https { "; Secure" } else { "" };
    let (session, user) = session.unwrap_or_default();
    let seconds = if session.is_empty() { 0 } else { SESSION_LIFETIME.as_secs() };
    let cookie = |name, value: &str, hidden| {
        let name = cookie_name(name, asked);
        format!("{name}={value}; Max-Age={seconds}; Path=/; SameSite=Strict{hidden}{secure}")
    };
    let cookies = [cookie(SESSION, session, "; HttpOnly"), cookie(USER, &encoded(user), "")];
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static(path));
    for cookie in cookies.iter().filter_map(|cookie| cookie.parse().ok()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
    response
}

/// The colours are those of the dashboard.
const STYLE: &str = "\
:root{color-scheme:light dark;--bg:#f5f7f8;--panel:#fff;--line:#dfe5e9;--text:#14212b;--accent:#0b7285;--on:#fff;--bad:#a81e28}\
@media(prefers-color-scheme:dark){:root{--bg:#0d1318;--panel:#141c23;--line:#26323c;--text:#e3eaef;--accent:#3bb7cc;--on:#06222a;--bad:#ff9aa0}}\
body{font:15px/1.5 system-ui,sans-serif;display:grid;place-items:center;min-height:90vh;margin:0;background:var(--bg);color:var(--text)}\
form{display:grid;gap:.9rem;width:min(19rem,80vw);padding:1.5rem;background:var(--panel);border:1px solid var(--line);border-radius:8px}\
h1{display:flex;align-items:center;gap:.5rem;font-size:1.2rem;margin:0}svg{width:1.5rem;fill:none;stroke:var(--accent);stroke-width:3;stroke-linecap:round}\
label{display:grid;gap:.2rem}input,button{font:inherit;color:inherit;padding:.45rem .6rem;border:1px solid var(--line);border-radius:6px;background:var(--bg)}\
:focus-visible{outline:2px solid var(--accent);outline-offset:1px}\
button{background:var(--accent);color:var(--on);border:0;font-weight:600;cursor:pointer}p{margin:0;color:var(--bad)}";

/// Allows the style above and nothing else.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let style = STANDARD.encode(Sha256::digest(STYLE));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
});

/// The dashboard's logo.
const WAVES: &str = "M3 10c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0M3 17c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0M3 24c4.3-4.5 8.7 4.5 13 0s8.7 4.5 13 0";

/// The form, with the problem of the previous attempt.
pub(super) fn page(status: StatusCode, problem: Option<&'static str>) -> Response {
    let problem = problem.map(|text| format!("<p role=alert>{text}</p>")).unwrap_or_default();
    let html = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>\
         <title>Log in to Strandline</title><style>{STYLE}</style><form method=post action=login>\
         <h1><svg viewBox='0 0 32 32' aria-hidden=true><path d='{WAVES}'/></svg>Strandline</h1>{problem}<label>User (none for a token)<input name=user autocomplete=username autofocus></label>\
         <label>Password or token<input name=password type=password autocomplete=current-password required></label>\
         <button>Log in</button></form></html>"
    );
    let mut response = Response::new(Body::from(html));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    if let Ok(policy) = POLICY.parse() {
        headers.insert(CONTENT_SECURITY_POLICY, policy);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_stands_for_its_credentials_until_it_ends() {
        let sessions = Sessions::default();
        let headers_at = |host: &str, cookie: &str| {
            let value = format!("a=b; {SESSION}_8080={cookie}").parse().unwrap();
            HeaderMap::from_iter([(HOST, host.parse().unwrap()), (COOKIE, value)])
        };
        let headers = |cookie: &str| headers_at("[::1]:8080", cookie);
        let first = sessions.begin("Basic YTpi".into()).unwrap();
        let second = sessions.begin("Basic Yzpk".into()).unwrap();
        assert_eq!(sessions.find(&headers(&first)).as_deref(), Some("Basic YTpi"));
        assert_eq!(sessions.find(&headers("guessed")), None);
        assert_eq!(sessions.find(&headers_at("[::1]:8081", &first)), None, "it is that of another gateway");
        sessions.end(&headers(&first));
        assert_eq!(sessions.find(&headers(&first)), None);
        assert_eq!(sessions.find(&headers(&second)).as_deref(), Some("Basic Yzpk"));
    }
}
