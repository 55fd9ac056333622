//! The client's record of failures: which brokers do not respond, and which error it is retrying.

use crate::client::Client;
use crate::error::Error;
use crate::inner::Inner;
use futures::Stream;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::CLUSTER_HEADER;
use tokio::sync::watch;
use tokio::time::Instant;

/// Time without a retry after which the next one has nothing to do with the last one. Connecting to a machine that
/// is gone takes up to 3 seconds.
const RETRIES_GAP: Duration = Duration::from_secs(5);
/// Time after a retry for which it counts as in progress.
pub(crate) const RETRIES_RECENT: Duration = Duration::from_secs(1);
/// Duration of retries after which they are logged as a warning, and the interval between further warnings.
const WARN_AFTER: Duration = Duration::from_secs(10);
const WARN_PERIOD: Duration = Duration::from_secs(60);
/// Time for which a broker that did not respond is asked last.
const DOUBT: Duration = Duration::from_secs(5);

/// Whether a client reaches its cluster, judged by its latest requests. Returned by [`Client::connection_state`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// No broker has responded yet, and not all have been tried.
    #[default]
    Pending,
    /// At least one broker responds.
    Connected,
    /// Every known broker has failed since the last response. Producers and consumers keep trying.
    Disconnected,
}

#[derive(Default)]
pub(crate) struct Health {
    state: watch::Sender<ConnectionState>,
    /// Brokers that have failed since any broker responded.
    failed: Mutex<BTreeSet<Arc<str>>>,
    /// Brokers that are asked last, and until when.
    doubted: Mutex<BTreeMap<Arc<str>, Instant>>,
    retries: Mutex<Option<Retries>>,
    pub(crate) fenced: crate::silence::FencedBrokers,
    /// Set while the latest metadata is from a broker that is cut off.
    pub(crate) unconfirmed: Mutex<Option<crate::unconfirmed::UnconfirmedBroker>>,
    pub(crate) addresses: crate::advertised::Addresses,
}

/// A sequence of failed attempts.
struct Retries {
    since: Instant,
    last: Instant,
    warn_at: Instant,
    error: Error,
}

impl Health {
    pub(crate) fn is_disconnected(&self) -> bool {
        *self.state.borrow() == ConnectionState::Disconnected
    }

    fn set_state(&self, new: ConnectionState) {
        self.state.send_if_modified(|state| std::mem::replace(state, new) != new);
    }
}

impl Inner {
    /// Notes that something will be tried again because of `error`, and logs a warning if the retries last.
    pub(crate) fn note_retry(&self, error: &Error) {
        let now = Instant::now();
        let mut retries = self.health.retries.lock();
        let (since, warn_at) = match retries.as_ref().filter(|retries| self.is_within(retries, RETRIES_GAP)) {
            Some(retries) => (retries.since, retries.warn_at),
            None => (now, now + WARN_AFTER),
        };
        let warns = now >= warn_at;
        let warn_at = if warns { now + WARN_PERIOD } else { warn_at };
        *retries = Some(Retries { since, last: now, warn_at, error: error.clone() });
        drop(retries);
        if warns {
            tracing::warn!(%error, seconds = (now - since).as_secs(), "requests keep failing; still trying");
        }
    }

    /// Returns the error that is being retried now, with the time since the first attempt failed.
    pub(crate) fn retry_cause(&self) -> Option<(Duration, Error)> {
        let retries = self.health.retries.lock();
        let retries = retries.as_ref().filter(|retries| self.is_within(retries, RETRIES_RECENT))?;
        Some((retries.since.elapsed(), retries.error.clone()))
    }

    fn is_within(&self, retries: &Retries, limit: Duration) -> bool {
        // Attempts at brokers that are silent fail only at their timeout.
        let is_cut_off = self.health.is_disconnected();
        retries.last.elapsed() < if is_cut_off { limit + self.options.request_timeout } else { limit }
    }

    /// Notes the outcome of a request to a broker; `None` is a timeout.
    pub(crate) fn observe<T>(&self, address: &str, outcome: Option<&Result<T, tonic::Status>>) {
        match outcome {
            Some(Ok(_)) => {
                self.health.addresses.note_reached(address);
                self.note_response();
            }
            // A broker of this cluster sent this status, so the connection has not failed.
            Some(Err(status))
                if std::error::Error::source(status).is_none()
                    && !status.metadata().contains_key(CLUSTER_HEADER) =>
            {
                self.health.addresses.note_reached(address);
            }
            _ => self.note_unreachable(address),
        }
    }

    pub(crate) fn note_response(&self) {
        let mut failed = self.health.failed.lock();
        failed.clear();
        self.health.set_state(ConnectionState::Connected);
    }

    fn note_unreachable(&self, address: &str) {
        self.doubt(address);
        let known = self.known_addresses();
        if known.iter().any(|advertised| **advertised == *address) {
            self.suspect_address(address);
        }
        let mut failed = self.health.failed.lock();
        failed.insert(address.into());
        if known.iter().chain(&self.options.bootstrap).all(|address| failed.contains(address)) {
            self.health.set_state(ConnectionState::Disconnected);
        }
    }

    /// Makes calls that any broker can serve ask this one last. A frozen broker costs each of them a timeout, and a
    /// leader that is cut off from the other nodes still names itself.
    pub(crate) fn doubt(&self, address: &str) {
        let now = Instant::now();
        let mut doubted = self.health.doubted.lock();
        doubted.retain(|_, until| *until > now);
        doubted.insert(address.into(), now + DOUBT);
    }

    /// Moves doubted brokers to the end of a list.
    pub(crate) fn put_doubted_last(&self, addresses: &mut [Arc<str>]) {
        let now = Instant::now();
        let doubted = self.health.doubted.lock();
        addresses.sort_by_key(|address| doubted.get(address).is_some_and(|until| *until > now));
    }
}

impl Client {
    /// Returns whether the client reaches its cluster. An idle client sends no requests and keeps its last state;
    /// [`refresh`](Self::refresh) checks it.
    pub fn connection_state(&self) -> ConnectionState {
        *self.inner.health.state.borrow()
    }

    /// Returns a stream of the current [state](Self::connection_state) and its changes. A slow reader skips to the
    /// latest state. The stream ends when the client and everything created from it are gone.
    pub fn connection_changes(&self) -> impl Stream<Item = ConnectionState> + Send + Unpin + use<> {
        let mut states = self.inner.health.state.subscribe();
        states.mark_changed();
        Box::pin(futures::stream::unfold(states, |mut states| async move {
            states.changed().await.ok()?;
            let state = *states.borrow_and_update();
            Some((state, states))
        }))
    }
}
