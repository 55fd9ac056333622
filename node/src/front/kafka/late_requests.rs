//! Detection of late requests. A client that gets no response in time opens a new connection and continues
//! there. Its earlier request may still be on the way.
//!
//! - It must not replace a newer commit. A member uses one connection to its coordinator at a time, so a commit is
//!   accepted only on the newest connection that the member has used ([`LateCommits`]).
//! - It must not act on the producer's next transaction (KAFKA-17754), which has the same epoch before KIP-890. So it
//!   is accepted only if the transactional id has not changed without its connection's knowledge
//!   ([`Connection::seen`]).
//!
//! For that, a connection remembers the Raft index at which it was accepted, and that of its own last change of the id.
//! Its commands are refused if the id has changed after both, and the node closes the connection. A live client
//! connects again and repeats the request; a late request has nobody to repeat it. The epoch is checked first, so that
//! a fenced producer gets the proper error. A node never repeats a command that was refused because its image was
//! behind: the client may have given up while the node was cut off. It catches up, and returns NOT_COORDINATOR.
//!
//! The rule misses a request that waits together with its connection until a stalled node accepts it. Only a client
//! that sends no ApiVersions on that connection can make one. Nor does it cover offsets and batches, which use other
//! connections. If an older client gives one up and aborts without a new epoch, and it arrives during the next
//! transaction, it counts there, as with Kafka.

use super::redirects::Redirects;
use super::takeovers::{MAX_PERIODS, Takeovers};
use aws_lc_rs::digest;
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_kafka::referrals::Referrals;
use strandline_limits::Recipient;
use strandline_metadata::transactions::ProducerIdentity;
use strandline_record::BrokerId;

/// Maximum members remembered. Those with the oldest connections are dropped first.
const MAX_MEMBERS: usize = 100_000;
/// Maximum transactional ids remembered for one connection; clients use one. The one that changed longest ago is
/// dropped first, and its next request ends the connection.
const MAX_TRANSACTIONAL_IDS: usize = 64;

/// Number of a connection to this node, in the order of acceptance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionNumber(u64);

/// The state of a connection that its requests share.
#[derive(Debug)]
pub struct Connection {
    /// Address of the client with a slash in front, as Kafka writes it.
    pub host: Arc<str>,
    pub number: ConnectionNumber,
    pub redirects: Redirects,
    pub referrals: Referrals,
    /// The connection as the budget for responses knows it.
    pub recipient: Recipient,
    /// Whether it has no TLS, so that batches can go from the page cache to its socket.
    pub is_plain: bool,
    /// Whether ApiVersions has named Kafka's own library for Java.
    pub is_java: AtomicBool,
    /// Raft index of this node's image when it accepted the connection.
    pub accepted_at: u64,
    changes: Mutex<BTreeMap<Box<str>, OwnChange>>,
    /// Starts of the latest periods of [`Takeovers`] in which the connection was [used](Connection::used).
    used_in: Mutex<VecDeque<u64>>,
}

/// A connection's last change of a transactional id.
#[derive(Clone, Copy, Debug)]
struct OwnChange {
    /// Raft index of the command.
    index: u64,
    /// Whether it left a transaction open, and no request has failed since.
    is_open: bool,
}

impl Connection {
    pub fn new(
        host: Arc<str>,
        number: ConnectionNumber,
        accepted_at: u64,
        recipient: Recipient,
        is_plain: bool,
    ) -> Self {
        Connection {
            host,
            number,
            redirects: Redirects::default(),
            referrals: Referrals::default(),
            recipient,
            is_plain,
            is_java: AtomicBool::new(false),
            accepted_at,
            changes: Mutex::default(),
            used_in: Mutex::default(),
        }
    }

    /// The Raft index up to which changes of a transactional id came before the connection's present request.
    pub fn seen(&self, id: &str) -> u64 {
        self.changes.lock().get(id).map_or(0, |own| own.index).max(self.accepted_at)
    }

    /// Notes a request that shows that the client has the connection for more than its transactional id.
    pub fn used(&self, key: Option<ApiKey>, takeovers: &Takeovers) {
        use ApiKey::{FindCoordinator, Metadata, Produce, TxnOffsetCommit};
        if !matches!(key, Some(Produce | Metadata | FindCoordinator | TxnOffsetCommit)) {
            return;
        }
        let mut used_in = self.used_in.lock();
        let period = takeovers.present();
        if used_in.back() != Some(&period) {
            if used_in.len() == MAX_PERIODS {
                used_in.pop_front();
            }
            used_in.push_back(period);
        }
    }

    /// Like [`Connection::seen`], for a client that comes here because `node` has taken the id over; otherwise 0.
    pub fn seen_by_takeover(&self, id: &str, node: BrokerId, takeovers: &Takeovers) -> u64 {
        let changes = self.changes.lock();
        let used_in = self.used_in.lock();
        let own = match changes.get(id) {
            Some(own) => own.index,
            // Its change may have been dropped.
            None if changes.len() == MAX_TRANSACTIONAL_IDS => return 0,
            None => 0,
        };
        takeovers.last(node, id, &|start| start > own && used_in.contains(&start))
    }

