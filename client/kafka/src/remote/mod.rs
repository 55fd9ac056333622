//! A client of a whole cluster: Apache Kafka from 2.0 on, Redpanda or Strandline.
//!
//! [`Remote`] finds brokers, leaders and coordinators, keeps connections to them, and chooses the version of each
//! request. It never repeats a request that may have been executed. Every call has a deadline and may be dropped.
//! A call to a broker that has just failed returns after a short pause, so a loop around it does not spin.

mod error;
mod markers;
mod metadata;
mod pool;
mod records;
mod session;
#[cfg(test)]
mod tests;

pub use error::RemoteError;
pub use markers::Markers;
pub use metadata::{Metadata, Partition, Topic};
pub use records::{EARLIEST, Isolation, LATEST, ListedOffset};
pub use session::{Credentials, Dial, Session, Stream};

use crate::requests::text;
use futures::future::BoxFuture;
use kafka_protocol::messages::{ApiKey, FindCoordinatorRequest};
use kafka_protocol::protocol::Request;
use metadata::{MetadataCache, address_of};
use parking_lot::Mutex;
use pool::{ConnectionKind, Pool};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for the response to [`Remote::call`]. Opening a connection has a limit of its own.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum addresses that one call to [`Target::Any`] tries. The next call goes on with the following ones.
const ATTEMPTS_MAX: usize = 5;

