//! The agreed state of an unfinished record, and its encodings.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;
use strandline_record::{BrokerId, LeaderEpoch};

/// The state of an unfinished record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct OpenState {
    /// Number of deliveries that have ended, and the bit [`OpenState::EARLY`].
    pub deliveries: u16,
    /// Earliest time of the next delivery, in milliseconds since 1970.
    pub not_before_ms: Option<i64>,
    /// The reason, of at most [`MAX_REASON_BYTES`](super::MAX_REASON_BYTES), if the record only waits for its
    /// dead letter.
    pub dead: Option<Arc<str>>,
    /// From [`LASTING_QUEUES_SINCE`](super::LASTING_QUEUES_SINCE) on. A dead record has none.
    #[serde(skip)]
    pub lock: Option<Arc<SavedLock>>,
}

/// A lock that the partition's next leader honours.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedLock {
    /// A member of Kafka's protocol, or `None` for the holder of a receipt.
    pub member: Option<Arc<str>>,
    /// Identifies the fetch that took the lock.
    pub serial: u64,
    /// Number of this delivery, from 1.
    pub delivery: u16,
    pub duration_ms: u64,
    /// The end, in milliseconds since 1970.
    pub until_ms: i64,
    /// Whether the member has asked for more records while it held this one.
    pub fetches_ahead: bool,
    /// The leader that delivered the record, which is the only node to which a member acknowledges it.
    pub origin: Option<(BrokerId, LeaderEpoch)>,
}

impl OpenState {
    /// Marks a delayed record that an operator has opened before the cursor `due` reached it. It is a bit of
    /// the count, so that older releases still read backups and mirrored progress.
    pub const EARLY: u16 = 1 << 15;
    /// Such a record when it is finished. It stays listed, or the cursor would admit it again.
    pub const FINISHED_EARLY: Self =
        Self { deliveries: Self::EARLY, not_before_ms: Some(i64::MAX), dead: None, lock: None };

    /// Number of deliveries that have ended.
    pub fn count(&self) -> u16 {
        self.deliveries & !Self::EARLY
    }
}

/// The third field in binary formats. The first two variants have the bytes of an `Option` of the reason,
/// which older releases read and write.
#[derive(Serialize, Deserialize)]
enum Claim {
    Free,
    Dead(Arc<str>),
    Locked(Arc<SavedLock>),
}

impl Serialize for OpenState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return OpenState::serialize(self, serializer);
        }
        let claim = self.dead.clone().map(Claim::Dead).or_else(|| self.lock.clone().map(Claim::Locked));
        (self.deliveries, self.not_before_ms, claim.unwrap_or(Claim::Free)).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for OpenState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return OpenState::deserialize(deserializer);
        }
        let (deliveries, not_before_ms, claim) = <(u16, Option<i64>, Claim)>::deserialize(deserializer)?;
        let (dead, lock) = match claim {
            Claim::Free => (None, None),
            Claim::Dead(reason) => (Some(reason), None),
            Claim::Locked(lock) => (None, Some(lock)),
        };
        Ok(OpenState { deliveries, not_before_ms, dead, lock })
    }
}
