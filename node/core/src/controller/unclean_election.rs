//! Elections that may lose records (KIP-966): if no member of the ISR or the ELR is alive, the replica with
//! the most complete log becomes the leader.
//!
//! ```text
//!   the topic allows it (unclean.leader.election.enable) ── all live replicas are asked for their log ends
//!   flush=os or flush=interval, ISR and ELR are empty ───── every former member must be back and respond
//!   otherwise ───────────────────────────────────────────── see `log_comparison`; or an operator decides
//! ```
//!
//! The second case is an outage in which all nodes died at once. A replica that stopped uncleanly has left
//! the ELR, because the end of its log may be missing. In most cases nothing is missing, and what one replica
//! has lost another has kept.
//!
//! Invariant: a report counts only for the leader epoch and the broker registration under which it was
//! given. A log without a leader does not change, and a broker that stops uncleanly registers anew.

use super::log_comparison::{Comparison, Winner};
use super::{Controller, Effect, ProposalKey, propose_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::configs::{FlushMode, UNCLEAN_LEADER_ELECTION_ENABLE};
use strandline_metadata::version::{LOG_COMPARISON_SINCE, LOG_END_REPORTS_SINCE};
use strandline_metadata::{Command, Election, Image, Partition, TopicSettings};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};

/// Most partitions named in one request.
const ASKED_AT_ONCE: usize = 10_000;

/// The end of a replica's log, as the replica reports it. The greater one is the more complete log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Leader epoch of the last record; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
    pub end: Offset,
}

/// A broker's response to [`Effect::AskLogEnds`] for one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogEndReport {
    pub broker_epoch: BrokerEpoch,
    /// The leader epoch, without a leader, in which the log was examined.
    pub leader_epoch: LeaderEpoch,
    pub log: LogEnd,
    /// The ends of the newest epochs before the last one.
    pub earlier: Vec<LogEnd>,
    /// The replica knows that records may be missing after the end.
    pub has_lost_end: bool,
    /// The broker knows that it has started from an older copy of its data directory.
    pub is_older_copy: bool,
    /// The high watermark that the replica knows, and the epoch in which it learnt it. One from before a crash may be
    /// above the end.
    pub high_watermark: (Offset, LeaderEpoch),
    /// When the report arrived, by the controller's clock.
    pub received_ms: u64,
}

impl LogEndReport {
    fn is_valid(&self, image: &Image, partition: &Partition, from: BrokerId) -> bool {
        image.unfenced(from, self.broker_epoch) && self.leader_epoch == partition.leader_epoch
    }

    /// The offset up to which records were visible, if the replica knows one of the history since `unclean_epoch`.
    pub fn visible_end(&self, unclean_epoch: LeaderEpoch) -> Option<Offset> {
        let (offset, learnt_in) = self.high_watermark;
        if learnt_in >= unclean_epoch { Some(offset) } else { None }
    }

    /// Whether this log is longer than one that ends at `base`, and has all of that one's acknowledged records.
    pub(super) fn extends(&self, base: LogEnd, unclean_epoch: LeaderEpoch) -> bool {
        let mut epoch_ends = self.earlier.iter().chain([&self.log]);
        let has_last_record = epoch_ends.any(|own| own.last_epoch == base.last_epoch && own.end >= base.end);
        let visible = self.visible_end(unclean_epoch).unwrap_or_default();
        self.log.end > base.end
            // Older records may be those that the unclean election has given up, unless they were visible after it.
            && (self.log.last_epoch >= Some(unclean_epoch) || visible >= self.log.end)
            && (has_last_record || visible >= base.end)
    }
}

/// Reported log ends by partition and broker.
pub(super) type LogEndReports = BTreeMap<TopicPartition, BTreeMap<BrokerId, LogEndReport>>;

/// Returns the replica with the most complete log among those that are alive and have responded. Among equal
/// ones, it is the first in assignment order that is not draining.
pub fn most_complete_replica(
    image: &Image,
    partition: &Partition,
    reports: &BTreeMap<BrokerId, LogEndReport>,
) -> Option<BrokerId> {
    let mut best = None;
    let mut best_rank: Option<(LogEnd, bool)> = None;
    for &id in &partition.replicas {
        let Some(report) = reports.get(&id) else { continue };
        let rank = Some((report.log, !image.is_draining(id)));
        if report.is_valid(image, partition, id) && rank > best_rank {
            best = Some(id);
            best_rank = rank;
        }
    }
    best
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
    let before = image.topics.get(&tp.topic)?.configs.get(UNCLEAN_LEADER_ELECTION_ENABLE).cloned();
    Some(Command::Batch(vec![
        set_unclean_election(tp.topic, Some("true".into())),
        Command::ElectLeader { tp, kind: Election::Unclean },
        set_unclean_election(tp.topic, before),
    ]))
}

/// Returns the command that sets a topic's `unclean.leader.election.enable`, or unsets it.
fn set_unclean_election(topic: TopicId, value: Option<Arc<str>>) -> Command {
    let key: Arc<str> = UNCLEAN_LEADER_ELECTION_ENABLE.into();
    match value {
        Some(value) => {
            Command::AlterTopicConfigs { topic, set: [(key, value)].into(), unset: BTreeSet::new() }
        }
        None => Command::AlterTopicConfigs { topic, set: BTreeMap::new(), unset: [key].into() },
    }
}

