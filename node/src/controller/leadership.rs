//! Elections that an administrator orders: of an in-sync replica, or of one that may lack records.

use super::waits::target;
use super::wording::name;
use super::{Controller, log_ends};
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::{
    LogEndReport, admin_commands, most_complete_replica, unclean_election_command,
};
use strandline_metadata::version::LOG_END_REPORTS_SINCE;
use strandline_metadata::{BrokerState, Command, Election, Image, Partition, Rejection, Response};
use strandline_record::{BrokerId, Offset, TopicPartition};

const DEADLINE: Duration = Duration::from_secs(15);
/// Attempts to make a chosen replica the leader of a partition that changes meanwhile.
const ORDER_ATTEMPTS: usize = 5;

/// A replica that could lead a partition of which no member of the ISR or the ELR is alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncleanChoice {
    pub node: BrokerId,
    /// Log end offset of this replica.
    pub log_end: Offset,
    /// The highest high watermark that a living replica knows. Records from `log_end` up to it would be lost;
    /// there may be more.
    pub high_watermark: Option<Offset>,
    /// The replica with the most complete log, which an unclean election chooses.
    pub best: bool,
}

impl Controller {
    /// Moves the leadership of a partition to an in-sync replica; `None`: to the preferred one. A chosen leader
    /// becomes the preferred one and the partition is pinned, otherwise it would lose the leadership again within seconds.
    pub async fn elect(&self, tp: TopicPartition, chosen: Option<BrokerId>) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let mut image = self.context.image();
        let partition = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
        let to = chosen.unwrap_or_else(|| preferred_leader(&image, partition));
        if let Some(why) = obstacle(&image, partition, to) {
            let why = format!("node {to} cannot lead {}: {why}", name(&image, tp));
            return Err(ServeError::Rejected(Rejection::Invalid(why)));
        }
        if chosen.is_none() {
            return self.propose_and_wait(Command::ElectLeader { tp, kind: Election::To(to) }).await;
        }
        // The controller may change the partition at the same moment, so that only a part of the order is applied.
        let mut why = "the partition keeps changing".to_owned();
        for _ in 0..ORDER_ATTEMPTS {
            let responses = self.propose_batch(admin_commands::choose_leader(&image, tp, to)).await?;
            image = self.context.image();
            let partition = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
            let is_applied = !responses.iter().any(|response| matches!(response, Response::Rejected(_)));
            if is_applied && partition.leader == Some(to) && target(partition)[0] == to {
                return Ok(());
            }
            if let Some(obstacle) = obstacle(&image, partition, to) {
                why = obstacle;
                break;
            }
        }
        Err(ServeError::ProposalUnknown(format!(
            "node {to} may not stay the leader of {}: {why}",
            name(&image, tp)
        )))
    }

    /// Moves the leadership of a partition to its [`preferred_leader`].
    pub async fn elect_preferred(&self, tp: TopicPartition) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let partition = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
        let to = preferred_leader(&image, partition);
        self.propose_and_wait(Command::ElectLeader { tp, kind: Election::To(to) }).await
    }

    /// Returns the replicas that an unclean election of this partition could choose, the most complete log first.
    pub async fn unclean_choices(&self, tp: TopicPartition) -> Result<Vec<UncleanChoice>, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let partition = leaderless(&image, tp)?;
        require_log_end_reports(&image)?;
        let reports = self.log_ends(&image, tp, partition).await;
        let high_watermark =
            reports.values().map(|report| report.high_watermark.0).max().filter(|end| end.0 > 0);
        let best = most_complete_replica(&image, partition, &reports);
        let choice = |(id, report): (&BrokerId, &LogEndReport)| UncleanChoice {
            node: *id,
            log_end: report.log.end,
            high_watermark,
            best: best == Some(*id),
        };
        let mut choices: Vec<UncleanChoice> = reports.iter().map(choice).collect();
        choices
            .sort_by_key(|choice| (!choice.best, std::cmp::Reverse(reports[&choice.node].log), choice.node));
        Ok(choices)
    }

    /// Elects the living replica with the most complete log even though it may lack acknowledged records, if no
    /// eligible replica is alive. This happens whether or not the topic allows unclean elections.
    pub async fn force_election(&self, tp: TopicPartition) -> Result<(), ServeError> {
        self.elect_unclean(tp, None).await
    }

    /// Elects a living replica although records may be lost: `to`, or the one with the most complete log.
    pub async fn elect_unclean(&self, tp: TopicPartition, to: Option<BrokerId>) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let partition = leaderless(&image, tp)?;
        if image.metadata_version < LOG_END_REPORTS_SINCE {
            return self.force_any_election(&image, tp).await;
        }
        let reports = self.log_ends(&image, tp, partition).await;
        let leader = match to {
            Some(to) if reports.contains_key(&to) => to,
            Some(to) => {
                let why = format!("node {to} has not reported the end of its log of {}", name(&image, tp));
                return Err(ServeError::Rejected(Rejection::Invalid(why)));
            }
            None => most_complete_replica(&image, partition, &reports)
                .ok_or(ServeError::Rejected(Rejection::NoEligibleReplica))?,
        };
        let command = Command::RecoverPartition {
            tp,
            partition_epoch: partition.partition_epoch,
            leader,
            broker_epoch: reports[&leader].broker_epoch,
            ordered: true,
        };
        self.propose_and_wait(command).await
    }

    /// Asks all living replicas for the ends of their logs.
    async fn log_ends(
        &self,
        image: &Image,
        tp: TopicPartition,
        partition: &Partition,
    ) -> BTreeMap<BrokerId, LogEndReport> {
        let alive =
            partition.replicas.iter().filter_map(|id| image.broker(*id)).filter(|broker| !broker.fenced);
        let asked = alive.map(|broker| async move {
            match log_ends::ask(&self.context, broker.id, &broker.endpoints.peer, &[tp]).await {
                Ok(reports) => reports.into_iter().find(|(of, _)| *of == tp).map(|(_, of)| (broker.id, of)),
                Err(error) => {
                    tracing::warn!(partition = %tp, %error, "cannot ask a node for its log end; the election continues without it");
                    None
                }
            }
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Elects any living replica while there may be nodes of the first version, which do not report their log
    /// ends.
    async fn force_any_election(&self, image: &Image, tp: TopicPartition) -> Result<(), ServeError> {
        let order = unclean_election_command(image, tp).ok_or(ServeError::UnknownPartition)?;
        match self.context.metadata.propose(order, DEADLINE).await? {
            Response::Batch(responses) => match responses.into_iter().nth(1) {
                Some(Response::Rejected(rejection)) => Err(ServeError::Rejected(rejection)),
                _ => {
                    self.wait_for_own_change().await;
                    Ok(())
                }
            },
            other => Err(ServeError::ProposalUnknown(format!("unexpected response {other:?}"))),
        }
    }
}

/// Refuses elections that compare logs while the cluster may have nodes that know none.
pub(super) fn require_log_end_reports(image: &Image) -> Result<(), ServeError> {
    if image.metadata_version >= LOG_END_REPORTS_SINCE {
        return Ok(());
    }
    Err(ServeError::InvalidRequest(
        "nodes report their log ends from metadata version 2 on; run `strandline cluster upgrade` when all nodes run \
         this release"
            .to_owned(),
    ))
}

pub(super) fn leaderless(image: &Image, tp: TopicPartition) -> Result<&Arc<Partition>, ServeError> {
    let partition = image.partition(tp).ok_or(ServeError::UnknownPartition)?;
    match partition.leader {
        None => Ok(partition),
        Some(_) => Err(ServeError::Rejected(Rejection::Invalid("the partition has a leader".to_owned()))),
    }
}

/// The first replica that all clients can reach, or else the first of all.
pub fn preferred_leader(image: &Image, partition: &Partition) -> BrokerId {
    let reachable = partition.replicas.iter().copied().find(|id| !image.lacking_listener.contains(id));
    reachable.unwrap_or(partition.replicas[0])
}

/// The reason why this broker cannot be made the leader.
fn obstacle(image: &Image, partition: &Partition, to: BrokerId) -> Option<String> {
    if !partition.replicas.contains(&to) {
        let nodes: Vec<String> = partition.replicas.iter().map(ToString::to_string).collect();
        return Some(format!("it has no replica of it. Nodes with a replica: {}", nodes.join(", ")));
    }
    if image.broker(to).is_none_or(|broker| broker.fenced) {
        return Some("it is down".to_owned());
    }
    if let Some(slowness) = image.slowness_or_demotion(to) {
        return Some(format!("it is slow: {slowness}. Wait until it has recovered"));
    }
    if image.refuses_leadership(to) {
        return Some(format!("it is being drained. Run `strandline cluster drain {to} --undo` first"));
    }
    // The controller would hand the leadership to a replica with more room at once.
    let state = image.broker_state(to);
    let has_more_room = |id: &BrokerId| image.broker_state(*id) < state && !image.refuses_leadership(*id);
    if state == BrokerState::Full && partition.leader != Some(to) {
        return Some("its disk takes no records. Free space first".to_owned());
    }
    if state != BrokerState::Up && partition.isr.iter().any(has_more_room) {
        return Some(
            "its disk is nearly full, and another replica has more room. Free space first".to_owned(),
        );
    }
    (!partition.isr.contains(&to)).then(|| "its replica is not in sync yet. Wait until it is".to_owned())
}
