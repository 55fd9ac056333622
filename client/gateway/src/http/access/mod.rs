//! Logins and permissions of HTTP callers. The nodes decide about both, with the users and rules that apply to Kafka
//! and SDK clients too.
//!
//! ```text
//! request ─▶ Authorization header, or the dashboard's cookie ─▶ rule of the route ─▶ handler
//!                                                                 │ CheckAccess        │ calls that name the caller
//!                                                                 └─────── nodes ──────┘
//! ```
//!
//! Invariants
//! - A call of [`client`] may do only what both the caller and the gateway may do.
//! - The producers and the cache of topics serve all callers, so [`topic`] asks about each topic that is looked up.
//! - A task without a caller has no permissions.
//! - Whatever depends on permissions is cached by credentials, not by principal: a user's logins may differ in their
//!   groups.
//!
//! Verdicts are cached for [`VERDICT_TTL`]. In a cluster without logins and access rules (`requirements`) callers are
//! not checked.

mod codecs;
mod listener;
mod login;
mod member;
mod older_nodes;
mod origin;
mod pages;
mod requester;
mod requirements;
mod rules;
mod sign_on;

pub(crate) use codecs::codec;
pub(crate) use listener::RequestListener;
pub use listener::{ConnectionOrigin, HttpListener, as_seen_by_caller};
pub(crate) use login::routes;
pub(crate) use older_nodes::{may, may_create, visible};
pub use requester::Requester;
pub(crate) use requester::until_refused;
pub(super) use rules::in_query;
pub(crate) use sign_on::CALLBACK_ROUTE;

use super::admission::Peer;
use super::declaration::{Rule, Usage};
use super::problem::{self, Problem};
use super::registry;
use crate::app::{App, AppState};
use axum::RequestExt;
use axum::extract::{MatchedPath, RawPathParams, Request};
use axum::http::header::{AUTHORIZATION, USER_AGENT, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use member::Member;
use parking_lot::Mutex;
use requirements::AuthRequirements;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::schemas::Schemas;
use strandline_client::{AccessAnswer, AccessQuestion, AclOperation, AclResource, Client};
use strandline_operations::preview::CallerChecks;
use tokio::time::Instant;

/// Time for which a verdict is cached. A user that was removed is served that much longer.
const VERDICT_TTL: Duration = Duration::from_secs(1);
/// Interval between checks of a caller whose request waits or does not end.
const RECHECK_INTERVAL: Duration = VERDICT_TTL;
/// The name in a question about at least one topic.
const ANY_TOPIC: &str = "";
/// Maximum number of cached verdicts.
const MAX_VERDICTS: usize = 20_000;
/// Questions in one request to the cluster. Nodes accept no more.
const MAX_QUESTIONS: usize = 10_000;
/// Minimum time between two log lines about the same refusal of the gateway's own login.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// The settings of a gateway's own node. Callers need at least this; the gateway asks all nodes for their requirements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessConfig {
    /// Callers must log in (`client.authentication=required`).
    pub login_required: bool,
    /// Access rules hold (`authorizer.enable`).
    pub rules_apply: bool,
    /// The gateway is reached by HTTPS, so cookies are sent only there.
    pub https: bool,
}

pub(crate) type Fingerprint = [u8; 32];

/// The cluster's decision about a caller's login or permission.
#[derive(Clone, Debug)]
struct Verdict {
    member: Arc<Member>,
    allowed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Access {
    config: AccessConfig,
    requirements: requirements::KnownRequirements,
    verdicts: Mutex<BTreeMap<Fingerprint, (Instant, Verdict)>>,
    sessions: login::Sessions,
    sign_on_turns: sign_on::Turns,
    codecs: codecs::Codecs,
    /// The last refusal of the gateway's own login, and when it was logged.
    reported: Mutex<Option<(String, Instant)>>,
}

/// The caller of a request.
#[derive(Clone)]
struct Caller {
    app: AppState,
    /// Method and route of the request.
    request: Arc<str>,
    authorization: Arc<str>,
    host: Arc<str>,
    /// Empty until the credentials are checked.
    member: Arc<Member>,
    /// Operation that the route carries out on each topic that it touches.
    on_topics: Option<AclOperation>,
    /// The cluster's requirements when the request began.
    requirements: AuthRequirements,
    /// Whether every node applies the caller's permissions to the calls that name it.
    nodes_decide: bool,
}

tokio::task_local! {
    static CALLER: Caller;
    /// Set instead of `CALLER` where the cluster checks nobody.
    static UNCHECKED: ();
}

impl Access {
    pub(crate) fn new(config: AccessConfig) -> Self {
        Access { config, ..Access::default() }
    }

