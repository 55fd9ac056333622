//! Single sign-on with OpenID Connect, for the dashboard and for `strandline login`.
//!
//! ```text
//! /login/begin ─▶ provider ─▶ /login/callback ─┬─ web ─▶ FinishLogin ─▶ the session's cookie ─▶ dashboard
//! strandline login ──▲                         └─ cli ─▶ a form with the code ─▶ 127.0.0.1 ─▶ FinishLogin
//! ```
//!
//! Invariants
//! - A gateway remembers nothing. The verifier is in the browser's cookie, and the session in the cluster's metadata.
//! - A browser gets a session only for an attempt whose verifier it holds (RFC 9700, sections 4.5 and 4.7).
//! - The gateway puts the code into no log, referrer or URL. A provider that cannot post the code puts it into the
//!   callback's URL, which browsers store as visited.

mod parameters;
mod site;
mod state;
mod turns;

pub(super) use site::{SESSION_COOKIE, Site};
pub(super) use turns::Turns;

use super::login::{self, NO_RESPONSE};
use super::pages::Notice;
use super::rules::in_query;
use crate::app::{App, AppState};
use crate::http::admission::Peer;
use crate::http::declaration::{Route, Rule, Usage};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, LOCATION, REFERRER_POLICY};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parameters::Parameters;
use site::OpenAttempt;
use state::Initiator;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Admin, Error, LoginOutcome, LoginRefusal, Session, SignOnAttempt, is_session_token};

/// The route to which the provider sends the browser, also with a form of its own site.
pub(crate) const CALLBACK_ROUTE: &str = "/login/callback";
/// Characters of the provider's error that a page shows. Anybody can write them into a link.
const MAX_ERROR_CHARS: usize = 300;
/// Shortest lifetime of a session's cookie, whatever this gateway's clock says. The nodes end the session.
const MIN_COOKIE_LIFETIME: Duration = Duration::from_secs(60);

pub(super) fn routes() -> [Route; 2] {
    [
        Route::plain("/login/begin", get(begin), Rule::Open, Usage::Administration),
        Route::plain(CALLBACK_ROUTE, get(callback).post(callback), Rule::Open, Usage::Administration),
    ]
}

/// Sends the browser to the provider. The parameter `to` is the dashboard's fragment to which the login returns.
async fn begin(State(app): State<AppState>, request: Parts) -> Response {
    let site = match configured_site(&app).await {
        Ok(site) => site,
        Err((status, why)) => return Notice::failure(why).respond(status),
    };
    let Some(_turn) = turns::take(&app, &request).await else { return too_many_logins(&site) };
    let view = in_query(&request.uri, "to").unwrap_or_default();
    let admin = admin_for(&app, request.extensions.get(), "GET /login/begin");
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

/// Receives the provider's response.
async fn callback(State(app): State<AppState>, request: Parts, form: String) -> Response {
    let site = match configured_site(&app).await {
        Ok(site) => site,
        Err((status, why)) => return Notice::failure(why).respond(status),
    };
    let parameters = Parameters::of(&request.method, &request.uri, &form);
    match Initiator::of(&parameters.state) {
        Some(Initiator::Dashboard { id }) => {
            let Some(attempt) = site.attempt(&request.headers, id) else {
                let notice = Notice::failure("This login has expired, or was not begun in this browser.")
                    .text("A login needs cookies, and can be used once.");
                return with_retry(notice, &site).respond(StatusCode::BAD_REQUEST);
            };
            let mut response = finish(&app, &site, &attempt, &parameters, &request).await;
            site.remove_attempt(&mut response, id);
            response
        }
        Some(Initiator::Command { port }) => pass_to_command(port, &parameters),
        None => with_retry(Notice::failure("No login is under way."), &site).respond(StatusCode::BAD_REQUEST),
    }
}

/// Redeems the code, and gives the browser its session.
async fn finish(
    app: &App,
    site: &Site,
    open: &OpenAttempt,
    parameters: &Parameters,
    request: &Parts,
) -> Response {
    let Some(code) = parameters.code() else {
        return with_retry(provider_error(parameters), site).respond(StatusCode::FORBIDDEN);
    };
    let Some(_turn) = turns::take(app, request).await else { return too_many_logins(site) };
    let admin = admin_for(app, request.extensions.get(), &format!("{} {CALLBACK_ROUTE}", request.method));
    match admin.finish_login(&open.attempt, code, parameters.iss.as_deref()).await {
        Ok(LoginOutcome::Accepted(session)) => {
            let mut response = accepted(app, site, &session, &open.view);
            // Otherwise the browser would fall back to that user when this session ends.
            login::end_password_session(app, &request.headers, &mut response);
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

fn too_many_logins(site: &Site) -> Response {
    with_retry(Notice::failure("Too many logins are under way."), site).respond(StatusCode::TOO_MANY_REQUESTS)
}

fn with_retry(notice: Notice, site: &Site) -> Notice {
    notice.button("Try again", &site.begin_url()).link("Log in with a password", &site.form_url())
}

/// Shows the code for `strandline login`, which holds the verifier. The person must click: a page that forwarded by
/// itself would hand a login to any program that listens on this computer.
fn pass_to_command(port: Option<u16>, parameters: &Parameters) -> Response {
    // RFC 8252, section 7.3.
    let command_url = port.map(|port| format!("http://127.0.0.1:{port}/"));
    let Some(code) = parameters.code() else {
        let mut notice = provider_error(parameters);
        if let Some(url) = &command_url {
            notice = notice.form("Continue", url, &parameters.for_command());
        }
        return notice.respond(StatusCode::FORBIDDEN);
    };
    let mut notice = Notice::default();
    if let Some(url) = &command_url {
        notice = notice
            .text("Continue only if you have just run “strandline login” on this computer.")
            .form("Continue", url, &parameters.for_command())
            .text("If the command runs on another computer, paste this code there:");
    } else {
        notice = notice.text("Paste this code into the command “strandline login” that you have just run:");
    }
    notice.code(code).text("Give the code to nobody else: it lets them act as you.").respond(StatusCode::OK)
}

fn provider_error(parameters: &Parameters) -> Notice {
    let texts = parameters.error.iter().chain(&parameters.error_description);
    let texts = texts.map(|text| text.chars().take(MAX_ERROR_CHARS).collect::<String>());
    Notice::failure("Your company's provider has not logged you in.").values("Its response", texts)
}

/// Names the browser's address in the calls. Nodes limit and audit logins by address, and must not see the gateway's.
pub(super) fn admin_for(app: &App, peer: Option<&Peer>, request: &str) -> Admin {
    let host = peer.map(|peer| peer.0.ip().to_string()).unwrap_or_default();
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
    is_session_token(&secret).then_some(secret)
}
