//! The paths of objects.
//!
//! ```text
//! CLUSTER/id-UUID
//! CLUSTER/TOPICID-TIER/PARTITION/EPOCH-NUMBER-BASE/BASE-END-MAXTIMESTAMP-AGETIME
//! CLUSTER/TOPICID-TIER/PARTITION/EPOCH-OFFSET.start
//! CLUSTER/TOPICID-TIER/PARTITION/EPOCH-NUMBER-BASE.abandoned
//! CLUSTER/TOPICID-TIER/0/ended
//! ```
//!
//! Numbers are decimal, and a negative time has `n` for its sign. Only the spelling that is written here is
//! parsed, so that an entry always leads back to its path.

use strandline_record::{LeaderEpoch, Offset, RunName, TIME_UNKNOWN, TierId, TopicId, TopicPartition};
use uuid::Uuid;

/// Path of the object by which a cluster recognizes its bucket. The id is in the name, so that a late put
/// of another id cannot replace it.
pub fn id_path(cluster: Uuid, id: Uuid) -> String {
    format!("{cluster}/id-{id}")
}

/// The directory of all partitions of a topic, for one period of tiering.
pub fn topic_path(cluster: Uuid, topic: TopicId, tier: TierId) -> String {
    format!("{cluster}/{topic}-{}", tier.0)
}

/// The name of an object within its run. It has all that a search by offset or time needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// Its first offset. The first batch may begin earlier.
    pub base: Offset,
    /// The offset after its last one.
    pub end: Offset,
    /// The largest timestamp of its batches.
    pub max_timestamp_ms: i64,
    /// The time from which retention counts its age. [`TIME_UNKNOWN`] if the nodes' clocks were in doubt at its
    /// upload; the time of its run applies then.
    pub age_time_ms: i64,
}

impl ObjectName {
    /// Whether the age of its records was unknown at its upload.
    pub fn is_undated(&self) -> bool {
        self.age_time_ms == TIME_UNKNOWN
    }
}

/// An object in the directory of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    /// Batches.
    Object(RunName, ObjectName),
    /// The agreed log start, as the leader of this epoch knew it.
    Start(LeaderEpoch, Offset),
    /// Marks a run of a history that the cluster has left, because an older copy of its data was put back.
    Abandoned(RunName),
    /// Marks a topic that was deleted, or whose tiering was disabled. Only partition 0 has it.
    Ended,
}

/// The directory of a partition. No path ends in `/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionDir {
    /// Id of the cluster that writes it.
    pub cluster: Uuid,
    /// The partition.
    pub tp: TopicPartition,
    /// The period of tiering.
    pub tier: TierId,
}

impl PartitionDir {
    /// The directory that is `path` or contains it.
    pub fn of(path: &str) -> Option<PartitionDir> {
        let mut parts = path.split('/');
        let cluster = parts.next()?.parse().ok()?;
        let (topic, tier) = parts.next()?.rsplit_once('-')?;
        let [partition] = numbers(parts.next()?)?;
        let tp = TopicPartition { topic: TopicId(topic.parse().ok()?), partition: partition.parse().ok()? };
        let dir = PartitionDir { cluster, tp, tier: TierId(tier.parse().ok()?) };
        dir.path().split('/').eq(path.split('/').take(3)).then_some(dir)
    }

    /// Path of the directory.
    pub fn path(&self) -> String {
        format!("{}/{}", topic_path(self.cluster, self.tp.topic, self.tier), self.tp.partition)
    }

    /// Path of a run's directory.
    pub fn run(&self, run: RunName) -> String {
        format!("{}/{}-{}-{}", self.path(), run.epoch, run.number, run.base)
    }

    /// Path of an object with batches.
    pub fn object(&self, run: RunName, name: &ObjectName) -> String {
        let [max, age] = [name.max_timestamp_ms, name.age_time_ms].map(|ms| ms.to_string().replace('-', "n"));
        format!("{}/{}-{}-{max}-{age}", self.run(run), name.base, name.end)
    }

    /// Path of the object that records a log start. Its content is not read.
    pub fn start(&self, epoch: LeaderEpoch, offset: Offset) -> String {
        format!("{}/{epoch}-{offset}.start", self.path())
    }

    /// Path of [`Entry::Abandoned`].
    pub fn abandoned(&self, run: RunName) -> String {
        format!("{}.abandoned", self.run(run))
    }

    /// Path of [`Entry::Ended`].
    pub fn ended(&self) -> String {
        format!("{}/ended", self.path())
    }

    /// Parses the whole path of a run's directory.
    pub fn parse_run(&self, path: &str) -> Option<RunName> {
        let [epoch, number, base] = numbers(path.rsplit_once('/')?.1)?;
        let run =
            RunName { epoch: epoch.parse().ok()?, number: number.parse().ok()?, base: base.parse().ok()? };
        (self.run(run) == path).then_some(run)
    }

    /// Parses a whole path. `None` if no leader of this partition would write it.
    pub fn parse(&self, path: &str) -> Option<Entry> {
        let rest = path.splitn(4, '/').nth(3)?;
        if let Some(start) = rest.strip_suffix(".start") {
            let [epoch, offset] = numbers(start)?;
            let epoch = epoch.parse().ok()?;
            let offset = offset.parse().ok()?;
            return (self.start(epoch, offset) == path).then_some(Entry::Start(epoch, offset));
        }
        if let Some(run) = path.strip_suffix(".abandoned") {
            return self.parse_run(run).map(Entry::Abandoned);
        }
        if rest == "ended" {
            return (self.ended() == path).then_some(Entry::Ended);
        }
        let (run, name) = path.rsplit_once('/')?;
        let run = self.parse_run(run)?;
        let [base, end, max, age] = numbers(name)?.map(|text| text.replace('n', "-").parse::<i64>().ok());
        let name =
            ObjectName { base: Offset(base?), end: Offset(end?), max_timestamp_ms: max?, age_time_ms: age? };
        let is_valid = run.base <= name.base && name.base < name.end && self.object(run, &name) == path;
        is_valid.then_some(Entry::Object(run, name))
    }
}

fn numbers<const N: usize>(text: &str) -> Option<[&str; N]> {
    text.split('-').collect::<Vec<_>>().try_into().ok()
}
