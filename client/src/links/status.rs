//! The state and progress of a link.

use super::{LinkSettings, non_empty};
use std::fmt;
use std::time::Duration;
use strandline_wire::v1;

/// The state of a topic in a link, which decides where clients write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LinkState {
    /// Records are copied from there, and clients cannot write here.
    Copying,
    /// Records are copied from there until the ends match. Writes wait.
    Closing,
    /// Clients write here, and records are copied there.
    Open,
    /// Writes wait until the other side has all records.
    Returning,
}

impl LinkState {
    pub(super) fn parse(wire: v1::LinkTopicState) -> Self {
        match wire {
            v1::LinkTopicState::Copying => LinkState::Copying,
            v1::LinkTopicState::Closing => LinkState::Closing,
            v1::LinkTopicState::Open => LinkState::Open,
            v1::LinkTopicState::Returning => LinkState::Returning,
        }
    }
}

impl fmt::Display for LinkState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            LinkState::Copying => "copying",
            LinkState::Closing => "closing",
            LinkState::Open => "open",
            LinkState::Returning => "returning",
        })
    }
}

/// A link with its progress. Returned by [`Links::status`](super::Links::status).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkStatus {
    /// The settings, without the login.
    pub settings: LinkSettings,
    /// Id of the other cluster.
    pub cluster_id_there: String,
    /// Description of the login, without secrets.
    pub login: String,
    /// Whether copying is paused.
    pub paused: bool,
    /// Time without writes there after which a closing topic opens.
    pub quiet: Duration,
    /// Whether an access rule there denies writes to open topics.
    pub fence: bool,
    /// Whether open topics are copied back.
    pub way_back: bool,
    /// The topics, ordered by name.
    pub topics: Vec<LinkTopic>,
    /// Whether the other cluster's topics have not been listed yet, so that `topics` may lack some.
    pub listing: bool,
    /// The groups, ordered by name.
    pub groups: Vec<LinkGroup>,
    /// Conditions of the whole link, such as an unreachable broker.
    pub problems: Vec<String>,
    /// Sums over the nodes, each since its start.
    pub counters: LinkCounters,
    /// Nodes that did not respond. The partitions that they lead have no progress.
    pub silent_nodes: Vec<u64>,
}

/// Counters of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkCounters {
    /// Bytes copied from there.
    pub bytes_in: u64,
    /// Bytes copied back.
    pub bytes_out: u64,
    /// Offsets that were cut here because the other side does not have them, including markers and aborted records.
    pub cut_records: u64,
    /// Offsets that were deleted before they were copied, in either direction. Not each of them had a record.
    pub missed_records: u64,
    /// Writes of others there after the cutover.
    pub stray_writes: u64,
}

/// A topic in a link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTopic {
    /// Name of the topic, on both sides.
    pub name: String,
    /// Its state here.
    pub state: LinkState,
    /// Reason why none of its partitions is copied.
    pub stopped: Option<String>,
    /// A remark, for example that it should be copied again.
    pub note: Option<String>,
    /// Whether the link's rule that denies writes there may be in place. It is removed once the topic is copying.
    pub fenced_there: bool,
    /// All partitions, in order.
    pub partitions: Vec<LinkPartition>,
}

/// The progress of a partition. "Behind" is about the copy, which is here while the topic is copying or closing, and
/// there otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkPartition {
    /// Number of the partition.
    pub partition: i32,
    /// The node that has reported. `None` if no leader has; the other fields except `opened_at` are unknown then.
    pub leader: Option<u64>,
    /// First offset here.
    pub log_start: i64,
    /// End of the log here.
    pub log_end: i64,
    /// End of the acknowledged records here.
    pub high_watermark: i64,
    /// Whether the two logs have been compared and are equal.
    pub joined: bool,
    /// End of the log there, as last seen.
    pub end_there: Option<i64>,
    /// Both clusters have the records below this offset. A loss of the open side costs those from here on.
    pub safe_offset: Option<i64>,
    /// Offsets that the copy lacks, as last seen.
    pub records_behind: Option<u64>,
    /// The copy is known to have all records that are older than this. Grows while the other side is unreachable.
    pub behind: Option<Duration>,
    /// The copy here is known to lack records, and has never had all that existed when its topic was created here.
    pub in_first_pass: bool,
    /// Reason why it needs an operator.
    pub stopped: Option<String>,
    /// Reason why it makes no progress for now.
    pub waiting: Option<String>,
    /// Number of records that [`Links::verify`](super::Links::verify) has compared at this leader.
    pub verified_offsets: u64,
    /// End of the log when the topic was last opened.
    pub opened_at: Option<i64>,
    /// While the topic is closing: producers that have written there lately.
    pub writers_there: Vec<String>,
}