/// Returns the replicas whose reports an unclean election of this partition requires, or `None` if its settings allow
/// no such election now. The set is empty if the topic allows unclean elections.
fn required_reports(
    image: &Image,
    tp: TopicPartition,
    partition: &Partition,
    settings: &TopicSettings,
) -> Option<BTreeSet<BrokerId>> {
    if partition.isr.iter().chain(&partition.elr).any(|id| image.is_alive(*id)) {
        return None;
    }
    if settings.unclean_leader_election {
        return Some(BTreeSet::new());
    }
    let all_stopped = partition.isr.is_empty() && partition.elr.is_empty();
    if settings.log.flush == FlushMode::Ack || !all_stopped {
        return None;
    }
    let former = former_members(image, tp, partition);
    if former.iter().all(|id| image.is_alive(*id)) { Some(former) } else { None }
}

impl Controller {
    /// Handles a broker's report about the ends of its logs.
    pub fn log_ends(&mut self, id: BrokerId, reports: Vec<(TopicPartition, LogEndReport)>) {
        // A broker that has just started leaves out the partitions that it has not opened yet.
        self.proposals.at.remove(&ProposalKey::LogEnds(id));
        for (tp, report) in reports {
            if self.index.leaderless.contains_key(&tp) {
                self.reports.entry(tp).or_default().insert(id, report);
            }
        }
    }

    /// Asks for log ends and elects leaders for partitions without one, where that is allowed.
    pub(super) fn elect_by_logs(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let leaderless = &self.index.leaderless;
        self.reports.retain(|tp, _| leaderless.contains_key(tp));
        let mut commands = vec![];
        let mut requests = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for (&tp, &since_ms) in leaderless {
            if commands.len() == self.config.hand_over_batch {
                break;
            }
            let Some(partition) = image.partition(tp) else { continue };
            match self.election(image, tp, partition, now_ms.saturating_sub(since_ms), now_ms) {
                Step::Elect(command) => {
                    if self.proposals.is_due(ProposalKey::Election(tp, partition.partition_epoch), now_ms) {
                        commands.push(*command);
                    }
                }
                Step::Ask(silent) => {
                    for id in silent {
                        requests.entry(id).or_default().push(tp);
                    }
                }
                Step::Wait => {}
            }
        }
        propose_all(commands, effects);
        for (id, mut partitions) in requests {
            let Some(broker) = image.broker(id) else { continue };
            if self.proposals.is_due(ProposalKey::LogEnds(id), now_ms) {
                partitions.truncate(ASKED_AT_ONCE);
                effects.push(Effect::AskLogEnds { id, endpoint: broker.endpoints.peer.clone(), partitions });
            }
        }
    }

    /// Decides the next step for a partition that has had no leader for `waited_ms`.
    fn election(
        &self,
        image: &Image,
        tp: TopicPartition,
        partition: &Partition,
        waited_ms: u64,
        now_ms: u64,
    ) -> Step {
        let Some(topic) = image.topics.get(&tp.topic) else { return Step::Wait };
        let settings = TopicSettings::from_configs(&topic.configs, partition.target_replication());
        let mut required = required_reports(image, tp, partition, &settings);
        let is_allowed_by_topic = required.as_ref().is_some_and(BTreeSet::is_empty);
        if is_allowed_by_topic && waited_ms < self.config.unclean_after_ms {
            // A member that holds everything may be about to come back.
            required = None;
        }
        if required.is_none() && image.metadata_version < LOG_COMPARISON_SINCE {
            return Step::Wait;
        }
        if image.metadata_version < LOG_END_REPORTS_SINCE {
            // Nodes of the first version neither report their log ends nor know the command.
            if required.is_some_and(|required| required.is_empty()) {
                return Step::Elect(Box::new(Command::ElectLeader { tp, kind: Election::Unclean }));
            }
            return Step::Wait;
        }

        let no_reports = BTreeMap::new();
        let all = self.reports.get(&tp).unwrap_or(&no_reports);
        let valid = all.iter().filter(|(id, report)| report.is_valid(image, partition, **id));
        let reports: BTreeMap<_, _> = valid.map(|(id, report)| (*id, report)).collect();
        let mut silent = partition.replicas.clone();
        silent.retain(|id| image.is_alive(*id) && !reports.contains_key(id));
        let winner = if let Some(required) = required {
            if required.iter().any(|id| !reports.contains_key(id)) {
                return Step::Ask(silent);
            }
            // A silent replica may have the best log, so it is waited for, but only for a limited time.
            let timeout_ms = self.config.unclean_after_ms + self.config.log_end_patience_ms;
            if !silent.is_empty() && waited_ms < timeout_ms {
                return Step::Ask(silent);
            }
            most_complete_replica(image, partition, all).map(Winner::Incomplete)
        } else {
            let logs = Comparison { image, tp, partition, reports };
            logs.winner(settings.unclean_leader_election, &self.config, now_ms)
        };
        let Some(winner) = winner else { return Step::Ask(silent) };

        let (Winner::Complete(leader) | Winner::Incomplete(leader)) = winner;
        let report = &all[&leader];
        assert!(
            report.is_valid(image, partition, leader),
            "{tp}: broker {leader} wins with an outdated report"
        );
        let broker_epoch = report.broker_epoch;
        let partition_epoch = partition.partition_epoch;
        let command = match winner {
            Winner::Complete(_) => Command::ElectCompared { tp, partition_epoch, leader, broker_epoch },
            Winner::Incomplete(_) => {
                Command::RecoverPartition { tp, partition_epoch, leader, broker_epoch, ordered: false }
            }
        };
        Step::Elect(Box::new(command))
    }
}

/// The next step for a partition without a leader.
enum Step {
    Elect(Box<Command>),
    /// Ask these replicas for their log ends.
    Ask(Vec<BrokerId>),
    Wait,
}