    /// Keeps the cluster's requirements current.
    pub(crate) async fn follow(&self, client: &Client) -> ! {
        let own = AuthRequirements { login: self.config.login_required, acls: self.config.rules_apply };
        self.requirements.follow(client, own, |why| self.report(why)).await
    }

    /// Assumes a cluster in which everybody may do everything.
    #[cfg(test)]
    pub(crate) fn assume_open(&self) {
        self.requirements.set(AuthRequirements::default());
    }

    /// Logs that the cluster refuses the gateway itself. Its callers cannot fix that.
    fn report(&self, why: &str) {
        let now = Instant::now();
        let mut reported = self.reported.lock();
        if reported.as_ref().is_none_or(|(before, at)| before != why || now >= *at + REPORT_INTERVAL) {
            tracing::warn!("the cluster refuses this gateway, so it refuses its callers: {why}");
            *reported = Some((why.to_owned(), now));
        }
    }
}

/// Checks login and permissions before a handler runs.
pub(super) async fn checked(app: AppState, request: Request, next: Next) -> Response {
    let request_listener = request.extensions().get::<RequestListener>().cloned().unwrap_or_default();
    listener::REQUEST_LISTENER
        .scope(request_listener.clone(), check_request(app, request_listener, request, next))
        .await
}

async fn check_request(
    app: AppState,
    request_listener: RequestListener,
    mut request: Request,
    next: Next,
) -> Response {
    let adds_nothing = !request_listener.requirements(AuthRequirements::default()).login;
    if adds_nothing && app.access.requirements.is_open() {
        return unchecked(&app, request, next).await;
    }
    let route = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned());
    // Everybody may learn that there is no such path.
    let policy = route.as_deref().map(|route| app.policies().find(request.method(), route));
    let rule = policy.map_or(Rule::Open, |policy| policy.rule);
    if rule == Rule::Open {
        return next.run(request).await;
    }
    let requirements = match app.access.requirements.get().await {
        Some(requirements) if adds_nothing && requirements == AuthRequirements::default() => {
            return unchecked(&app, request, next).await;
        }
        Some(requirements) => request_listener.requirements(requirements),
        // The page itself has no data, and shows that the cluster does not respond.
        None if rule == Rule::Page => return next.run(request).await,
        None => return refused(unknown_requirements(), request.uri().path(), request.headers()),
    };
    if login::credentials(&app, request.headers()).is_some()
        && let Err(problem) = origin::check(request.method(), request.headers())
    {
        return refused(problem, request.uri().path(), request.headers());
    }
    if !requirements.login
        && let Err(problem) = check_origin_without_login(&app, &request)
    {
        return refused(problem, request.uri().path(), request.headers());
    }
    let host = request.extensions().get::<Peer>().map(|peer| peer.0.ip().to_string()).unwrap_or_default();
    let name = format!("{} {}", request.method(), route.as_deref().unwrap_or_default());
    let mut caller = Caller {
        request: name.into(),
        authorization: authorization(&app, request.headers()),
        host: host.into(),
        member: Arc::default(),
        on_topics: rule.on_topics(),
        requirements,
        nodes_decide: app.access.requirements.nodes_decide(),
        app: app.clone(),
    };
    let response = match rule {
        // Everybody who may log in gets the page; what it shows is checked with each of its requests.
        Rule::Page => caller.login().await,
        _ => match request.extract_parts::<RawPathParams>().await {
            Ok(parameters) => caller.admit(rule, rules::questions(rule, request.uri(), &parameters)).await,
            Err(rejection) => Err(Problem::invalid(rejection.body_text())),
        },
    };
    let path = request.uri().path();
    let headers = request.headers();
    let wants_page = rule == Rule::Page && !registry::is_addressed(path, headers);
    match response {
        Ok(member) => caller.member = member,
        Err(problem) if problem.status() == StatusCode::UNAUTHORIZED && wants_page => {
            return login::ask_to_log_in(&app, headers, &problem);
        }
        Err(problem) => return refused(problem, path, headers),
    }
    let may_wait = policy.is_some_and(|policy| matches!(policy.usage, Usage::Consume | Usage::Deliver));
    if may_wait && sign_on::token_in(&caller.authorization).is_some() {
        return Box::pin(within_session(caller, request, next)).await;
    }
    CALLER.scope(caller, next.run(request)).await
}

