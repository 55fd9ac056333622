//! Elections that may lose records (KIP-966): if no member of the ISR or the ELR is alive, the replica with
//! the most complete log becomes the leader.
//!
//! ```text
//!   the topic allows it (unclean.leader.election.enable) ── all live replicas are asked for their log ends
//!   flush=os or flush=interval, ISR and ELR are empty ───── every former member must be back and answer
//!   otherwise ───────────────────────────────────────────── the partition waits for a member or an operator
//! ```
//!
//! The second case is an outage in which all nodes died at once. A replica that stopped uncleanly has left
//! the ELR, because the end of its log may be missing. In most cases nothing is missing, and what one replica
//! has lost another has kept.
//!
//! Invariant: an answer counts only for the leader epoch and the broker registration under which it was
//! given. A log without a leader does not change, and a broker that stops uncleanly registers anew.

use super::{Controller, Effect, Subject, propose_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::configs::{FlushMode, UNCLEAN_LEADER_ELECTION_ENABLE};
use strandline_metadata::{Command, Election, Image, MetadataVersion, Partition, TopicSettings};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicPartition};

/// Most partitions named in one question.
const ASKED_AT_ONCE: usize = 10_000;

/// The end of a replica's log, as the replica reports it. The greater one is the more complete log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Leader epoch of the last record; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
    pub end: Offset,
}

/// A broker's answer to [`Effect::AskLogEnds`] for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEndReport {
    pub broker_epoch: BrokerEpoch,
    /// The leader epoch, without a leader, in which the log was examined.
    pub leader_epoch: LeaderEpoch,
    pub log: LogEnd,
}

/// Reported log ends by partition and broker.
pub(super) type LogEndReports = BTreeMap<TopicPartition, BTreeMap<BrokerId, LogEndReport>>;

/// Returns the replica with the most complete log among those that are alive and have answered. Among equal
/// ones, it is the first in assignment order that is not draining.
pub fn most_complete_replica(
    image: &Image,
    partition: &Partition,
    reports: &BTreeMap<BrokerId, LogEndReport>,
) -> Option<BrokerId> {
    let log = |id: &BrokerId| {
        let report = reports.get(id)?;
        let counts =
            image.unfenced(*id, report.broker_epoch) && report.leader_epoch == partition.leader_epoch;
        counts.then_some(report.log)
    };
    let best = partition.replicas.iter().filter_map(log).max()?;
    let draining = |id: &BrokerId| image.broker(*id).is_some_and(|broker| broker.draining);
    let mut equals = partition.replicas.iter().filter(|id| log(id) == Some(best));
    let first = *equals.clone().next()?;
    Some(equals.find(|id| !draining(id)).copied().unwrap_or(first))
}

/// Replicas that may hold records that no other replica has; all replicas if the metadata has no record of
/// them.
fn former_members(image: &Image, tp: TopicPartition, partition: &Partition) -> BTreeSet<BrokerId> {
    let known = image.former_members.get(&tp).cloned();
    known.unwrap_or_else(|| partition.replicas.iter().copied().collect())
}

/// Returns the command for an unclean election ordered by an operator, for clusters in which some nodes run
/// the first version; others compare the logs. `unclean.leader.election.enable` only restricts elections that
/// nobody ordered, so the batch sets it for this election and restores it afterwards. The second response is
/// the election's. `None` if there is no such topic.
pub fn unclean_election_command(image: &Image, tp: TopicPartition) -> Option<Command> {
    let key: Arc<str> = UNCLEAN_LEADER_ELECTION_ENABLE.into();
    let alter = |value: Option<Arc<str>>| Command::AlterTopicConfigs {
        topic: tp.topic,
        unset: value.is_none().then(|| key.clone()).into_iter().collect(),
        set: value.map(|value| (key.clone(), value)).into_iter().collect(),
    };
    let before = image.topics.get(&tp.topic)?.configs.get(&key).cloned();
    let elect = Command::ElectLeader { tp, kind: Election::Unclean };
    Some(Command::Batch(vec![alter(Some("true".into())), elect, alter(before)]))
}

