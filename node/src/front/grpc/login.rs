//! Logins and permissions of gRPC clients. Each call passes here before it reaches its service: the client's
//! identity is established and, where the method needs a permission on the cluster, the permission is checked before
//! the request is read.

use super::rules::{self, Requirement};
use super::{body, fetch_body, forwarded, produce};
use crate::access::{Credentials, Identity, LoginError, Permissions, Resource, Secret};
use crate::context::Context;
use crate::front::receiving::Budget;
use crate::net::Remote;
use crate::net::peers::names_other_node;
use crate::service::{Caller, Service};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task;
use std::time::Duration;
use strandline_wire::{CALLER_HEADER, CLUSTER_HEADER, NODE_HEADER};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, Request, Response, header};

/// Longest time between two looks at the wall clock while a login lasts.
const EXPIRY_CHECK: Duration = Duration::from_secs(30);

/// Adds [`WithLogin`] to a server.
#[derive(Clone)]
pub struct LoginLayer {
    service: Arc<Service>,
    /// Memory for requests that are being received.
    receiving: Budget,
}

impl LoginLayer {
    pub fn new(service: Arc<Service>) -> Self {
        let receiving = Budget::of_node(service.context());
        LoginLayer { service, receiving }
    }

    /// Returns the layer for another listener, which shares the memory of this one.
    pub fn for_service(&self, service: Arc<Service>) -> Self {
        LoginLayer { service, ..self.clone() }
    }
}

impl<S> tower::Layer<S> for LoginLayer {
    type Service = WithLogin<S>;

    fn layer(&self, inner: S) -> WithLogin<S> {
        WithLogin { inner, layer: self.clone() }
    }
}

/// The gRPC services behind the identity check.
#[derive(Clone)]
pub struct WithLogin<S> {
    inner: S,
    layer: LoginLayer,
}

