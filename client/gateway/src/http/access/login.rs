//! The dashboard's login: a form, and a cookie that stands for the credentials that were given there.
//!
//! The cookie is a random number, which scripts cannot read and other sites cannot use. A second one tells
//! the page the user's name. Browsers send cookies to every port of a host, so their names have the port:
//! several gateways of one machine have a session each. Sessions are in memory: after a restart of the
//! gateway, and after [`SESSION_LIFETIME`], people log in again.
//!
//! A browser has either such a session or one of [single sign-on](super::sign_on). Each login and each logout removes
//! the cookie of the other kind too.

use super::{Caller, Fingerprint, fingerprint, origin, pages, rules, sign_on};
use crate::app::{App, AppState};
use crate::http::admission::Peer;
use crate::http::declaration::{Route, Rule, Usage};
use crate::http::groups::encoded;
use crate::http::problem::Problem;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http;
use axum::http::header::{AUTHORIZATION, COOKIE, HOST, LOCATION, SET_COOKIE};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use rand::TryRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const SESSION: &str = "strandline_session";
const USER: &str = "strandline_user";
/// Longest time between two logins.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const MAX_SESSIONS: usize = 10_000;
const MAX_FORM_BYTES: usize = 24 << 10;
pub(super) const NO_RESPONSE: &str = "The cluster does not respond. Try again.";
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
        let (end, authorization) = sessions.get(&fingerprint([cookie(headers)?]))?;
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
            self.0.lock().remove(&fingerprint([cookie]));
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

fn cookie(headers: &HeaderMap) -> Option<&str> {
    cookie_value(headers, &cookie_name(SESSION, headers))
}

pub(super) fn cookie_value<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    cookies(headers).find(|(name, _)| *name == wanted).map(|(_, value)| value)
}

/// Names and values of a request's cookies. Those of other programs at this host need not be ASCII.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all(COOKIE).into_iter().map(HeaderValue::as_bytes);
    let pairs = lines.flat_map(|line| line.split(|byte| *byte == b';'));
    pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='))
}

/// The `Authorization` header for which a browser's cookie stands.
pub(super) fn credentials(app: &App, headers: &HeaderMap) -> Option<Arc<str>> {
    if !headers.contains_key(COOKIE) {
        return None;
    }
    match sign_on_token(app, headers) {
        Some(token) => Some(format!("Bearer {token}").into()),
        None => app.access.sessions.find(headers),
    }
}

fn sign_on_token<'a>(app: &App, headers: &'a HeaderMap) -> Option<&'a str> {
    app.access.requirements.sign_on_site()?.session(headers)
}

pub(crate) fn routes() -> impl Iterator<Item = Route> {
    let forms = [
        Route::plain("/login", get(show).post(log_in), Rule::Open, Usage::Administration),
        Route::plain("/logout", post(log_out), Rule::Open, Usage::Administration),
    ];
    let limited =
        |route: Route| route.wrapped(|handler| handler.route_layer(DefaultBodyLimit::max(MAX_FORM_BYTES)));
    forms.into_iter().chain(sign_on::routes()).map(limited)
}

async fn show(State(app): State<AppState>) -> Response {
    // The first response of the cluster tells whether it has single sign-on.
    app.access.requirements.get().await;
    page(&app, StatusCode::OK, None)
}

/// The form in place of the dashboard, for a browser that has no valid session.
pub(super) fn ask_to_log_in(app: &App, headers: &HeaderMap, refusal: &Problem) -> Response {
    // A person who has lost the last role learns that here.
    let why = sign_on_token(app, headers).map(|_| format!("You were logged out: {}", refusal.detail()));
    let mut response = page(app, StatusCode::UNAUTHORIZED, why.as_deref());
    remove_sign_on_cookie(app, headers, &mut response);
    response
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
        return page(&app, StatusCode::BAD_REQUEST, Some("Enter a user and a password, or a token."));
    };
    if user.contains(':') {
        return page(&app, StatusCode::BAD_REQUEST, Some("A user name has no colon."));
    }
    let Some(requirements) = app.access.requirements.get().await else {
        return page(&app, StatusCode::SERVICE_UNAVAILABLE, Some(NO_RESPONSE));
    };
    let authorization: Arc<str> = match &*user {
        "" => format!("Bearer {}", password.trim()).into(),
        user => format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))).into(),
    };
    let caller = Caller {
        authorization: authorization.clone(),
        host: peer.map(|peer| peer.0.0.ip().to_string()).unwrap_or_default().into(),
        member: Arc::default(),
        request: "POST /login".into(),
        on_topics: None,
        nodes_decide: false,
        requirements: super::RequestListener::current().requirements(requirements),
        app: app.clone(),
    };
    let principal = match caller.login().await {
        Ok(member) => member.principal.clone(),
        Err(problem) if problem.status() == StatusCode::UNAUTHORIZED => {
            let wrong =
                if user.is_empty() { "The token is not accepted." } else { "User or password is wrong." };
            return page(&app, StatusCode::UNAUTHORIZED, Some(wrong));
        }
        Err(problem) if problem.is_of_gateway() => {
            return page(&app, StatusCode::SERVICE_UNAVAILABLE, Some(NOT_ALLOWED));
        }
        Err(_) => return page(&app, StatusCode::SERVICE_UNAVAILABLE, Some(NO_RESPONSE)),
    };
    let user = principal.strip_prefix("User:").unwrap_or(&principal);
    app.access.sessions.end(&headers);
    let Some(cookie) = app.access.sessions.begin(authorization) else {
        let why = "This machine has no random numbers yet. Try again.";
        return page(&app, StatusCode::SERVICE_UNAVAILABLE, Some(why));
    };
    let mut response = redirect("./");
    set_cookies(&mut response, &headers, Some((&cookie, user)), is_https(&app));
    if let Some(token) = sign_on_token(&app, &headers)
        && let Err(error) = sign_on::admin_for(&app, peer.as_deref(), "POST /login").end_login(token).await
    {
        tracing::debug!(%error, "a session that a password has replaced lasts until it expires");
    }
    remove_sign_on_cookie(&app, &headers, &mut response);
    response
}

