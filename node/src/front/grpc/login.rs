//! Logins and rights of gRPC clients. Each call passes here before it reaches its service: the client's
//! identity is established and, where the method needs a right on the cluster, the right is checked before
//! the request is read.

use super::{body, produce, rules};
use crate::access::quota::{self, Traffic};
use crate::access::{Asked, Credentials, Identity, LoginError, Resource, Secret};
use crate::context::Context;
use crate::error::ServeError;
use crate::front::receiving::Budget;
use crate::net::Remote;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, Either};
use rules::Needs;
use std::sync::Arc;
use std::task;
use std::time::Duration;
use strandline_metadata::{AclOperation, Command};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, Request, Response, header};
use tonic::{Extensions, Status};

/// Longest time between two looks at the wall clock while a login lasts.
const EXPIRY_CHECK: Duration = Duration::from_secs(30);

/// Adds [`Front`] to a server.
#[derive(Clone)]
pub struct FrontLayer {
    context: Arc<Context>,
    /// Memory for requests that are being received.
    receiving: Budget,
}

impl FrontLayer {
    pub fn new(context: Arc<Context>) -> Self {
        let receiving = Budget::new(context.config.queued_max_request_bytes as usize);
        FrontLayer { context, receiving }
    }
}

impl<S> tower::Layer<S> for FrontLayer {
    type Service = Front<S>;

    fn layer(&self, inner: S) -> Front<S> {
        Front { inner, layer: self.clone() }
    }
}

/// The services behind the identity check.
#[derive(Clone)]
pub struct Front<S> {
    inner: S,
    layer: FrontLayer,
}

impl<S> Service<Request<Body>> for Front<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> task::Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.layer.context.meters.grpc.called(request.uri().path());
        let mut request = produce::keep_body(body::limit(request, &self.layer.receiving));
        if is_open(&self.layer.context) && !request.headers().contains_key(header::AUTHORIZATION) {
            if let Some(needs) = rules::needs(request.uri().path()).filter(|needs| needs.transfers_records())
            {
                let caller = Caller::unchecked(&self.layer.context, needs, &request);
                request.extensions_mut().insert(caller);
            }
            return Either::Left(self.inner.call(request));
        }
        // The clone takes the place of the service that `poll_ready` has made ready.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let context = self.layer.context.clone();
        let (mut head, body) = request.into_parts();
        Either::Right(Box::pin(async move {
            match admit(&context, &head).await {
                Ok(caller) => {
                    head.extensions.insert(caller);
                    inner.call(Request::from_parts(head, body)).await
                }
                Err(status) => Ok(status.into_http()),
            }
        }))
    }
}

/// Whether everybody may do everything, so that clients need no identity.
fn is_open(context: &Context) -> bool {
    !context.access.login_required() && !context.access.rules_apply()
}

async fn admit(context: &Arc<Context>, request: &Parts) -> Result<Caller, Status> {
    let path = request.uri.path();
    let (method, needs) =
        rules::find(path).ok_or_else(|| Status::unimplemented(format!("there is no method {path}")))?;
    let remote = request.extensions.get::<Remote>();
    let proof = match request.headers.get(header::AUTHORIZATION) {
        Some(header) => Some(header.to_str().ok().and_then(credentials).ok_or_else(|| {
            Status::unauthenticated("the authorization header is neither `Basic …` nor `Bearer …`")
        })?),
        None => None,
    };
    let version = context.access.changes(&context.image());
    let identity = match &proof {
        Some(proof) => {
            let host = remote.map(host_of).unwrap_or_default();
            context.access.log_in(proof.clone(), host).await.map_err(refused)?
        }
        None => without_credentials(context, remote),
    };
    if identity.is_anonymous() && context.access.login_required() {
        let subject = remote.and_then(|remote| remote.certificate_subject.as_deref());
        return Err(Status::unauthenticated(match subject {
            Some(subject) => format!(
                "clients of this cluster must log in, and no rule of ssl.principal.mapping.rules matches this one's \
                 certificate {subject}"
            ),
            None => "clients of this cluster must log in, and this one has sent neither a user and password, nor a token, \
                     nor a certificate"
                .to_owned(),
        }));
    }
    let client_id = client_id(&request.headers).into();
    let login = Login {
        context: context.clone(),
        method,
        needs,
        identity,
        is_checked: true,
        client_id,
        proof,
        version,
    };
    let caller = Caller(Some(Arc::new(login)));
    if let Some(operation) = needs.cluster() {
        caller
            .may(operation, Resource::Cluster)
            .map_err(|error| Status::permission_denied(error.to_string()))?;
    }
    Ok(caller)
}

