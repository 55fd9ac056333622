//! Credentials, and the channel that sends them with each call.

use crate::error::login::{NotSent, RENEWED};
use crate::error::{Error, ErrorKind, Result};
use crate::files;
use crate::inner::Task;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::Mutex;
use std::fmt;
use std::future::Future;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_wire::{CALLER_HEADER, CLUSTER_HEADER, NODE_HEADER};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, header};
use tonic::codegen::{Service, StdError};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// A token is replaced when this share of its lifetime has passed, so that it never expires on its way.
const RENEW_AFTER: f64 = 0.8;
/// A token without a stated lifetime is asked for again after this time.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(60);
/// Longest lifetime that is taken at its word. `Instant` cannot hold much later times.
const MAX_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Time for which calls wait for the next token while the current one is still valid.
const RENEWAL_WAIT: Duration = Duration::from_millis(500);
/// Time for which a call waits if there is no valid token. It is below the time-outs of calls, so that the
/// error names the provider and not the broker. The next call waits for the same token.
const TOKEN_WAIT: Duration = Duration::from_millis(1500);
/// Time after which a provider that has not responded is called again.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts to renew a token that is still valid.
const RENEW_AGAIN: Duration = Duration::from_secs(1);

/// The name and proof with which a program logs in to a cluster: a user with a password, or a token.
/// Neither is ever shown by `Debug`, logged, or part of an error.
///
/// ```
/// use strandline_client::{Client, Credentials, Tls};
/// let client = Client::builder()
///     .bootstrap("node-1:7070")
///     .tls(Tls::new().ca_file("ca.pem"))
///     .credentials(Credentials::password("billing", "from a secret store"));
/// assert!(!format!("{client:?}").contains("secret store"));
/// ```
///
/// A client certificate is part of [`Tls`](crate::Tls) and needs no credentials.
#[derive(Clone)]
pub struct Credentials(Source);

#[derive(Clone)]
enum Source {
    Password { user: String, password: String },
    Token(String),
    TokenFile(PathBuf),
    Provider(Arc<Provider>),
}

type Provider = dyn Fn() -> BoxFuture<'static, Result<Token, StdError>> + Send + Sync;

/// A token (JWT) from a [provider](Credentials::token_provider).
#[derive(Clone)]
pub struct Token {
    /// `None` for calls without a login.
    text: Option<String>,
    lifetime: Option<Duration>,
}

impl Token {
    /// Creates a token that is valid for an unknown time. The provider is asked again once a minute.
    pub fn new(text: impl Into<String>) -> Self {
        Token { text: Some(text.into()), lifetime: None }
    }

    /// Sends calls without a login, until the provider returns another token. For clusters that do not demand
    /// logins yet.
    pub fn none() -> Self {
        Token { text: None, lifetime: None }
    }

    /// Sets how long the token is valid from now on. The provider is asked for the next one before that.
    #[must_use]
    pub fn valid_for(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("lifetime", &self.lifetime).finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::Password { user, .. } => write!(f, "Credentials(password of {user:?})"),
            Source::Token(_) => f.write_str("Credentials(token)"),
            Source::TokenFile(path) => write!(f, "Credentials(token in {})", path.display()),
            Source::Provider(_) => f.write_str("Credentials(token provider)"),
        }
    }
}