fn is_https(app: &App) -> bool {
    super::RequestListener::current().is_https().unwrap_or(app.access.config.https)
}

/// Ends the browser's session, or the one whose token is in the header `Authorization`.
async fn log_out(State(app): State<AppState>, peer: Option<Extension<Peer>>, headers: HeaderMap) -> Response {
    if let Err(problem) = origin::check(&Method::POST, &headers) {
        return problem.into_response();
    }
    let mut response = match end_sign_on_session(&app, peer, &headers).await {
        Ok(()) => redirect("./login"),
        Err(problem) => problem
            .hint("the session may be valid until it expires; `strandline user logout NAME` ends it")
            .into_response(),
    };
    // Also after a failure: the next person at this browser must not get the session.
    remove_sign_on_cookie(&app, &headers, &mut response);
    end_password_session(&app, &headers, &mut response);
    response
}

/// Ends the request's session of single sign-on on every node, if it has one.
async fn end_sign_on_session(
    app: &App,
    peer: Option<Extension<Peer>>,
    headers: &HeaderMap,
) -> Result<(), Problem> {
    // The whole name of the cookie depends on the cluster's settings.
    let may_have_cookie = cookies(headers).any(|(name, _)| name.starts_with(sign_on::SESSION_COOKIE));
    if may_have_cookie && app.access.requirements.get().await.is_none() {
        return Err(super::unknown_requirements());
    }
    let in_header = headers.get(AUTHORIZATION).and_then(|header| sign_on::token_in(header.to_str().ok()?));
    let in_cookie = credentials(app, headers).and_then(|credentials| sign_on::token_in(&credentials));
    for token in in_header.into_iter().chain(in_cookie) {
        sign_on::admin_for(app, peer.as_deref(), "POST /logout").end_login(&token).await?;
    }
    Ok(())
}

fn remove_sign_on_cookie(app: &App, headers: &HeaderMap, response: &mut Response) {
    if let Some(site) = app.access.requirements.sign_on_site()
        && site.session(headers).is_some()
    {
        site.remove_session(response);
    }
}

/// Ends the session that the form has begun, and removes its cookies.
pub(super) fn end_password_session(app: &App, headers: &HeaderMap, response: &mut Response) {
    app.access.sessions.end(headers);
    set_cookies(response, headers, None, is_https(app));
}

fn redirect(path: &'static str) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static(path));
    response
}

/// Sets the cookies of a session and its user, or removes them.
fn set_cookies(response: &mut Response, asked: &HeaderMap, session: Option<(&str, &str)>, https: bool) {
    let secure = if https { "; Secure" } else { "" };
    let (session, user) = session.unwrap_or_default();
    let seconds = if session.is_empty() { 0 } else { SESSION_LIFETIME.as_secs() };
    let cookie = |name, value: &str, hidden| {
        let name = cookie_name(name, asked);
        format!("{name}={value}; Max-Age={seconds}; Path=/; SameSite=Strict{hidden}{secure}")
    };
    let cookies = [cookie(SESSION, session, "; HttpOnly"), cookie(USER, &encoded(user), "")];
    for cookie in cookies.iter().filter_map(|cookie| cookie.parse().ok()) {
        response.headers_mut().append(SET_COOKIE, cookie);
    }
}

/// The form, with the problem of the previous attempt.
fn page(app: &App, status: StatusCode, problem: Option<&str>) -> Response {
    pages::form(status, problem, app.access.requirements.sign_on_site().as_deref())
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