/// A consumer group in a link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkGroup {
    /// Name of the group.
    pub name: String,
    /// Whether the group has moved here. Its offsets are copied from the side on which it runs.
    pub runs_here: bool,
    /// Number of its members here.
    pub members_here: u32,
    /// Number of its members there, if known.
    pub members_there: Option<u32>,
    /// Time since its offsets were last copied.
    pub synced_ago: Option<Duration>,
    /// Reason why its offsets are not copied.
    pub problem: Option<String>,
}

impl LinkStatus {
    /// Returns the topic with this name.
    pub fn topic(&self, name: &str) -> Option<&LinkTopic> {
        self.topics.iter().find(|topic| topic.name == name)
    }

    /// Offsets that the copies of all topics lack, as far as known.
    pub fn records_behind(&self) -> u64 {
        self.topics.iter().map(LinkTopic::records_behind).fold(0, u64::saturating_add)
    }

    /// The time span of records that a loss of the open side would cost at most. `None` if it is unknown for a
    /// partition, or topics may be [missing](Self::listing).
    pub fn behind(&self) -> Option<Duration> {
        if self.listing {
            return None;
        }
        self.topics.iter().try_fold(Duration::ZERO, |most, topic| Some(most.max(topic.behind()?)))
    }

    /// Whether a topic or a partition needs an operator.
    pub fn is_stopped(&self) -> bool {
        self.topics.iter().any(LinkTopic::is_stopped)
    }

    pub(super) fn parse(wire: v1::LinkInfo) -> Self {
        let v1::LinkCounters { bytes_in, bytes_out, cut_records, missed_records, stray_writes } =
            wire.counters.unwrap_or_default();
        let group = |group: v1::LinkGroupInfo| LinkGroup {
            name: group.name,
            runs_here: group.runs_here,
            members_here: group.members_here,
            members_there: group.members_there,
            synced_ago: group.synced_ms_ago.map(Duration::from_millis),
            problem: non_empty(group.problem),
        };
        LinkStatus {
            settings: LinkSettings::parse(wire.settings.unwrap_or_default()),
            cluster_id_there: wire.cluster_id_there,
            login: wire.login,
            paused: wire.paused,
            listing: wire.listing,
            quiet: Duration::from_millis(wire.quiet_ms),
            fence: wire.fence,
            way_back: wire.way_back,
            topics: wire.topics.into_iter().map(LinkTopic::parse).collect(),
            groups: wire.groups.into_iter().map(group).collect(),
            problems: wire.problems,
            counters: LinkCounters { bytes_in, bytes_out, cut_records, missed_records, stray_writes },
            silent_nodes: wire.silent_nodes,
        }
    }
}

impl LinkTopic {
    /// Offsets that the copies of its partitions lack, as far as known.
    pub fn records_behind(&self) -> u64 {
        self.partitions.iter().filter_map(|partition| partition.records_behind).fold(0, u64::saturating_add)
    }

    /// The longest [`behind`](LinkPartition::behind) of its partitions. `None` if one is unknown.
    pub fn behind(&self) -> Option<Duration> {
        self.partitions.iter().try_fold(Duration::ZERO, |most, partition| Some(most.max(partition.behind?)))
    }

    /// The part of its offsets that [`Links::verify`](super::Links::verify) has compared at the present leaders, from 0
    /// to 1. `None` if it is empty.
    pub fn verified_share(&self) -> Option<f64> {
        let mut verified = 0.0;
        let mut all = 0.0;
        for partition in &self.partitions {
            let end = partition.high_watermark.max(partition.end_there.unwrap_or(0));
            let offsets = end.saturating_sub(partition.log_start).max(0) as f64;
            (verified, all) = (verified + offsets.min(partition.verified_offsets as f64), all + offsets);
        }
        (all > 0.0).then(|| verified / all)
    }

    /// Whether the topic or one of its partitions needs an operator.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_some() || self.partitions.iter().any(|partition| partition.stopped.is_some())
    }

    fn parse(wire: v1::LinkTopicInfo) -> Self {
        let partition = |wire: v1::LinkPartitionInfo| LinkPartition {
            partition: wire.partition,
            leader: wire.leader,
            log_start: wire.log_start,
            log_end: wire.log_end,
            high_watermark: wire.high_watermark,
            joined: wire.joined,
            end_there: wire.end_there,
            safe_offset: wire.safe_offset,
            records_behind: wire.records_behind,
            behind: wire.behind_ms.map(Duration::from_millis),
            in_first_pass: wire.in_first_pass,
            stopped: non_empty(wire.stopped),
            waiting: non_empty(wire.waiting),
            verified_offsets: wire.verified_offsets,
            opened_at: wire.opened_at.filter(|end| *end >= 0),
            writers_there: wire.writers_there,
        };
        LinkTopic {
            state: LinkState::parse(wire.state()),
            name: wire.name,
            stopped: non_empty(wire.stopped),
            note: non_empty(wire.note),
            fenced_there: wire.fenced_there,
            partitions: wire.partitions.into_iter().map(partition).collect(),
        }
    }
}
