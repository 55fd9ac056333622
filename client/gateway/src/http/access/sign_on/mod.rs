//! Single sign-on with OpenID Connect, for the dashboard and for `strandline login`.
//!
//! ```text
//! /login/begin ─▶ provider ─▶ /login/callback ─┬─ web ─▶ FinishLogin ─▶ the session's cookie ─▶ dashboard
//! strandline login ──▲                         └─ cli ─▶ a link with the code ─▶ 127.0.0.1 ─▶ FinishLogin
//! ```
//!
//! Invariants
//! - A gateway remembers nothing. The verifier is in the browser's cookie, and the session in the cluster's metadata.
//! - A browser gets a session only for an attempt whose verifier it holds (RFC 9700, sections 4.5 and 4.7).
//! - The code is in no log and no referrer, and each page of the callback removes it from the history.

mod site;
mod state;

pub(super) use site::{SESSION_COOKIE, Site};

use super::login::{self, NO_RESPONSE};
use super::pages::Notice;
use super::rules::in_query;
use crate::app::{App, AppState};
use crate::http::admission::Peer;
use crate::http::declaration::{Route, Rule, Usage};
use crate::http::extract::ReadRequest;
use crate::http::groups::encoded;
use axum::extract::{Extension, State};
use axum::http::header::{CACHE_CONTROL, LOCATION, REFERRER_POLICY};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use site::OpenAttempt;
use state::Initiator;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, Error, LoginOutcome, LoginRefusal, Session, SignOnAttempt};

/// Start of every session's token.
const TOKEN_PREFIX: &str = "session.";
/// Characters of the provider's error that a page shows. Anybody can write them into a link.
const MAX_ERROR_CHARS: usize = 300;
/// Shortest lifetime of a session's cookie, whatever this gateway's clock says. The nodes end the session.
const MIN_COOKIE_LIFETIME: Duration = Duration::from_secs(60);

pub(super) fn routes() -> [Route; 2] {
    [
        Route::plain("/login/begin", get(begin), Rule::Open, Usage::Administration),
        Route::plain("/login/callback", get(callback), Rule::Open, Usage::Administration),
    ]
}

/// Sends the browser to the provider. The parameter `to` is the dashboard's fragment to which the login returns.
async fn begin(
    State(app): State<AppState>,
    peer: Option<Extension<Peer>>,
    uri: Uri,
    _request: ReadRequest,
) -> Response {
    let site = match configured_site(&app).await {
        Ok(site) => site,
        Err((status, why)) => return Notice::failure(why).respond(status),
    };
    let view = in_query(&uri, "to").unwrap_or_default();
    let admin = admin_for(&app, peer, "GET /login/begin");
    match redirect_to_provider(&admin, &site, &view).await {
        Ok(response) => response,
        Err(error) => failed(&site, &error),
    }
}

async fn redirect_to_provider(admin: &Admin, site: &Site, view: &str) -> Result<Response, Error> {
    let attempt = SignOnAttempt::new()?;
    let start = admin.begin_login(&attempt, &format!("web.{}", attempt.id())).await?;
    let headers =
        [(LOCATION, &*start.provider_url), (CACHE_CONTROL, "no-store"), (REFERRER_POLICY, "no-referrer")];
    let mut response = (StatusCode::SEE_OTHER, headers).into_response();
    site.set_attempt(&mut response, &attempt, view);
    Ok(response)
}

/// Receives the provider's response (RFC 6749, section 4.1.2).
async fn callback(
    State(app): State<AppState>,
    peer: Option<Extension<Peer>>,
    uri: Uri,
    headers: HeaderMap,
    _request: ReadRequest,
) -> Response {
    let site = match configured_site(&app).await {
        Ok(site) => site,
        Err((status, why)) => return Notice::failure(why).respond(status),
    };
    let state = in_query(&uri, "state").unwrap_or_default();
    match Initiator::of(&state) {
        Some(Initiator::Dashboard { id }) => {
            let Some(attempt) = site.attempt(&headers, id) else {
                let notice = Notice::failure("This login has expired, or was not begun in this browser.")
                    .text("A login needs cookies, and can be used once.");
                return with_retry(notice, &site).respond(StatusCode::BAD_REQUEST);
            };
            let admin = admin_for(&app, peer, "GET /login/callback");
            let mut response = finish(&app, &admin, &site, &attempt, &uri, &headers).await;
            site.remove_attempt(&mut response, id);
            response
        }
        Some(Initiator::Command { port }) => pass_to_command(port, &uri),
        None => with_retry(Notice::failure("No login is under way."), &site).respond(StatusCode::BAD_REQUEST),
    }
}

/// Redeems the code, and gives the browser its session.
async fn finish(
    app: &App,
    admin: &Admin,
    site: &Site,
    open: &OpenAttempt,
    uri: &Uri,
    headers: &HeaderMap,
) -> Response {
    let Some(code) = code_in(uri) else {
        return with_retry(provider_error(uri), site).respond(StatusCode::FORBIDDEN);
    };
    let issuer = in_query(uri, "iss");
    match admin.finish_login(&open.attempt, &code, issuer.as_deref()).await {
        Ok(LoginOutcome::Accepted(session)) => {
            let mut response = accepted(app, site, &session, &open.view);
            // Otherwise the browser would fall back to that user when this session ends.
            login::end_password_session(app, headers, &mut response);
            response
        }
        Ok(LoginOutcome::Refused(refusal)) => refused(site, &refusal),
        Err(error) => failed(site, &error),
    }
}