impl Credentials {
    /// Logs in as a user of the cluster with a password.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Credentials(Source::Password { user: user.into(), password: password.into() })
    }

    /// Logs in with a token (JWT). Once it has expired, every call fails; use
    /// [`token_provider`](Self::token_provider) for programs that run longer.
    pub fn token(token: impl Into<String>) -> Self {
        Credentials(Source::Token(token.into()))
    }

    /// Logs in with the token in a file, which is read again once a minute. Another program keeps it valid, as
    /// Kubernetes does for the tokens of service accounts.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Credentials(Source::TokenFile(path.into()))
    }

    /// Logs in with tokens from a function. It is called before the first call to the cluster, again before a
    /// token expires, and after the cluster has refused one. It may take its time: calls continue with the
    /// old token while that is valid. After a minute without a response it is called again.
    ///
    /// If a token expires while a producer is running, the producer sends its records in flight again with the next
    /// token, and the cluster stores each of them once.
    ///
    /// ```
    /// use std::time::Duration;
    /// use strandline_client::{Credentials, Token};
    /// # async fn fetch_from_identity_provider() -> std::io::Result<String> { Ok(String::new()) }
    /// let credentials = Credentials::token_provider(|| async {
    ///     let token = fetch_from_identity_provider().await?;
    ///     Ok(Token::new(token).valid_for(Duration::from_secs(300)))
    /// });
    /// ```
    pub fn token_provider<F, R>(provider: F) -> Self
    where
        F: Fn() -> R + Send + Sync + 'static,
        R: Future<Output = Result<Token, StdError>> + Send + 'static,
    {
        Credentials(Source::Provider(Arc::new(move || Box::pin(provider()))))
    }

    /// Reads the value of an HTTP `authorization` header, `Basic …` or `Bearer …`, so that a gateway can pass
    /// its caller's credentials on.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if it is neither.
    pub fn from_authorization(header: &str) -> Result<Self> {
        let (scheme, value) = header.trim().split_once(' ').unwrap_or((header, ""));
        let value = value.trim();
        let invalid = || Error::invalid("the authorization header is neither `Basic …` nor `Bearer …`");
        if scheme.eq_ignore_ascii_case("bearer") && !value.is_empty() {
            return Ok(Credentials::token(value));
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return Err(invalid());
        }
        let decoded = STANDARD.decode(value).ok().and_then(|bytes| String::from_utf8(bytes).ok());
        let (user, password) =
            decoded.as_deref().and_then(|text| text.split_once(':')).ok_or_else(invalid)?;
        Ok(Credentials::password(user, password))
    }

    /// Returns the user name, if there is a password.
    pub fn user(&self) -> Option<&str> {
        match &self.0 {
            Source::Password { user, .. } => Some(user),
            _ => None,
        }
    }

    /// Returns the password or the token, for other protocols than gRPC. Not part of the stable interface.
    #[doc(hidden)]
    pub fn secret(&self) -> Result<String> {
        match &self.0 {
            Source::Password { password, .. } => Ok(password.clone()),
            Source::Token(token) => Ok(token.trim().to_owned()),
            Source::TokenFile(path) => match files::read_text(path) {
                Ok(token) => Ok(token.trim().to_owned()),
                Err(error) => Err(Error::invalid(format!("cannot read {}: {error}", path.display()))),
            },
            Source::Provider(_) => Err(Error::invalid("a token provider works only with gRPC")),
        }
    }

    /// Returns the `authorization` header of credentials that do not change.
    fn fixed_header(&self) -> Result<Option<HeaderValue>> {
        match &self.0 {
            Source::Password { user, .. } if user.is_empty() => {
                Err(Error::invalid("the user name of the credentials is empty"))
            }
            Source::Password { user, .. } if user.contains(':') => {
                Err(Error::invalid(format!("the user name {user:?} contains a colon, which is not allowed")))
            }
            Source::Password { user, password } => {
                secret_header("Basic", &STANDARD.encode(format!("{user}:{password}"))).map(Some)
            }
            Source::Token(token) => secret_header("Bearer", token).map(Some),
            Source::TokenFile(_) | Source::Provider(_) => Ok(None),
        }
    }

    /// Fetches a token from the file or the provider.
    async fn fetch(self) -> Result<CurrentToken, StdError> {
        let token = match &self.0 {
            Source::TokenFile(path) => Token::new(files::read_text(path)?),
            Source::Provider(provider) => {
                let response = tokio::time::timeout(PROVIDER_TIMEOUT, provider()).await;
                response
                    .map_err(|_| format!("its provider did not respond within {PROVIDER_TIMEOUT:?}"))??
            }
            Source::Password { .. } | Source::Token(_) => unreachable!("these have a fixed header"),
        };
        let header = token.text.map(|text| secret_header("Bearer", &text)).transpose()?;
        let header = header.unwrap_or_else(|| HeaderValue::from_static(""));
        let now = Instant::now();
        let lifetime = token.lifetime.map(|lifetime| lifetime.min(MAX_LIFETIME));
        Ok(CurrentToken {
            header,
            renew_at: now + lifetime.unwrap_or(DEFAULT_LIFETIME).mul_f64(RENEW_AFTER),
            expires_at: lifetime.map(|lifetime| now + lifetime),
        })
    }
}