/// Serves a request that may wait for records, unless the caller's session ends first.
async fn within_session(caller: Caller, request: Request, next: Next) -> Response {
    let ended = async {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            // A cluster that does not respond refuses nobody.
            if let Err(problem) = caller.login().await
                && problem.status() == StatusCode::UNAUTHORIZED
            {
                return problem;
            }
        }
    };
    tokio::select! {
        biased;
        response = CALLER.scope(caller.clone(), next.run(request)) => response,
        problem = ended => problem.into_response(),
    }
}

/// Serves a request in a cluster without logins and access rules.
async fn unchecked(app: &App, request: Request, next: Next) -> Response {
    if let Err(problem) = check_origin_without_login(app, &request) {
        return refused(problem, request.uri().path(), request.headers());
    }
    UNCHECKED.scope((), next.run(request)).await
}

fn check_origin_without_login(app: &App, request: &Request) -> Result<(), Problem> {
    let Some(route) = request.extensions().get::<MatchedPath>() else { return Ok(()) };
    let purpose = || origin::Purpose::of(app.policies().find(request.method(), route.as_str()).usage);
    origin::check_without_login(request.method(), request.headers(), purpose)
}

fn not_logged_in(why: String) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, "not-logged-in", why)
        .hint("send the header Authorization: Basic … or Bearer …")
}

fn unknown_requirements() -> Problem {
    let detail = "the cluster has not told this gateway yet whether callers must authenticate";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-unreachable", detail)
        .hint("a node of the cluster must be running and reachable; try again in a moment")
        .retry_after(Duration::from_secs(1))
}

/// The caller's credentials: its header, or those for which its cookie stands.
fn authorization(app: &App, headers: &HeaderMap) -> Arc<str> {
    match headers.get(AUTHORIZATION).map(HeaderValue::to_str) {
        Some(Ok(header)) => header.into(),
        Some(Err(_)) => "unreadable".into(),
        None => login::credentials(app, headers).unwrap_or_default(),
    }
}

/// Asks programs for credentials. Browsers are not asked: they would open their own dialogue instead of the
/// dashboard's login, and keep the password after a logout.
fn refused(problem: Problem, path: &str, headers: &HeaderMap) -> Response {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    // PowerShell pretends to be a browser, but sends its credentials only when asked.
    let is_browser = agent.starts_with("Mozilla/") && !agent.contains("PowerShell/");
    let asks = problem.status() == StatusCode::UNAUTHORIZED && !is_browser;
    let mut response = registry::refusal(problem, path, headers);
    if asks {
        response.headers_mut().insert(
            WWW_AUTHENTICATE,
            HeaderValue::from_static("Basic realm=\"strandline\", charset=\"UTF-8\""),
        );
    }
    response
}

impl Caller {
    /// Verifies the login alone.
    async fn login(&self) -> Result<Arc<Member>, Problem> {
        self.check(Vec::new()).await
    }

    /// Checks the rule of a route.
    async fn admit(&self, rule: Rule, mut questions: Vec<AccessQuestion>) -> Result<Arc<Member>, Problem> {
        if self.nodes_decide && rule == Rule::Topics(AclOperation::Write) && questions.is_empty() {
            // The body names the topics. It is not worth reading if the caller may write to none.
            let operation = AclOperation::Write;
            let resource = AclResource::Topic;
            questions.push(AccessQuestion { operation, resource, name: ANY_TOPIC.to_owned() });
        }
        self.check(questions).await
    }

