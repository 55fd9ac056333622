//! The sessions of people who have logged in through single sign-on.
//!
//! The metadata has only a digest of each token, so neither the log nor a snapshot lets anybody log in.

use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most sessions of one user. A further one ends the user's oldest.
pub const MAX_SESSIONS_PER_USER: usize = 20;
/// Most sessions of a cluster. A further one ends the oldest.
pub const MAX_SESSIONS: usize = 100_000;
/// Most memory of all sessions, by [`Session::cost`]. A further one ends the oldest.
pub const MAX_SESSIONS_BYTES: u64 = 128 << 20;
/// Most memory of one session.
pub const MAX_SESSION_BYTES: u64 = 64 << 10;
/// Number of classes into which [`SessionEnds`] divides the ids.
const ID_CLASSES: u8 = 64;

/// The SHA-256 digest of a session's token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId(pub [u8; 32]);

/// A person, as the identity provider has described them at the login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Without `User:`.
    pub user: Arc<str>,
    pub email: Option<Arc<str>>,
    /// The person's groups at the provider.
    pub groups: Vec<Arc<str>>,
    /// Why groups may be missing.
    pub groups_problem: Option<Arc<str>>,
    /// In the cluster's time.
    pub expires_at_ms: i64,
}

impl Session {
    /// Approximate memory of the session and its entries in [`Sessions`], in bytes.
    pub fn cost(&self) -> u64 {
        let texts =
            [&self.user].into_iter().chain(&self.email).chain(&self.groups).chain(&self.groups_problem);
        512 + texts.map(|text| 32 + text.len() as u64).sum::<u64>()
    }
}

/// The stored form of [`Sessions`], from which its indexes follow.
type SessionList = Vec<(SessionId, Arc<Session>)>;

/// All sessions. An expired one stays until a later login removes it, so readers compare the time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SessionList", into = "SessionList")]
pub struct Sessions {
    by_id: Map<SessionId, Arc<Session>>,
    by_expiry: Set<(i64, SessionId)>,
    by_user: Set<(Arc<str>, i64, SessionId)>,
    bytes: u64,
}

impl Sessions {
    pub fn get(&self, id: SessionId) -> Option<&Arc<Session>> {
        self.by_id.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &Arc<Session>)> {
        self.by_id.iter().map(|(id, session)| (*id, session))
    }

    pub fn count(&self) -> usize {
        self.by_id.size()
    }

    /// The sum of [`Session::cost`].
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the sessions of a user in the order of their expiry.
    pub fn of_user(&self, user: &str) -> Vec<SessionId> {
        let first: (Arc<str>, i64, SessionId) = (user.into(), i64::MIN, SessionId([0; 32]));
        let own = self.by_user.range(first..).take_while(|(name, _, _)| **name == *user);
        own.map(|(_, _, id)| *id).collect()
    }

    /// Returns the earliest expiry, and its session.
    pub(crate) fn next_to_expire(&self) -> Option<(i64, SessionId)> {
        self.by_expiry.first().copied()
    }

    /// Adds or replaces a session, without regard to the limits.
    pub fn insert(&mut self, id: SessionId, session: Arc<Session>) {
        self.remove(id);
        self.by_expiry.insert_mut((session.expires_at_ms, id));
        self.by_user.insert_mut((session.user.clone(), session.expires_at_ms, id));
        self.bytes += session.cost();
        self.by_id.insert_mut(id, session);
    }

    /// Returns whether there was such a session.
    pub(crate) fn remove(&mut self, id: SessionId) -> bool {
        let Some(session) = self.by_id.get(&id).cloned() else { return false };
        self.by_expiry.remove_mut(&(session.expires_at_ms, id));
        self.by_user.remove_mut(&(session.user.clone(), session.expires_at_ms, id));
        self.bytes -= session.cost();
        self.by_id.remove_mut(&id)
    }
}

impl From<SessionList> for Sessions {
    fn from(list: SessionList) -> Self {
        let mut sessions = Sessions::default();
        for (id, session) in list {
            sessions.insert(id, session);
        }
        sessions
    }
}

impl From<Sessions> for SessionList {
    fn from(sessions: Sessions) -> Self {
        sessions.iter().map(|(id, session)| (id, session.clone())).collect()
    }
}

/// The Raft indexes at which sessions have ended, by which `apply` recognises a late copy of `BeginSession`.
///
/// It keeps one index for each class of ids, so its size is fixed. An end in the same class only makes a login that is
/// on its way draw another token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionEnds {
    by_class: BTreeMap<u8, u64>,
    latest: u64,
}

impl SessionEnds {
    /// The Raft index at which the last session ended, or 0. Open connections watch it.
    pub fn latest(&self) -> u64 {
        self.latest
    }

    /// A Raft index after which this session has not ended.
    pub(crate) fn latest_of(&self, id: SessionId) -> u64 {
        self.by_class.get(&class_of(id)).copied().unwrap_or(0)
    }

    pub(crate) fn record(&mut self, id: SessionId, index: u64) {
        self.by_class.insert(class_of(id), index);
        self.latest = index;
    }
}

fn class_of(id: SessionId) -> u8 {
    id.0[0] % ID_CLASSES
}