fn secret_header(scheme: &str, value: &str) -> Result<HeaderValue> {
    let header = HeaderValue::from_bytes(format!("{scheme} {}", value.trim()).as_bytes());
    let mut header = header.map_err(|_| Error::invalid("the token contains characters that no token has"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// The header for the calls of a client, renewed in time.
pub(crate) struct Login {
    credentials: Credentials,
    /// `None` for credentials that change.
    fixed: Option<HeaderValue>,
    tokens: Mutex<Tokens>,
    refused: Mutex<Option<RefusedToken>>,
}

/// The newest token that a broker refused.
struct RefusedToken {
    header: HeaderValue,
    /// There is no other token, so the refusal is final.
    is_newest: bool,
}

#[derive(Default)]
struct Tokens {
    current: Option<CurrentToken>,
    /// The task that fetches the next token. It continues when the calls that wait for it give up, so that a slow
    /// provider is not started again and again.
    next: Option<(Task, Renewal)>,
    /// Number of renewals so far.
    renewals: u64,
}

/// A request for the next token. Calls wait for it without a lock, so a call that is not polled delays no other one.
#[derive(Clone)]
struct Renewal {
    number: u64,
    asked_at: Instant,
    /// The token, or the text of the error.
    result: Shared<oneshot::Receiver<Result<CurrentToken, String>>>,
}

impl Tokens {
    /// Returns the renewal in progress, or starts one.
    fn renewal(&mut self, credentials: &Credentials, now: Instant) -> Renewal {
        // If no call has waited for an older one, its token may have expired since.
        if let Some((_, renewal)) = &self.next
            && now < renewal.asked_at + PROVIDER_TIMEOUT
        {
            return renewal.clone();
        }
        let fetch = credentials.clone().fetch();
        let (sender, result) = oneshot::channel();
        let task = Task::spawn(async move {
            let _ = sender.send(fetch.await.map_err(|error| error.to_string()));
        });
        self.renewals += 1;
        let renewal = Renewal { number: self.renewals, asked_at: now, result: result.shared() };
        self.next = Some((task, renewal.clone()));
        renewal
    }
}

#[derive(Clone)]
struct CurrentToken {
    header: HeaderValue,
    renew_at: Instant,
    /// `None` if unknown. A broker that finds it expired says so.
    expires_at: Option<Instant>,
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Result<Self> {
        let fixed = credentials.fixed_header()?;
        Ok(Login { credentials, fixed, tokens: Mutex::default(), refused: Mutex::default() })
    }

    /// Returns a copy without a token.
    pub(crate) fn fresh(&self) -> Self {
        let credentials = self.credentials.clone();
        let fixed = self.fixed.clone();
        Login { credentials, fixed, tokens: Mutex::default(), refused: Mutex::default() }
    }

    async fn header(&self) -> Result<HeaderValue, Status> {
        if let Some(fixed) = &self.fixed {
            return Ok(fixed.clone());
        }
        let waited = tokio::time::timeout(TOKEN_WAIT, self.token()).await;
        waited.unwrap_or_else(|_| Err(no_token("its provider has not responded yet")))
    }

    fn was_refused(&self, token: &CurrentToken) -> bool {
        self.refused.lock().as_ref().is_some_and(|refused| refused.header == token.header)
    }

    /// Returns the current token, or the next one when that is due.
    async fn token(&self) -> Result<HeaderValue, Status> {
        let now = Instant::now();
        let (valid, renewal) = {
            let mut tokens = self.tokens.lock();
            let valid = tokens.current.as_ref().filter(|token| self.is_valid(token, now));
            if let Some(token) = valid.filter(|token| now < token.renew_at) {
                return Ok(token.header.clone());
            }
            let valid = valid.map(|token| token.header.clone());
            (valid, tokens.renewal(&self.credentials, now))
        };
        let fetched = match &valid {
            None => renewal.result.await,
            Some(header) => {
                match tokio::time::timeout_at(renewal.asked_at + RENEWAL_WAIT, renewal.result).await {
                    Ok(fetched) => fetched,
                    Err(_) => return Ok(header.clone()),
                }
            }
        };
        let fetched = fetched.unwrap_or_else(|_| {
            Err("its provider has panicked, has not responded in time, or its runtime has ended".to_owned())
        });
        self.end_renewal(renewal.number, &fetched, now);
        match fetched {
            Ok(next) => Ok(next.header),
            Err(error) => valid.ok_or_else(|| no_token(error)),
        }
    }

    fn is_valid(&self, token: &CurrentToken, now: Instant) -> bool {
        token.expires_at.is_none_or(|at| now < at) && !self.was_refused(token)
    }

    /// Stores the result of a renewal, unless another call that waited for it has done so.
    fn end_renewal(&self, number: u64, fetched: &Result<CurrentToken, String>, now: Instant) {
        let mut tokens = self.tokens.lock();
        if tokens.next.take_if(|(_, renewal)| renewal.number == number).is_none() {
            return;
        }
        match fetched {
            Ok(next) => {
                if let Some(refused) = &mut *self.refused.lock() {
                    refused.is_newest |= refused.header == next.header;
                }
                tokens.current = Some(next.clone());
            }
            Err(error) => {
                if let Some(token) = tokens.current.as_mut().filter(|token| self.is_valid(token, now)) {
                    tracing::warn!(%error, "could not renew the token; the old one stays in use");
                    token.renew_at = now + RENEW_AGAIN;
                }
            }
        }
    }

    /// Notes that a broker refused `header`. Returns whether the next call will use another one.
    fn refuse(&self, header: &HeaderValue) -> bool {
        if self.fixed.is_some() {
            return false;
        }
        let mut refused = self.refused.lock();
        match &*refused {
            // Another call had the same token.
            Some(before) if before.header == *header => return !before.is_newest,
            _ => {}
        }
        // If the new token is refused as well, the refusal is final.
        let is_first = refused.is_none();
        *refused = Some(RefusedToken { header: header.clone(), is_newest: false });
        is_first
    }

    fn accept(&self) {
        let mut refused = self.refused.lock();
        if refused.is_some() {
            *refused = None;
        }
    }
}

fn no_token(why: impl fmt::Display) -> Status {
    NotSent::status(format!("no token to authenticate with: {why}"), ErrorKind::Connection)
}

/// Reason why the connection to one broker cannot work, as TLS or the first bytes have shown. HTTP/2 passes only a
/// text on, if anything, so the connection leaves its diagnosis here.
#[derive(Clone, Default)]
pub(crate) struct ConnectionDiagnosis(Arc<Mutex<DiagnosisState>>);

#[derive(Default)]
struct DiagnosisState {
    problem: Option<(ErrorKind, String)>,
    /// The last connection ended before the other side had sent anything.
    was_silent: bool,
}

impl ConnectionDiagnosis {
    /// Notes that TLS does not work.
    pub(crate) fn set(&self, message: String) {
        self.0.lock().problem = Some((ErrorKind::Authentication, message));
    }

    pub(crate) fn set_other_protocol(&self, message: String) {
        self.0.lock().problem = Some((ErrorKind::Protocol, message));
    }

    pub(crate) fn set_silent(&self) {
        self.0.lock().was_silent = true;
    }

    /// Begins anew. Returns whether the last connection ended in silence.
    pub(crate) fn clear(&self) -> bool {
        std::mem::take(&mut *self.0.lock()).was_silent
    }

    pub(crate) fn get(&self) -> Option<(ErrorKind, String)> {
        self.0.lock().problem.clone()
    }
}

/// The id of the client's cluster, once a node has told it.
pub(crate) type ExpectedCluster = Arc<OnceLock<HeaderValue>>;

/// A channel that adds the login and the ids of the cluster and the node to each call.
#[derive(Clone)]
pub(crate) struct AuthorizedChannel {
    channel: Channel,
    login: Option<Arc<Login>>,
    cluster: ExpectedCluster,
    diagnosis: ConnectionDiagnosis,
    /// The user for whom a gateway makes the calls.
    caller: Option<HeaderValue>,
    /// The node that advertises the address.
    node: Option<u64>,
    /// Whether another node or another cluster has responded. Shared by all users of the connection.
    is_misdirected: Arc<AtomicBool>,
}

impl AuthorizedChannel {
    pub(crate) fn new(
        channel: Channel,
        login: Option<Arc<Login>>,
        cluster: ExpectedCluster,
        diagnosis: ConnectionDiagnosis,
    ) -> Self {
        AuthorizedChannel {
            channel,
            login,
            cluster,
            diagnosis,
            caller: None,
            node: None,
            is_misdirected: Arc::default(),
        }
    }

    pub(crate) fn for_node(self, node: Option<u64>) -> Self {
        AuthorizedChannel { node, ..self }
    }

    pub(crate) fn is_misdirected(&self) -> bool {
        self.is_misdirected.load(Ordering::Relaxed)
    }

    pub(crate) fn for_caller(self, caller: HeaderValue) -> Self {
        AuthorizedChannel { caller: Some(caller), ..self }
    }
}

impl Service<Request<Body>> for AuthorizedChannel {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.channel.poll_ready(cx).map_err(|error| explained(error, &self.diagnosis))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(id) = self.cluster.get() {
            request.headers_mut().insert(CLUSTER_HEADER, id.clone());
        }
        if let Some(node) = self.node {
            request.headers_mut().insert(NODE_HEADER, node.into());
        }
        if let Some(caller) = &self.caller {
            request.headers_mut().insert(CALLER_HEADER, caller.clone());
        }
        // The clone takes the place of the channel that `poll_ready` has made ready.
        let next = self.channel.clone();
        let mut channel = std::mem::replace(&mut self.channel, next);
        let login = self.login.clone();
        let diagnosis = self.diagnosis.clone();
        let cluster = self.cluster.clone();
        let is_misdirected = self.is_misdirected.clone();
        let learn = move |response: &Response<Body>| {
            // Any response may have addresses of other nodes, so the first one decides the cluster.
            let responder = response.headers().get(CLUSTER_HEADER);
            let is_other_cluster = responder.is_some_and(|id| cluster.get_or_init(|| id.clone()) != id);
            if is_other_cluster || response.headers().contains_key(NODE_HEADER) {
                is_misdirected.store(true, Ordering::Relaxed);
            }
        };
        Box::pin(async move {
            let Some(login) = login else {
                return channel
                    .call(request)
                    .await
                    .inspect(learn)
                    .map_err(|error| explained(error, &diagnosis));
            };
            let header = login.header().await?;
            // See `Token::none`.
            if !header.is_empty() {
                request.headers_mut().insert(header::AUTHORIZATION, header.clone());
            }
            let mut response =
                channel.call(request).await.inspect(learn).map_err(|error| explained(error, &diagnosis))?;
            // A refusal has its status in the response headers.
            let refused = response
                .headers()
                .get("grpc-status")
                .is_some_and(|code| Code::from_bytes(code.as_bytes()) == Code::Unauthenticated);
            if !refused {
                login.accept();
            } else if login.refuse(&header) {
                response.headers_mut().insert(RENEWED, HeaderValue::from_static("1"));
            }
            Ok(response)
        })
    }
}

/// Replaces the error of a connection that cannot work by the reason.
fn explained(error: tonic::transport::Error, diagnosis: &ConnectionDiagnosis) -> StdError {
    match diagnosis.get() {
        Some((kind, message)) => NotSent::status(message, kind).into(),
        None => error.into(),
    }
}

#[cfg(test)]
mod tests;