impl<S> tower::Service<Request<Body>> for WithLogin<S>
where
    S: tower::Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> task::Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.layer.service.clone();
        let receiving = self.layer.receiving.clone();
        let (mut head, body) = request.into_parts();
        // The clone takes the place of the service that `poll_ready` has made ready.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        // The client names this cluster in its further calls.
        let cluster = if head.headers.contains_key(CLUSTER_HEADER) {
            None
        } else {
            service.context().image().cluster_id
        };
        // The call is still served: the client's list of nodes may be outdated, and any node can renew it.
        let own = service.context().id;
        let is_misdirected = names_other_node(&head.headers, own);
        Box::pin(async move {
            match admit(service, &head).await {
                Ok(login) => {
                    let client = login.caller.name();
                    head.extensions.insert(login);
                    let request = body::limit(Request::from_parts(head, body), &receiving, client);
                    let handling = std::pin::pin!(inner.call(produce::keep_body(request)));
                    let mut response = strandline_limits::offload::on_demand(handling).await?;
                    if let Some(id) = cluster {
                        response
                            .headers_mut()
                            .insert(CLUSTER_HEADER, id.to_string().parse().expect("an id is ASCII"));
                    }
                    if is_misdirected {
                        response.headers_mut().insert(NODE_HEADER, own.0.into());
                    }
                    Ok(fetch_body::put_in_place(response))
                }
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

async fn admit(service: Arc<Service>, request: &Parts) -> Result<Login, Status> {
    let context = service.context();
    let path = request.uri.path();
    let (method, needs) =
        rules::find(path).ok_or_else(|| Status::unimplemented(format!("there is no method {path}")))?;
    context.meters.grpc.called(method);
    check_cluster(context, &request.headers)?;
    let remote = request.extensions.get::<Remote>();
    // A client that logs in or out may still send the token of an ended session. A gateway must prove that it may name
    // a caller.
    let is_open = needs == Requirement::Open && !request.headers.contains_key(CALLER_HEADER);
    let proof = match request.headers.get(header::AUTHORIZATION).filter(|_| !is_open) {
        Some(header) => Some(header.to_str().ok().and_then(credentials).ok_or_else(|| {
            Status::unauthenticated("the authorization header is neither `Basic …` nor `Bearer …`")
        })?),
        None => None,
    };
    let image = context.image();
    let identity = match &proof {
        Some(proof) => {
            let host = remote.map(host_of).unwrap_or_default();
            context.access.log_in(proof.clone(), host).await.map_err(refused)?
        }
        None => without_credentials(context, remote),
    };
    let version = context.access.changes_for(&identity, &image);
    if identity.is_anonymous() && service.listener.login_required && !is_open {
        let subject = remote.and_then(|remote| remote.certificate_subject.as_deref());
        return Err(Status::unauthenticated(match subject {
            Some(subject) => format!(
                "clients of this cluster must authenticate, and no rule of ssl.principal.mapping.rules matches this one's \
                 certificate {subject}"
            ),
            None => "clients of this cluster must authenticate, and this one has sent neither a user and password, nor a token, \
                     nor a certificate"
                .to_owned(),
        }));
    }
    let is_checked = proof.is_some() || !service.is_open();
    let permissions = Permissions::new(identity);
    let client_id = client_id(&request.headers).into();
    let mut caller = Caller { service, permissions, client_id, request: method, documented: None };
    if let Some(user) = forwarded::user(&caller, &request.headers)? {
        caller.permissions = Permissions::new(user);
    }
    let caller = Arc::new(caller);
    if let Requirement::Cluster(operation) = needs {
        caller.may(operation, Resource::Cluster).map_err(forwarded::denied)?;
    }
    Ok(Login { caller, is_checked, proof, version })
}

/// Refuses a call for another cluster. An address that one cluster advertises may lead to another, behind a tunnel or a
/// port mapping.
fn check_cluster(context: &Context, headers: &HeaderMap) -> Result<(), Status> {
    let (Some(expected), Some(own)) = (headers.get(CLUSTER_HEADER), context.image().cluster_id) else {
        return Ok(());
    };
    let own = own.to_string();
    if expected == &own {
        return Ok(());
    }
    let mut status = Status::failed_precondition(format!(
        "it is a node of cluster {own}, but this client belongs to cluster {}; check advertise.grpc (or \
         advertised.listeners) of that cluster's nodes, and the bootstrap addresses",
        expected.as_bytes().escape_ascii()
    ));
    status.metadata_mut().insert(CLUSTER_HEADER, own.parse().expect("an id is ASCII"));
    Err(status)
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

/// The login of one call.
#[derive(Clone)]
pub struct Login {
    pub caller: Arc<Caller>,
    /// False if everybody may do everything and the client has sent no credentials.
    pub is_checked: bool,
    /// Kept for streams, which outlive changes of the user.
    proof: Option<Credentials>,
    /// [`crate::access::Access::changes_for`] when the client logged in.
    version: u64,
}

/// Returns the caller and the message of a request.
pub fn split<T>(mut request: tonic::Request<T>) -> (Arc<Caller>, T) {
    (Login::take(&mut request).caller, request.into_inner())
}

impl Login {
    pub fn take<T>(request: &mut tonic::Request<T>) -> Self {
        request.extensions_mut().remove().expect("`LoginLayer` attaches a login to every call")
    }

    /// `None` if the client's permissions are not checked.
    pub fn identity(&self) -> Option<&Identity> {
        self.is_checked.then(|| self.caller.identity())
    }

    /// Completes when the login has expired, or its session has ended.
    pub fn expired(&self) -> impl Future<Output = ()> + use<> {
        let caller = self.caller.clone();
        async move {
            if let Some(id) = caller.identity().sender().session {
                // Boxed, so that other streams need no memory for this wait.
                return Box::pin(caller.context().access.session_ended(id)).await;
            }
            // The token of a node is short-lived, but the node itself stays a member.
            let Identity { expires_at_ms: Some(at), is_node: false, .. } = *caller.identity().sender() else {
                return std::future::pending().await;
            };
            while let Ok(left @ 1..) = u64::try_from(at.saturating_sub(caller.context().env.wall_clock_ms()))
            {
                tokio::time::sleep(Duration::from_millis(left).min(EXPIRY_CHECK)).await;
            }
        }
    }

    /// Logs in again if users, passwords, sessions or rules have changed, and returns whether they have. A stream calls this
    /// before each request, so that it ends when its user is removed.
    pub async fn renew(&mut self) -> Result<bool, Status> {
        let Some(who) = self.identity() else { return Ok(false) };
        let context = self.caller.context();
        let version = context.access.changes_for(who.sender(), &context.image());
        if version == self.version {
            return Ok(false);
        }
        if let Some(proof) = self.proof.clone().filter(|_| !who.sender().is_node) {
            let sender = context.access.log_in(proof, &who.sender().host).await.map_err(refused)?;
            let identity = who.with_sender(sender);
            Arc::make_mut(&mut self.caller).permissions = Permissions::new(identity);
        }
        self.version = version;
        Ok(true)
    }
}

/// The status with which a stream ends when its login has expired. A client may open the stream again at
/// once, with a new token.
pub fn login_ended() -> Status {
    Status::unavailable("the token of this stream has expired; open the stream again with a new token")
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
            host_of(&Remote {
                disconnect: Default::default(),
                address: address.into(),
                certificate_subject: None,
            })
            .to_owned()
        };
        assert_eq!((host("10.0.0.1:5"), host("[::1]:5")), ("10.0.0.1".into(), "::1".into()));
    }
}
