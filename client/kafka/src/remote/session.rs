//! A connection that is ready for use: its versions are known, it is logged in, and its cluster is the right one.
//!
//! Another cluster at a known address would look like one that has lost its records, and cause a rewind. ApiVersions is
//! sent in version 0, which every broker supports, so there is no fallback. A connection is replaced before its login
//! expires, so a busy one never reauthenticates.

use super::metadata::{VERSIONS, metadata_request};
use super::{RemoteError, request_name};
use crate::referrals::Referrals;
use crate::sasl::{Login, Scram, ScramMechanism};
use crate::{Connection, RequestError, Versions};
use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::{
    ApiKey, FetchResponse, MetadataRequest, ProduceResponse, SaslAuthenticateRequest,
};
use kafka_protocol::protocol::Request;
use parking_lot::Mutex;
use std::any::Any;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Time limit for each request that prepares a connection. A broker delays the refusal of a login.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest pause that a broker's quota may impose.
const THROTTLE_MAX: Duration = Duration::from_secs(300);
/// Part of a login's lifetime after which its connection is replaced.
const RENEW_AT: f64 = 0.8;
/// Longer lifetimes are cut to this, so that the sum with the current time cannot overflow.
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 86_400);
/// The cluster ids of a broker that does not know its cluster yet.
const NO_CLUSTER_ID: [&str; 2] = ["", "redpanda.initializing"];

/// A byte stream to a broker.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// The secrets for one login.
pub enum Credentials {
    Plain {
        user: String,
        password: String,
    },
    /// `nonce` consists of random printable characters without a comma.
    Scram {
        mechanism: ScramMechanism,
        user: String,
        password: String,
        nonce: String,
    },
    Token(String),
}

impl Credentials {
    fn login(&self) -> Login<'_> {
        match self {
            Credentials::Plain { user, password } => Login::Plain { user, password },
            Credentials::Scram { mechanism, user, password, nonce } => {
                Login::Scram(Scram { mechanism: *mechanism, user, password, nonce })
            }
            Credentials::Token(token) => Login::Token(token),
        }
    }
}

/// The caller's part of a connection: sockets, TLS, secrets and tasks.
pub trait Dial: Send + Sync + 'static {
    /// Opens a stream to `host:port`, and returns it with the credentials if a SASL login is needed.
    #[allow(clippy::type_complexity, reason = "an async method of a trait object")]
    fn open<'a>(
        &'a self,
        address: &'a str,
    ) -> BoxFuture<'a, Result<(Box<dyn Stream>, Option<Credentials>), RemoteError>>;

    /// Decides whether the cluster with this id is the intended one. Asked for each new connection, because
    /// another cluster may take over an address.
    ///
    /// # Errors
    /// The reason why it is not.
    fn accept(&self, cluster_id: &str) -> Result<(), String>;

    /// Starts a task of a connection.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> JoinHandle<()>;
}

/// A connection to one broker. Replace it when [`is_dead`](Self::is_dead) says so.
pub struct Session {
    address: Arc<str>,
    connection: Connection,
    versions: Versions,
    /// The time at which the login is about to expire (KIP-368).
    renew_at: Option<Instant>,
    /// The broker reads no request before this time, because of a quota (KIP-219).
    muted_until: Arc<Mutex<Instant>>,
    referrals: Arc<Referrals>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Session({})", self.address)
    }
}