/// A redirect would continue the provider's navigation, from which browsers withhold the new cookie. So a page
/// navigates.
fn accepted(app: &App, site: &Site, session: &Session, view: &str) -> Response {
    let notice = Notice::default()
        .text(&format!("You are logged in as {}.", session.user))
        .forward("Open the dashboard", &site.view_url(view));
    let mut response = notice.respond(StatusCode::OK);
    let left_ms = session.expires_at_ms.saturating_sub(app.own_client.now_ms());
    let lifetime = Duration::from_millis(u64::try_from(left_ms).unwrap_or(0));
    site.set_session(&mut response, &session.token, lifetime.max(MIN_COOKIE_LIFETIME));
    response
}

fn refused(site: &Site, refusal: &LoginRefusal) -> Response {
    let notice = Notice::failure("The cluster has refused this login.")
        .values("Reason", [&refusal.reason])
        .values("Your name", &refusal.user)
        .values("Your groups that no role names", &refusal.unmatched_groups);
    with_retry(notice, site).respond(StatusCode::FORBIDDEN)
}

fn failed(site: &Site, error: &Error) -> Response {
    let notice = Notice::failure("The login has failed.").values("Reason", [error.message()]);
    with_retry(notice, site).respond(StatusCode::SERVICE_UNAVAILABLE)
}

fn with_retry(notice: Notice, site: &Site) -> Notice {
    notice.button("Try again", &site.begin_url()).link("Log in with a password", &site.form_url())
}

/// Shows the code for `strandline login`, which holds the verifier. The person must click: a page that forwarded by
/// itself would hand a login to any program that listens on this computer.
fn pass_to_command(port: Option<u16>, uri: &Uri) -> Response {
    let Some(code) = code_in(uri) else {
        let mut notice = provider_error(uri);
        if let Some(port) = port {
            notice =
                notice.button("Continue", &command_url(port, uri, &["error", "error_description", "state"]));
        }
        return notice.respond(StatusCode::FORBIDDEN);
    };
    let mut notice = Notice::default();
    if let Some(port) = port {
        notice = notice
            .text("Continue only if you have just run “strandline login” on this computer.")
            .button("Continue", &command_url(port, uri, &["code", "state", "iss"]))
            .text("If the command runs on another computer, paste this code there:");
    } else {
        notice = notice.text("Paste this code into the command “strandline login” that you have just run:");
    }
    notice.code(&code).text("Give the code to nobody else: it lets them act as you.").respond(StatusCode::OK)
}

/// The command's address, with these parameters of the callback (RFC 8252, section 7.3).
fn command_url(port: u16, uri: &Uri, names: &[&str]) -> String {
    let pairs = names.iter().filter_map(|name| Some(format!("{name}={}", encoded(&in_query(uri, name)?))));
    format!("http://127.0.0.1:{port}/?{}", pairs.collect::<Vec<_>>().join("&"))
}

/// The provider's code, unless it reports an error.
fn code_in(uri: &Uri) -> Option<String> {
    in_query(uri, "code").filter(|code| !code.is_empty() && in_query(uri, "error").is_none())
}

fn provider_error(uri: &Uri) -> Notice {
    let texts = ["error", "error_description"].into_iter().filter_map(|name| in_query(uri, name));
    let texts = texts.map(|text| text.chars().take(MAX_ERROR_CHARS).collect::<String>());
    Notice::failure("Your company's provider has not logged you in.").values("Its response", texts)
}

/// Names the browser's address in the calls. Nodes limit and audit logins by address, and must not see the gateway's.
pub(super) fn admin_for(app: &App, peer: Option<Extension<Peer>>, request: &str) -> Admin {
    let host = peer.map(|Extension(peer)| peer.0.ip().to_string()).unwrap_or_default();
    app.own_client.on_behalf_of("User:ANONYMOUS", &host, request, false).admin()
}

/// The site of single sign-on, or the status and the text of a page that says why there is none.
async fn configured_site(app: &App) -> Result<Arc<Site>, (StatusCode, &'static str)> {
    if app.access.requirements.get().await.is_none() {
        return Err((StatusCode::SERVICE_UNAVAILABLE, NO_RESPONSE));
    }
    let site = app.access.requirements.sign_on_site();
    site.ok_or((
        StatusCode::NOT_FOUND,
        "This cluster has no single sign-on: its nodes run without oidc.issuer.",
    ))
}

/// The token of a session in an `Authorization` header: the bearer token, or the password.
pub(super) fn token_in(authorization: &str) -> Option<String> {
    let (scheme, credentials) = authorization.split_once(' ')?;
    let secret = if scheme.eq_ignore_ascii_case("basic") {
        let pair = String::from_utf8(STANDARD.decode(credentials.trim()).ok()?).ok()?;
        pair.rsplit_once(':')?.1.to_owned()
    } else {
        credentials.trim().to_owned()
    };
    secret.starts_with(TOKEN_PREFIX).then_some(secret)
}