    /// Verifies the login and every permission.
    async fn check(&self, questions: Vec<AccessQuestion>) -> Result<Arc<Member>, Problem> {
        // `None` asks about the login alone.
        let all = match questions.is_empty() {
            true => vec![None],
            false => questions.into_iter().map(Some).collect(),
        };
        let now = Instant::now();
        // The cached verdicts about such a caller are from listeners that require no login.
        let lacks_login = self.requirements.login && self.authorization.is_empty();
        let mut member = None;
        let mut unknown = Vec::new();
        for question in all {
            let key = fingerprint([&*self.authorization, &self.host, &format!("{question:?}")]);
            // The cluster writes each change to its audit log.
            let must_ask = lacks_login || question.as_ref().is_some_and(is_change);
            let remembered = if must_ask { None } else { self.app.access.remembered(&key, now) };
            match remembered {
                Some(verdict) => member = Some(verdict.check(question.as_ref())?),
                None => unknown.push((key, question)),
            }
        }
        if let (Some(member), true) = (member, unknown.is_empty()) {
            return Ok(member);
        }
        let asked: Vec<AccessQuestion> =
            unknown.iter().filter_map(|(_, question)| question.clone()).collect();
        let answer = self.ask(&asked, false).await?;
        let member = Member::of(&answer);
        let mut allowed = answer.allowed.into_iter();
        let mut refused = None;
        for (key, question) in unknown {
            let allowed = question.is_none() || allowed.next().unwrap_or(false);
            let verdict = Verdict { member: member.clone(), allowed };
            if let Err(problem) = verdict.check(question.as_ref()) {
                refused.get_or_insert(problem);
            }
            self.app.access.remember(key, now, verdict);
        }
        refused.map_or(Ok(member), Err)
    }

    /// Whether the caller has this permission on the cluster. Nothing is audited.
    async fn sees_cluster(&self, operation: AclOperation) -> Result<bool, Problem> {
        let answer = self.ask(&[on_cluster(operation)], true).await?;
        Ok(answer.allowed == [true])
    }

    /// Asks the cluster. The answer says for each question whether the caller has this permission. `is_list`
    /// keeps the responses out of the audit log, because nothing is refused by leaving a name out of a list.
    async fn ask(&self, questions: &[AccessQuestion], is_list: bool) -> Result<AccessAnswer, Problem> {
        let mut allowed = Vec::with_capacity(questions.len());
        loop {
            let some = &questions[allowed.len()..];
            let some = &some[..some.len().min(MAX_QUESTIONS)];
            let end = allowed.len() + some.len();
            let mut response = self.ask_node(some, is_list).await?;
            if let Some(why) = response.refused {
                return Err(not_logged_in(why));
            }
            allowed.append(&mut response.allowed);
            // A question without a result is denied.
            allowed.resize(end, false);
            if end == questions.len() {
                response.allowed = allowed;
                return Ok(response);
            }
        }
    }

    /// Asks a node whose own requirements are those of the cluster.
    async fn ask_node(&self, questions: &[AccessQuestion], is_list: bool) -> Result<AccessAnswer, Problem> {
        let admin = self.app.own_client.admin();
        let check = admin
            .check_caller(&self.authorization, &self.host)
            .for_request(&self.request)
            .for_list(is_list)
            .demanding(self.requirements.login, self.requirements.acls);
        let response = check.ask(questions).await.map_err(|error| {
            if problem::refuses_gateway(&error) {
                self.app.access.report(error.message());
            }
            Problem::from(error)
        })?;
        if !response.undecided {
            return Ok(response);
        }
        let detail = "no node was found that demands the same of its clients as the cluster did a moment ago";
        Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-not-ready", detail)
            .hint("client.authentication and authorizer.enable must be the same on all nodes: `strandline cluster doctor`")
            .retry_after(Duration::from_secs(1)))
    }
}

impl Verdict {
    /// Returns the caller if it has the permission.
    fn check(&self, question: Option<&AccessQuestion>) -> Result<Arc<Member>, Problem> {
        match question {
            Some(question) if !self.allowed => Err(denied(&self.member, question)),
            _ => Ok(self.member.clone()),
        }
    }
}

impl Access {
    fn remembered(&self, key: &Fingerprint, now: Instant) -> Option<Verdict> {
        let verdicts = self.verdicts.lock();
        verdicts.get(key).filter(|(until, _)| now < *until).map(|(_, verdict)| verdict.clone())
    }

    fn remember(&self, key: Fingerprint, now: Instant, verdict: Verdict) {
        let mut verdicts = self.verdicts.lock();
        if verdicts.len() >= MAX_VERDICTS {
            verdicts.retain(|_, (until, _)| now < *until);
        }
        if verdicts.len() < MAX_VERDICTS {
            verdicts.insert(key, (now + VERDICT_TTL, verdict));
        }
    }
}