impl Session {
    pub(super) async fn open(
        dial: &dyn Dial,
        address: &str,
        client_id: &str,
    ) -> Result<Session, RemoteError> {
        let (stream, credentials) = dial.open(address).await?;
        let connection = Connection::new(stream, client_id, |task| dial.spawn(task));
        // The caller's request has not been sent, whatever happens to these.
        let failed = |hint: &'static str| {
            move |error: RequestError| match error {
                RequestError::LoginRefused(_) => RemoteError::refused(address, error),
                _ => RemoteError::unreachable(address, format!("{error}{hint}")),
            }
        };
        let versions = connection.versions(STEP_TIMEOUT).await;
        let versions =
            versions.map_err(failed("; check that this is a Kafka listener, and whether it needs TLS"))?;
        let mut session = Session {
            address: address.into(),
            connection,
            versions,
            renew_at: None,
            muted_until: Arc::new(Mutex::new(Instant::now())),
            referrals: Arc::default(),
        };
        if let Some(credentials) = &credentials {
            let version = session.version::<SaslAuthenticateRequest>(0..=2)?;
            let began = Instant::now();
            let login = credentials.login();
            let lifetime = session.connection.log_in_for(&login, version, STEP_TIMEOUT).await;
            let lifetime = lifetime.map_err(failed(""))?;
            session.renew_at = lifetime.map(|lifetime| began + lifetime.min(LIFETIME_MAX).mul_f64(RENEW_AT));
        }
        let version = session.version::<MetadataRequest>(VERSIONS)?;
        let request = metadata_request(Some(&[]));
        let hint = if credentials.is_none() { "; the listener may need SASL authentication" } else { "" };
        let metadata =
            session.connection.call(version, &request, STEP_TIMEOUT).await.map_err(failed(hint))?;
        let cluster_id = metadata.cluster_id.as_deref().filter(|id| !NO_CLUSTER_ID.contains(id));
        let cluster_id = cluster_id
            .ok_or_else(|| RemoteError::unreachable(address, "the broker has no cluster id yet"))?;
        dial.accept(cluster_id).map_err(|why| RemoteError::refused(address, why))?;
        Ok(session)
    }

    /// The broker's `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Whether the connection has failed, leads to the wrong broker, or has a login that is about to expire. Unless it
    /// has failed, calls that are under way still get their responses.
    pub fn is_dead(&self) -> bool {
        self.connection.is_dead()
            || self.referrals.is_misdirected()
            || self.renew_at.is_some_and(|at| Instant::now() >= at)
    }

    /// Returns the highest of `wanted` that both the broker and this client support for a request.
    ///
    /// # Errors
    /// [`RemoteError::Unsupported`].
    pub fn version<Q: Request>(&self, wanted: RangeInclusive<i16>) -> Result<i16, RemoteError> {
        let wanted = *wanted.start().max(&Q::VERSIONS.min)..=*wanted.end().min(&Q::VERSIONS.max);
        let chosen = ApiKey::try_from(Q::KEY).ok().and_then(|key| self.versions.choose(key, wanted));
        chosen.ok_or_else(|| RemoteError::Unsupported(request_name(Q::KEY)))
    }

    /// Waits until the broker's quota allows another request, sends it, and waits `within` for the response.
    ///
    /// # Errors
    /// See [`RemoteError`].
    pub async fn call<Q: Request<Response: 'static>>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> Result<Q::Response, RemoteError> {
        let pause = self.throttled();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.begin(version, request, within).await
    }

    /// Queues a request before it returns, so that requests keep their order. A pause that the broker's quota has
    /// imposed is added to `within`. The session must outlive the wait for the response.
    pub fn begin<Q: Request<Response: 'static>>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> impl Future<Output = Result<Q::Response, RemoteError>> + use<Q> {
        let response = self.connection.begin(version, request, within + self.throttled());
        let address = self.address.clone();
        let muted_until = self.muted_until.clone();
        let referrals = self.referrals.clone();
        async move {
            let response = response.await.map_err(|error| RemoteError::of(&address, error))?;
            referrals.note(&response);
            if let Some(pause) = throttle_of(&response) {
                *muted_until.lock() = Instant::now() + pause;
            }
            Ok(response)
        }
    }

    /// See [`Connection::call_v0`].
    pub(super) async fn call_v0<T>(
        &self,
        key: ApiKey,
        body: &[u8],
        decode: impl FnOnce(Bytes) -> Option<T>,
        within: Duration,
    ) -> Result<T, RemoteError> {
        self.versions.choose(key, 0..=0).ok_or_else(|| RemoteError::Unsupported(request_name(key as i16)))?;
        let response = self.connection.call_v0(key, body, decode, within).await;
        response.map_err(|error| RemoteError::of(&self.address, error))
    }

    /// The rest of the pause that the broker's quota has imposed on this connection.
    pub fn throttled(&self) -> Duration {
        self.muted_until.lock().saturating_duration_since(Instant::now())
    }
}

/// Returns the pause that a byte quota demands. Brokers limit the pauses of request quotas to a second, which the
/// deadlines allow for.
fn throttle_of(response: &dyn Any) -> Option<Duration> {
    let fetched = response.downcast_ref::<FetchResponse>().map(|response| response.throttle_time_ms);
    let ms = fetched.or_else(|| Some(response.downcast_ref::<ProduceResponse>()?.throttle_time_ms))?;
    let ms = u64::try_from(ms).ok().filter(|ms| *ms > 0)?;
    Some(Duration::from_millis(ms).min(THROTTLE_MAX))
}