    /// Whether the connection's last request about `id` succeeded and left a transaction open.
    pub fn has_opened(&self, id: &str) -> bool {
        self.changes.lock().get(id).is_some_and(|own| own.is_open)
    }

    /// Notes that a request of this connection changed `id` at a Raft index.
    pub fn changed(&self, id: &str, index: u64, is_open: bool) {
        let mut changes = self.changes.lock();
        changes.insert(id.into(), OwnChange { index, is_open });
        if changes.len() > MAX_TRANSACTIONAL_IDS
            && let Some(oldest) = changes.iter().min_by_key(|(_, own)| own.index).map(|(id, _)| id.clone())
        {
            changes.remove(&oldest);
        }
    }

    /// Notes that a request about `id` failed. It may still have taken effect.
    pub fn failed(&self, id: &str) {
        if let Some(own) = self.changes.lock().get_mut(id) {
            own.is_open = false;
        }
    }
}

/// The sender of a commit. A consumer and the producer that commits for it have connections of their own.
#[derive(Clone, Copy, Debug)]
pub enum Committer<'a> {
    Member(&'a str),
    /// Transactional id and identity.
    Producer(&'a str, ProducerIdentity),
}

/// Digest of a group and a committer. The names themselves may be long, and those of a group that does not exist
/// are as long as the client likes.
type Member = [u8; 32];

fn member_of(group: &str, committer: Committer<'_>) -> Member {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(&(group.len() as u64).to_le_bytes());
    context.update(group.as_bytes());
    match committer {
        Committer::Member(member) => {
            context.update(b"m");
            context.update(member.as_bytes());
        }
        Committer::Producer(id, identity) => {
            context.update(b"p");
            context.update(&identity.id.0.to_le_bytes());
            context.update(&identity.epoch.0.to_le_bytes());
            context.update(id.as_bytes());
        }
    }
    context.finish().as_ref().try_into().expect("the hash has 32 bytes")
}

#[derive(Debug, Default)]
pub struct LateCommits {
    accepted: AtomicU64,
    /// The newest connection on which each member has committed.
    newest: Mutex<HashMap<Member, ConnectionNumber>>,
}

impl LateCommits {
    pub fn accept(&self) -> ConnectionNumber {
        ConnectionNumber(self.accepted.fetch_add(1, Ordering::Relaxed))
    }

    /// Whether the member has committed on a newer connection since, so that this commit must be ignored.
    pub fn is_late(&self, group: &str, member: Committer<'_>, connection: ConnectionNumber) -> bool {
        let mut newest = self.newest.lock();
        let key = member_of(group, member);
        if newest.get(&key).is_some_and(|known| *known > connection) {
            return true;
        }
        if newest.len() >= MAX_MEMBERS && !newest.contains_key(&key) {
            // Drops half of them at once, so that this happens rarely.
            let mut all: Vec<ConnectionNumber> = newest.values().copied().collect();
            let (_, middle, _) = all.select_nth_unstable(MAX_MEMBERS / 2);
            let middle = *middle;
            newest.retain(|_, known| *known > middle);
        }
        newest.insert(key, connection);
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_on_an_older_connection_of_the_member_is_late() {
        let late = LateCommits::default();
        let first = late.accept();
        let second = late.accept();
        assert!(!late.is_late("g", Committer::Member("m"), first));
        assert!(!late.is_late("g", Committer::Member("m"), second));
        assert!(late.is_late("g", Committer::Member("m"), first));
        assert!(!late.is_late("g", Committer::Member("m"), second), "commits on the newest connection count");
        assert!(
            !late.is_late("g", Committer::Member("other"), first)
                && !late.is_late("h", Committer::Member("m"), first)
        );
    }

    #[test]
    fn a_connection_has_seen_its_own_changes_of_a_bounded_number_of_ids() {
        let connection = Connection::new(
            "/host".into(),
            ConnectionNumber(0),
            10,
            Recipient::new(Default::default()),
            true,
        );
        connection.changed("a", 20, true);
        assert_eq!((connection.seen("a"), connection.seen("b")), (20, 10));
        assert!(connection.has_opened("a") && !connection.has_opened("b"));
        connection.failed("a");
        assert_eq!((connection.seen("a"), connection.has_opened("a")), (20, false));
        for n in 0..MAX_TRANSACTIONAL_IDS as u64 {
            connection.changed(&n.to_string(), 30 + n, false);
        }
        assert_eq!((connection.seen("a"), connection.seen("0")), (10, 30));
    }

    #[test]
    fn the_number_of_remembered_members_is_bounded() {
        let late = LateCommits::default();
        for n in 0..2 * MAX_MEMBERS {
            assert!(!late.is_late("g", Committer::Member(&n.to_string()), late.accept()));
        }
        assert!(late.newest.lock().len() <= MAX_MEMBERS);
    }
}