/// Whether a question is about a change other than by records.
fn is_change(question: &AccessQuestion) -> bool {
    use AclOperation::{Alter, AlterConfigs, Create, Delete};
    matches!(question.operation, Alter | AlterConfigs | Create | Delete)
}

fn on_cluster(operation: AclOperation) -> AccessQuestion {
    AccessQuestion { operation, resource: AclResource::Cluster, name: String::new() }
}

fn denied(member: &Member, question: &AccessQuestion) -> Problem {
    let AccessQuestion { operation, resource, name } = question;
    let what = match resource {
        AclResource::Cluster => "the cluster".to_owned(),
        AclResource::Topic if name == ANY_TOPIC => "any topic".to_owned(),
        resource => format!("{resource} {name}"),
    };
    let detail = format!("{} may not {operation} {what}", member.principal);
    member.explain(Problem::new(StatusCode::FORBIDDEN, "access-denied", detail))
}

/// Adds the caller's roles and unmatched groups to a node's refusal of a call for it.
pub(super) fn explained(refusal: Problem) -> Problem {
    CALLER.try_with(|caller| caller.member.clone()).unwrap_or_default().explain(refusal)
}

fn fingerprint<const N: usize>(parts: [&str; N]) -> Fingerprint {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

/// Lets `work` act for the present caller, including in its own task.
pub fn for_caller<T>(work: impl Future<Output = T>) -> impl Future<Output = T> {
    let caller = CALLER.try_with(Clone::clone).ok();
    let is_unchecked = UNCHECKED.try_with(|()| ()).is_ok();
    async move {
        match caller {
            Some(caller) => CALLER.scope(caller, work).await,
            None if is_unchecked => UNCHECKED.scope((), work).await,
            None => work.await,
        }
    }
}

/// The caller of this task's request; `None` where the cluster checks nobody.
///
/// # Errors
/// In a task that a handler has spawned without [`for_caller`]: a missing caller has no permissions.
fn current() -> Result<Option<Caller>, Problem> {
    match CALLER.try_with(Clone::clone) {
        Ok(caller) => Ok(Some(caller)),
        Err(_) if UNCHECKED.try_with(|()| ()).is_ok() => Ok(None),
        Err(_) => Err(Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "unexpected",
            "the caller of the request is unknown",
        )),
    }
}

/// See [`App::client()`].
pub(crate) fn client(app: &App) -> Client {
    client_of_caller(app, true)
}

/// A client of the caller that outlasts the request, and so perhaps the cluster's ACLs and the caller's
/// [`provider_groups`]. Each request that uses it must check its [`topics`].
pub(super) fn lasting_client(app: &App) -> Client {
    client_of_caller(app, false)
}

fn client_of_caller(app: &App, relies_on_nodes: bool) -> Client {
    match current() {
        Ok(Some(Caller { member, host, request, nodes_decide, .. })) => {
            let Member { principal, provider_groups, .. } = &*member;
            let must_decide = nodes_decide && relies_on_nodes;
            app.own_client.on_behalf_of_member(principal, provider_groups, &host, &request, must_decide)
        }
        Ok(None) => app.own_client.clone(),
        Err(_) => app.own_client.on_behalf_of_nobody(),
    }
}

/// The caller's principal; empty where callers are not checked.
pub(crate) fn principal() -> Arc<str> {
    CALLER.try_with(|caller| caller.member.principal.clone()).unwrap_or_default()
}

/// The caller's groups that a role names, as its calls carry them.
pub(super) fn provider_groups() -> Arc<[String]> {
    CALLER.try_with(|caller| caller.member.provider_groups.clone()).unwrap_or_default()
}

/// Whether the caller has a session of single sign-on.
pub(super) fn is_signed_on() -> bool {
    CALLER.try_with(|caller| sign_on::token_in(&caller.authorization).is_some()).unwrap_or_default()
}

/// Identifies a text together with the caller's credentials and address.
pub(crate) fn fingerprint_with_caller(text: &str) -> Fingerprint {
    let with_caller = |caller: &Caller| fingerprint([&caller.authorization, &caller.host, text]);
    CALLER.try_with(with_caller).unwrap_or_else(|_| fingerprint([text]))
}