/// The broker to which a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// Any broker that can be reached.
    Any,
    /// The broker with this id.
    Broker(i32),
    /// The broker that the metadata names as controller, or any if it names none.
    Controller,
    /// The leader of a partition. After a response such as NOT_LEADER_OR_FOLLOWER, call [`Remote::forget`].
    Leader(&'a str, i32),
    /// The coordinator of a group. After a response such as NOT_COORDINATOR, call [`Remote::forget`].
    Group(&'a str),
    /// The coordinator of a transactional id, likewise.
    Transaction(&'a str),
}

/// Another cluster. Connections are opened on first use and close when this is dropped.
pub struct Remote {
    bootstrap: Vec<String>,
    pool: Pool,
    cache: Mutex<MetadataCache>,
    /// Held while metadata is fetched for a missing leader, so that callers share one request.
    refreshing: tokio::sync::Mutex<()>,
}

impl std::fmt::Debug for Remote {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Remote({})", self.bootstrap.join(","))
    }
}

impl Remote {
    /// Creates a client of the cluster that has brokers at the `bootstrap` addresses (`host:port`).
    pub fn new(bootstrap: Vec<String>, client_id: &str, dial: Arc<dyn Dial>) -> Remote {
        let pool = Pool::new(client_id, dial);
        Remote { bootstrap, pool, cache: Mutex::default(), refreshing: tokio::sync::Mutex::default() }
    }

    /// Sends a request in the highest of `versions` that the broker supports. Error codes in the response are
    /// left to the caller; [`RemoteError::check`] turns one into an error.
    ///
    /// # Errors
    /// See [`RemoteError`].
    pub async fn call<Q: Request<Response: 'static>>(
        &self,
        target: Target<'_>,
        versions: RangeInclusive<i16>,
        request: &Q,
    ) -> Result<Q::Response, RemoteError> {
        let session = self.shared(target, ConnectionKind::of(Q::KEY)).await?;
        let response = session.call(session.version::<Q>(versions)?, request, CALL_TIMEOUT).await;
        response.inspect_err(|_| self.forget(target))
    }

    /// Like [`call`](Self::call), for a request that depends on the version. Returns the version as well.
    ///
    /// # Errors
    /// See [`RemoteError`].
    pub async fn call_with<Q: Request<Response: 'static>>(
        &self,
        target: Target<'_>,
        versions: RangeInclusive<i16>,
        request: impl FnOnce(i16) -> Q,
    ) -> Result<(i16, Q::Response), RemoteError> {
        let session = self.shared(target, ConnectionKind::of(Q::KEY)).await?;
        let version = session.version::<Q>(versions)?;
        let response = session.call(version, &request(version), CALL_TIMEOUT).await;
        Ok((version, response.inspect_err(|_| self.forget(target))?))
    }

    /// Returns the highest of `versions` that the broker supports for a request.
    ///
    /// # Errors
    /// [`RemoteError::Unsupported`] if there is none, or the broker cannot be reached.
    pub async fn version<Q: Request>(
        &self,
        target: Target<'_>,
        versions: RangeInclusive<i16>,
    ) -> Result<i16, RemoteError> {
        self.shared(target, ConnectionKind::Control).await?.version::<Q>(versions)
    }

    /// Opens a connection to a broker for the caller alone: for fetches that wait, or for pipelined writes.
    ///
    /// # Errors
    /// See [`RemoteError`].
    #[inline(never)]
    pub fn connect(&self, broker: i32) -> BoxFuture<'_, Result<Session, RemoteError>> {
        Box::pin(async move {
            let address = self.address(broker).await?;
            self.pool.own(&address).await.inspect_err(|_| self.forget(Target::Broker(broker)))
        })
    }

    /// Returns the id of the broker that a target means. Only the first call for a target asks the cluster.
    ///
    /// # Errors
    /// [`RemoteError::Code`] if the cluster names none, for example LEADER_NOT_AVAILABLE.
    pub async fn resolve(&self, target: Target<'_>) -> Result<i32, RemoteError> {
        match target {
            Target::Broker(id) => Ok(id),
            Target::Leader(topic, partition) => self.leader(topic, partition).await,
            Target::Group(group) => self.coordinator(GROUP_KEY, group).await,
            Target::Transaction(id) => self.coordinator(TRANSACTION_KEY, id).await,
            Target::Any | Target::Controller => {
                let cached = self.cache.lock().controller;
                match cached {
                    Some(id) => Ok(id),
                    None => {
                        let metadata = self.metadata(Some(&[])).await?;
                        let any = metadata.brokers.keys().next().copied();
                        metadata.controller.or(any).ok_or_else(RemoteError::no_broker)
                    }
                }
            }
        }
    }

    /// Forgets which broker a target means, so that the next call asks the cluster again.
    pub fn forget(&self, target: Target<'_>) {
        self.cache.lock().forget(target);
    }

    #[inline(never)]
    fn coordinator<'a>(&'a self, kind: i8, key: &'a str) -> BoxFuture<'a, Result<i32, RemoteError>> {
        Box::pin(async move {
            if let Some(id) = self.cache.lock().coordinator(kind, key) {
                return Ok(id);
            }
            let request = FindCoordinatorRequest::default().with_key_type(kind).with_key(text(key));
            let found = self.ask_any(1..=3, &request).await?;
            RemoteError::check(found.error_code).inspect_err(|_| self.forget(Target::Any))?;
            let id = found.node_id.0;
            let address = address_of(&found.host, found.port).ok_or_else(RemoteError::no_broker)?;
            self.cache.lock().set_coordinator(kind, key, id, address);
            Ok(id)
        })
    }

    /// [`call`](Self::call) to any broker. It resolves no target, so resolving may use it.
    async fn ask_any<Q: Request<Response: 'static>>(
        &self,
        versions: RangeInclusive<i16>,
        request: &Q,
    ) -> Result<Q::Response, RemoteError> {
        let session = self.any(ConnectionKind::Control).await?;
        let response = session.call(session.version::<Q>(versions)?, request, CALL_TIMEOUT).await;
        response.inspect_err(|_| self.forget(Target::Any))
    }

    #[inline(never)]
    fn shared<'a>(
        &'a self,
        target: Target<'a>,
        connection_kind: ConnectionKind,
    ) -> BoxFuture<'a, Result<Arc<Session>, RemoteError>> {
        Box::pin(async move {
            if target == Target::Any {
                return self.any(connection_kind).await;
            }
            let session = async {
                let broker = self.resolve(target).await?;
                let session = self.pool.shared(&self.address(broker).await?, connection_kind).await;
                session.inspect_err(|_| self.forget(Target::Broker(broker)))
            };
            session.await.inspect_err(|_| self.forget(target))
        })
    }

    /// Returns a connection to the broker that was asked last, or else to the next one that can be reached.
    async fn any(&self, connection_kind: ConnectionKind) -> Result<Arc<Session>, RemoteError> {
        let (addresses, first) = self.cache.lock().candidates(&self.bootstrap);
        let mut failure: Option<RemoteError> = None;
        for turn in (first..first + addresses.len()).take(ATTEMPTS_MAX) {
            let address = &addresses[turn % addresses.len()];
            if let Some(session) = self.pool.open_now(address, connection_kind) {
                self.cache.lock().turn = turn;
                return Ok(session);
            }
            // Moved on beforehand: a caller that gives up on a silent address must not return to it.
            self.cache.lock().turn = turn + 1;
            match Box::pin(self.pool.shared(address, connection_kind)).await {
                Ok(session) => {
                    self.cache.lock().turn = turn;
                    return Ok(session);
                }
                // A refusal says more than a broker that is down.
                Err(error) if failure.is_none() || !error.is_transient() => failure = Some(error),
                Err(_) => {}
            }
        }
        Err(failure.unwrap_or_else(RemoteError::no_broker))
    }

    async fn address(&self, broker: i32) -> Result<String, RemoteError> {
        if let Some(address) = self.cache.lock().address(broker) {
            return Ok(address);
        }
        let metadata = self.metadata(Some(&[])).await?;
        metadata.brokers.get(&broker).cloned().ok_or_else(RemoteError::no_broker)
    }
}

/// Whether a cluster id is that of a Redpanda cluster.
pub fn is_redpanda(cluster_id: &str) -> bool {
    cluster_id.starts_with("redpanda.")
}

/// Key types of FindCoordinator.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// Returns the name of a request, for messages.
fn request_name(key: i16) -> String {
    ApiKey::try_from(key).map_or_else(|()| format!("request {key}"), |key| format!("{key:?}"))
}