/// The identity of a client that has sent neither a password nor a token.
fn without_credentials(context: &Context, remote: Option<&Remote>) -> Identity {
    let host = remote.map(host_of).unwrap_or_default();
    match remote.and_then(|remote| remote.certificate_subject.as_deref()) {
        Some(subject) => context.access.certificate_identity(subject, host),
        None => Identity::anonymous(host),
    }
}

fn refused(error: LoginError) -> Status {
    match error.may_retry() {
        true => Status::unavailable(error.to_string()),
        false => Status::unauthenticated(error.to_string()),
    }
}

/// Reads the value of an `authorization` header.
pub fn credentials(header: &str) -> Option<Credentials> {
    let (scheme, value) = header.trim().split_once(' ')?;
    let value = value.trim();
    if scheme.eq_ignore_ascii_case("bearer") && !value.is_empty() {
        return Some(Credentials::Token(Secret::new(value)));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(value).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some(Credentials::Password { user: user.to_owned(), password: Secret::new(password) })
}

/// The client id of the SDK, whose user agent is `strandline/VERSION CLIENT-ID …`. Empty for other clients.
fn client_id(headers: &HeaderMap) -> &str {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    let sdk = agent.filter(|agent| agent.starts_with("strandline/"));
    sdk.and_then(|agent| agent.split(' ').nth(1)).unwrap_or_default()
}

/// The address without port and brackets.
fn host_of(remote: &Remote) -> &str {
    let address = &*remote.address;
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The client that makes a call, and its rights. Without a login nor rules, everything is allowed.
#[derive(Clone, Default)]
pub struct Caller(Option<Arc<Login>>);

struct Login {
    context: Arc<Context>,
    /// Name of the method.
    method: &'static str,
    needs: Needs,
    identity: Identity,
    /// Whether the client's rights are checked. Otherwise its identity matters only for quotas.
    is_checked: bool,
    /// Name that the client gives itself, for its quota.
    client_id: Arc<str>,
    /// Kept for streams, which outlive changes of the user.
    proof: Option<Credentials>,
    /// [`crate::access::Access::changes`] when the client logged in.
    version: u64,
}

impl Caller {
    /// Returns the caller that [`Front`] has attached to a request.
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get::<Caller>().cloned().unwrap_or_default()
    }

    /// A client of a cluster in which everybody may do everything.
    fn unchecked(context: &Arc<Context>, needs: Needs, request: &Request<Body>) -> Self {
        Caller(Some(Arc::new(Login {
            context: context.clone(),
            method: "",
            needs,
            identity: without_credentials(context, request.extensions().get()),
            is_checked: false,
            client_id: client_id(request.headers()).into(),
            proof: None,
            version: 0,
        })))
    }

    /// The login, if the client's rights are checked.
    fn checked(&self) -> Option<&Login> {
        self.0.as_deref().filter(|login| login.is_checked)
    }

    /// `None` if everybody may do everything.
    pub fn identity(&self) -> Option<&Identity> {
        self.checked().map(|login| &login.identity)
    }

    /// Whether topics and groups must be checked one by one.
    pub fn is_limited(&self) -> bool {
        self.checked().is_some()
    }

    /// Checks the right that the method needs on a topic.
    pub fn topic(&self, name: &str) -> Result<(), ServeError> {
        self.resource(Resource::Topic(name), Needs::topic)
    }

    /// Checks the right to be an idempotent producer: on the cluster, or to write to any topic.
    pub fn produce(&self) -> Result<(), ServeError> {
        let Some(login) = self.checked() else { return Ok(()) };
        if login.context.access.allows_any_topic(&login.identity, AclOperation::Write) {
            return Ok(());
        }
        self.may(AclOperation::IdempotentWrite, Resource::Cluster)
    }

    /// Checks the right that the method needs on a group.
    pub fn group(&self, name: &str) -> Result<(), ServeError> {
        self.resource(Resource::Group(name), Needs::group)
    }

    fn resource(
        &self,
        resource: Resource<'_>,
        operation: fn(Needs) -> Option<AclOperation>,
    ) -> Result<(), ServeError> {
        let Some(login) = self.checked() else { return Ok(()) };
        if let Some(instead) = login.needs.instead().filter(|instead| self.sees(*instead, Resource::Cluster))
        {
            let change = match resource {
                Resource::Topic(name) => format!("topic {name}"),
                _ => String::new(),
            };
            return self.may_for(instead, Resource::Cluster, &change);
        }
        // A method that checks a kind of resource without a right in the table is refused.
        self.may(operation(login.needs).unwrap_or(AclOperation::All), resource)
    }

    /// Whether a list may contain this topic. Nothing is audited.
    pub fn sees_topic(&self, name: &str) -> bool {
        self.sees(AclOperation::Describe, Resource::Topic(name))
    }

    /// Whether a list may contain this group. Nothing is audited.
    pub fn sees_group(&self, name: &str) -> bool {
        self.sees(AclOperation::Describe, Resource::Group(name))
    }

    pub fn sees(&self, operation: AclOperation, resource: Resource<'_>) -> bool {
        self.checked().is_none_or(|login| login.context.access.sees(&login.identity, operation, resource))
    }

    /// Checks a right, and writes the audit line.
    pub fn may(&self, operation: AclOperation, resource: Resource<'_>) -> Result<(), ServeError> {
        self.may_for(operation, resource, "")
    }

    /// Like [`Caller::may`], for a right on the cluster that allows to change a thing in it.
    pub fn may_for(
        &self,
        operation: AclOperation,
        resource: Resource<'_>,
        change: &str,
    ) -> Result<(), ServeError> {
        let Some(login) = self.checked() else { return Ok(()) };
        let who = &login.identity;
        let asked = Asked { request: login.method, change };
        match login.context.access.allows(who, asked, operation, resource) {
            true => Ok(()),
            false => Err(ServeError::Denied {
                principal: who.principal.clone(),
                operation,
                resource: resource.kind(),
                name: resource.name().into(),
            }),
        }
    }

    /// Writes audit lines about the users and rules that the caller's command has changed.
    pub fn audit_changes(&self, command: &Command) {
        if let Some(login) = self.checked() {
            login.context.access.audit_changes(&login.identity, login.method, command);
        }
    }

    /// The client and its node, if quotas hold for it. The gateway in a node reports the traffic of each of its
    /// callers. Where nobody logs in, it is one more client without a login.
    fn limited(&self) -> Option<(&Context, quota::Client<'_>)> {
        let login = self.0.as_deref().filter(|login| !login.identity.is_node || is_open(&login.context))?;
        if login.context.image().quotas.is_empty() {
            return None;
        }
        let user = if login.identity.is_node { "ANONYMOUS" } else { login.identity.user_name() };
        Some((&login.context, quota::Client { user, id: &login.client_id }))
    }

    /// Waits until the client has paid for its earlier requests, at most for `limit`. Returns the time
    /// waited.
    pub async fn paid(&self, traffic: Traffic, limit: Duration) -> Duration {
        let Some((context, client)) = self.limited() else { return Duration::ZERO };
        wait_for_quota(context, traffic, client, limit).await
    }

    /// Counts record bytes for the client's quota. Returns the time for which its next request will wait.
    pub fn count(&self, traffic: Traffic, bytes: usize) -> Duration {
        let Some((context, client)) = self.limited() else { return Duration::ZERO };
        context.quotas.count(&context.image(), traffic, client, bytes, context.now_ms())
    }

    /// Bytes that the client may receive at once: those of one second, so that a response is paid soon.
    pub fn max_consumed(&self) -> Option<u64> {
        let (context, client) = self.limited()?;
        quota::rate(&context.image(), Traffic::Consumed, client)
    }

    /// Completes when the login has expired.
    pub async fn expired(&self) {
        // The token of a node is short-lived, but the node itself stays a member.
        let login = self.0.as_deref().filter(|login| !login.identity.is_node);
        let Some((login, at)) = login.and_then(|login| Some((login, login.identity.expires_at_ms?))) else {
            return std::future::pending().await;
        };
        loop {
            let left = at.saturating_sub(login.context.env.wall_clock_ms());
            match u64::try_from(left) {
                Ok(left @ 1..) => tokio::time::sleep(Duration::from_millis(left).min(EXPIRY_CHECK)).await,
                _ => return,
            }
        }
    }

    /// Logs in again if users, passwords or rules have changed, and returns whether they have. A stream calls this
    /// before each request, so that it ends when its user is removed.
    pub async fn renew(&mut self) -> Result<bool, Status> {
        let Some(login) = self.0.as_mut().filter(|login| login.is_checked) else { return Ok(false) };
        let version = login.context.access.changes(&login.context.image());
        if version == login.version {
            return Ok(false);
        }
        let identity = match &login.proof {
            Some(proof) if !login.identity.is_node => {
                let host = login.identity.host.clone();
                login.context.access.log_in(proof.clone(), &host).await.map_err(refused)?
            }
            _ => login.identity.clone(),
        };
        *login = Arc::new(Login {
            context: login.context.clone(),
            method: login.method,
            needs: login.needs,
            identity,
            is_checked: true,
            client_id: login.client_id.clone(),
            proof: login.proof.clone(),
            version,
        });
        Ok(true)
    }
}

/// The status with which a stream ends when its login has expired. A client may open the stream again at
/// once, with a new token.
pub fn login_ended() -> Status {
    Status::unavailable("the login of this stream has expired; open the stream again with a new token")
}

/// Waits until a client has paid for its earlier requests, at most for `limit`. Returns the time
/// waited.
pub async fn wait_for_quota(
    context: &Context,
    traffic: Traffic,
    client: quota::Client<'_>,
    limit: Duration,
) -> Duration {
    let began = tokio::time::Instant::now();
    let mut waited = Duration::ZERO;
    // Requests that wait at the same time continue one after the other, each adding to the debt.
    loop {
        let debt = context.quotas.debt(&context.image(), traffic, client, context.now_ms());
        let wait = debt.min(limit.saturating_sub(waited));
        if wait.is_zero() {
            break;
        }
        tokio::time::sleep(wait).await;
        waited = began.elapsed();
    }
    let meters = &context.meters.grpc;
    match traffic {
        Traffic::Produced => meters.produce.throttle(waited),
        Traffic::Consumed => meters.fetch.throttle(waited),
    }
    waited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_come_from_basic_and_bearer_headers() {
        let Some(Credentials::Password { user, password }) = credentials("basic YWxpY2U6YTpi") else {
            panic!("a password");
        };
        assert_eq!((&*user, password.expose()), ("alice", "a:b"));
        assert!(
            matches!(credentials("Bearer x.y"), Some(Credentials::Token(token)) if token.expose() == "x.y")
        );
        for wrong in ["", "Basic", "Basic %", "Basic YQ==", "Bearer ", "Digest x"] {
            assert!(credentials(wrong).is_none(), "{wrong:?}");
        }
    }

    #[test]
    fn hosts_have_neither_port_nor_brackets() {
        let host = |address: &str| {
            host_of(&Remote { address: address.into(), certificate_subject: None }).to_owned()
        };
        assert_eq!((host("10.0.0.1:5"), host("[::1]:5")), ("10.0.0.1".into(), "::1".into()));
    }
}