/// Returns the replicas whose answers an election of this partition needs, or `None` if there may be no
/// election.
fn needed(image: &Image, tp: TopicPartition, partition: &Partition) -> Option<BTreeSet<BrokerId>> {
    let topic = image.topics.get(&tp.topic)?;
    let settings = TopicSettings::from_configs(&topic.configs, partition.target_replication());
    let alive = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.fenced);
    if partition.isr.iter().chain(&partition.elr).any(alive) {
        return None;
    }
    if settings.unclean_leader_election {
        return Some(BTreeSet::new());
    }
    let all_stopped = partition.isr.is_empty() && partition.elr.is_empty();
    let former = former_members(image, tp, partition);
    (settings.log.flush != FlushMode::Ack && all_stopped && former.iter().all(alive)).then_some(former)
}

impl Controller {
    /// Handles a broker's report about the ends of its logs.
    pub fn log_ends(&mut self, id: BrokerId, reports: Vec<(TopicPartition, LogEndReport)>) {
        for (tp, report) in reports {
            if self.index.leaderless.contains_key(&tp) {
                self.reports.entry(tp).or_default().insert(id, report);
            }
        }
    }

    /// Asks for log ends and elects leaders for partitions without one, where that is allowed.
    pub(super) fn elect_unclean(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let leaderless = &self.index.leaderless;
        self.reports.retain(|tp, _| leaderless.contains_key(tp));
        let (mut commands, mut questions) = (vec![], BTreeMap::<BrokerId, Vec<TopicPartition>>::new());
        let nobody = BTreeMap::new();
        for (&tp, &since_ms) in leaderless {
            if commands.len() == self.config.balance_batch {
                break;
            }
            let Some(partition) = image.partition(tp) else { continue };
            let Some(needed) = needed(image, tp, partition) else { continue };
            let waited_ms = now_ms.saturating_sub(since_ms);
            if needed.is_empty() && waited_ms < self.config.unclean_after_ms {
                continue; // A member that holds everything may be about to come back.
            }
            if image.metadata_version < MetadataVersion::V2 {
                // Nodes of the first version neither answer the question nor know the command.
                if needed.is_empty() && self.proposals.is_due(Subject::Leader(tp), now_ms) {
                    commands.push(Command::ElectLeader { tp, kind: Election::Unclean });
                }
                continue;
            }
            let reports = self.reports.get(&tp).unwrap_or(&nobody);
            let has_answered = |id: &BrokerId| {
                reports.get(id).is_some_and(|report| {
                    image.unfenced(*id, report.broker_epoch) && report.leader_epoch == partition.leader_epoch
                })
            };
            let alive = |id: &&BrokerId| image.broker(**id).is_some_and(|broker| !broker.fenced);
            let silent: Vec<BrokerId> =
                partition.replicas.iter().filter(alive).filter(|id| !has_answered(id)).copied().collect();
            // A replica that does not answer may have the best log, so it is waited for, but only for a
            // limited time.
            let patient = waited_ms < self.config.unclean_after_ms + self.config.log_end_patience_ms;
            if (silent.is_empty() || !patient)
                && needed.iter().all(has_answered)
                && let Some(leader) = most_complete_replica(image, partition, reports)
            {
                if self.proposals.is_due(Subject::Leader(tp), now_ms) {
                    commands.push(Command::RecoverPartition {
                        tp,
                        partition_epoch: partition.partition_epoch,
                        leader,
                        broker_epoch: reports[&leader].broker_epoch,
                        ordered: false,
                    });
                }
                continue;
            }
            silent.into_iter().for_each(|id| questions.entry(id).or_default().push(tp));
        }
        propose_all(commands, effects);
        for (id, mut partitions) in questions {
            let Some(broker) = image.broker(id) else { continue };
            if self.proposals.is_due(Subject::LogEnds(id), now_ms) {
                partitions.truncate(ASKED_AT_ONCE);
                effects.push(Effect::AskLogEnds { id, endpoint: broker.endpoints.peer.clone(), partitions });
            }
        }
    }
}
