//! Shared connections by address, and the pauses between attempts to open one.
//!
//! Fetch and Produce have their own connections, because a quota of the other cluster pauses a whole connection.

use super::{Dial, RemoteError, Session};
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Time limit for opening a connection, with TLS and the login.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time after a failure in which an address is not tried again. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The same after a refusal, because repeated wrong logins can lock an account.
const BACKOFF_REFUSED: Duration = Duration::from_secs(5);
/// Maximum addresses with connections or failures.
const ADDRESSES_MAX: usize = 2048;

/// The purpose of a connection. A broker responds to the requests of a connection in order and pauses it for quotas, so
/// records and small requests use separate connections.
#[derive(Clone, Copy)]
pub(super) enum ConnectionKind {
    Control,
    Records,
}

impl ConnectionKind {
    pub(super) fn of(key: i16) -> ConnectionKind {
        if key == ApiKey::Fetch as i16 || key == ApiKey::Produce as i16 {
            ConnectionKind::Records
        } else {
            ConnectionKind::Control
        }
    }
}

pub(super) struct Pool {
    client_id: String,
    dial: Arc<dyn Dial>,
    slots: Mutex<BTreeMap<String, Arc<Slot>>>,
}

#[derive(Default)]
struct Slot {
    /// By [`ConnectionKind`]. Locked while the connection is opened.
    sessions: [tokio::sync::Mutex<Option<Arc<Session>>>; 2],
    failure: Mutex<Option<Failure>>,
}

struct Failure {
    error: RemoteError,
    at: Instant,
    backoff: Duration,
}

impl Slot {
    /// Returns the last failure if it is too early for another attempt.
    fn recent_failure(&self) -> Option<RemoteError> {
        let failure = self.failure.lock();
        failure.as_ref().filter(|last| last.at.elapsed() < last.backoff).map(|last| last.error.clone())
    }
}

impl Pool {
    pub(super) fn new(client_id: &str, dial: Arc<dyn Dial>) -> Pool {
        Pool { client_id: client_id.to_owned(), dial, slots: Mutex::default() }
    }

    /// Returns the shared connection if it is open.
    pub(super) fn open_now(&self, address: &str, connection_kind: ConnectionKind) -> Option<Arc<Session>> {
        let slot = self.slots.lock().get(address)?.clone();
        let session = slot.sessions[connection_kind as usize].try_lock().ok()?;
        session.clone().filter(|session| !session.is_dead())
    }

    /// Returns the shared connection, and opens it if necessary.
    pub(super) async fn shared(
        &self,
        address: &str,
        connection_kind: ConnectionKind,
    ) -> Result<Arc<Session>, RemoteError> {
        let slot = self.slot(address);
        let opened = async {
            let mut session = slot.sessions[connection_kind as usize].lock().await;
            if let Some(open) = session.take_if(|session| !session.is_dead()) {
                return Ok(session.insert(open).clone());
            }
            *session = None;
            Ok(session.insert(Arc::new(self.open(&slot, address).await?)).clone())
        };
        paused_if_failed(opened.await).await
    }

    /// Opens a connection that is not shared.
    pub(super) async fn own(&self, address: &str) -> Result<Session, RemoteError> {
        paused_if_failed(self.open(&self.slot(address), address).await).await
    }

    async fn open(&self, slot: &Slot, address: &str) -> Result<Session, RemoteError> {
        if let Some(error) = slot.recent_failure() {
            return Err(error);
        }
        let opened =
            timeout(OPEN_TIMEOUT, Box::pin(Session::open(&*self.dial, address, &self.client_id))).await;
        let late = || RemoteError::unreachable(address, format!("no connection within {OPEN_TIMEOUT:?}"));
        let opened = opened.unwrap_or_else(|_| Err(late()));
        let mut failure = slot.failure.lock();
        *failure = opened.as_ref().err().map(|error| {
            let backoff = match &*failure {
                _ if !error.is_transient() => BACKOFF_REFUSED,
                Some(last) => (last.backoff * 2).min(BACKOFF_MAX),
                None => BACKOFF_MIN,
            };
            Failure { error: error.clone(), at: Instant::now(), backoff }
        });
        opened
    }

    fn slot(&self, address: &str) -> Arc<Slot> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.get(address) {
            return slot.clone();
        }
        if slots.len() >= ADDRESSES_MAX {
            slots.clear();
        }
        slots.entry(address.to_owned()).or_default().clone()
    }
}

/// Delays a failure, so that a caller's loop cannot spin. No lock is held meanwhile.
async fn paused_if_failed<T>(result: Result<T, RemoteError>) -> Result<T, RemoteError> {
    if result.is_err() {
        sleep(BACKOFF_MIN).await;
    }
    result
}