/// The schema registry, with the permissions of the caller instead of the gateway's.
pub(crate) fn schemas(app: &App) -> Schemas {
    let mut schemas = app.own_client.schemas();
    let admin = app.own_client.admin();
    // The own node responds without the network, even while other nodes hang.
    if let (Some(_), [own]) = (&app.host.node, &*admin.bootstrap_addresses()) {
        schemas = schemas.preferring(own.clone());
    }
    let for_caller = |caller: &Caller| {
        let check = admin
            .check_caller(&caller.authorization, &caller.host)
            .for_request(&caller.request)
            .demanding(caller.requirements.login, caller.requirements.acls);
        schemas.clone().on_behalf_of(&check)
    };
    match current() {
        Ok(Some(caller)) => for_caller(&caller),
        Ok(None) => schemas,
        Err(_) => app.own_client.on_behalf_of_nobody().schemas(),
    }
}

/// Checks that the caller may do with this topic what the route does.
pub(crate) async fn topic(name: &str) -> Result<(), Problem> {
    topics([name]).await
}

/// Like [`topic`], for several topics.
pub(crate) async fn topics<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), Problem> {
    let Some(caller) = current()? else { return Ok(()) };
    let Some(operation) = caller.on_topics else { return Ok(()) };
    let names: BTreeSet<&str> = names.into_iter().collect();
    let ask = |name: &str| AccessQuestion { operation, resource: AclResource::Topic, name: name.to_owned() };
    match names.is_empty() {
        true => Ok(()),
        false => caller.check(names.into_iter().map(ask).collect()).await.map(|_| ()),
    }
}

/// Checks that the caller may change users and access rules. The audit log gets a line for each of the `changes`.
pub(super) async fn alter_cluster(changes: impl IntoIterator<Item = String>) -> Result<(), Problem> {
    let Some(caller) = current()? else { return Ok(()) };
    let ask = |name| AccessQuestion { name, ..on_cluster(AclOperation::Alter) };
    let questions = changes.into_iter().map(ask).collect();
    caller.check(questions).await.map(drop)
}

/// Like [`alter_cluster`], for a change that needs AlterConfigs.
pub(super) async fn alter_cluster_configs(change: String) -> Result<(), Problem> {
    let Some(caller) = current()? else { return Ok(()) };
    let question = AccessQuestion { name: change, ..on_cluster(AclOperation::AlterConfigs) };
    caller.check(vec![question]).await.map(drop)
}

/// Keeps the questions about permissions that the caller has. Nothing is audited.
pub(super) async fn allowed(questions: Vec<AccessQuestion>) -> Result<Vec<AccessQuestion>, Problem> {
    let (allowed, _) = allowed_with_answer(questions).await?;
    Ok(allowed)
}

/// Like [`allowed`], with the cluster's answer, which describes the caller. There is none where callers are not checked.
pub(super) async fn allowed_with_answer(
    mut questions: Vec<AccessQuestion>,
) -> Result<(Vec<AccessQuestion>, Option<AccessAnswer>), Problem> {
    let Some(caller) = current()? else { return Ok((questions, None)) };
    let answer = caller.ask(&questions, true).await?;
    let mut allowed = answer.allowed.iter();
    questions.retain(|_| allowed.next() == Some(&true));
    Ok((questions, Some(answer)))
}

/// The checks that limit a preview to what the caller of the current request may see.
pub(super) const PREVIEW_CHECKS: CallerChecks = CallerChecks { is_allowed, visible: visible_names };

fn is_allowed(question: AccessQuestion) -> BoxFuture<'static, bool> {
    Box::pin(async move { allowed(vec![question]).await.is_ok_and(|allowed| !allowed.is_empty()) })
}

fn visible_names(
    resource: AclResource,
    names: BTreeSet<String>,
) -> BoxFuture<'static, Option<BTreeSet<String>>> {
    let names: Vec<String> = names.into_iter().collect();
    Box::pin(async move { visible(resource, names, String::clone).await.ok().map(BTreeSet::from_iter) })
}

/// The cluster's requirements when the request began.
pub(super) fn requirements() -> AuthRequirements {
    CALLER.try_with(|caller| caller.requirements).unwrap_or_default()
}

#[cfg(test)]
mod tests;
