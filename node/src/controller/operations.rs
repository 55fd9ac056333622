//! Operations of an administrator on replicas and nodes. Any node accepts them: they are decided with the current
//! image and proposed to Raft, and the controller carries them out. `leadership` has the elections.

use super::Controller;
use super::log_ends;
use super::space::no_room;
use super::wording::count;
use crate::error::ServeError;
use prost::Message as _;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::plan::{Scope, plan_moves};
use strandline_core::controller::reassignment::{self, DrainProgress};
use strandline_core::controller::restoration;
use strandline_metadata::balancing::PlacementRule;
use strandline_metadata::version::{
    BALANCING_SINCE, CORDON_SINCE, INTENDED_REPLICAS_SINCE, ORDERED_REASSIGNMENTS_SINCE, STANDBY_SINCE,
};
use strandline_metadata::{Command, Delta, Image, MetadataVersion, Partition, Rejection, Response, machine};
use strandline_record::{BrokerId, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::{DiskReport, NodeReport};

const DEADLINE: Duration = Duration::from_secs(15);
const REPORT_DEADLINE: Duration = Duration::from_secs(2);
/// Maximum commands in one Raft entry.
const BATCH: usize = 1_000;

/// A change of the replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    pub tp: TopicPartition,
    /// Name of the topic.
    pub topic: Arc<str>,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
}

/// A move under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MoveProgress {
    pub change: Move,
    /// The new replicas are copying. Otherwise the move waits until another one has finished.
    pub copying: bool,
    /// Bytes that the new replicas still have to copy, if the nodes concerned have responded.
    pub bytes_left: Option<u64>,
    /// Why the partition moves: `restore`, `drain`, or the name of a [`PlacementRule`].
    pub rule: &'static str,
}

impl Controller {
    /// Sets how many replicas a topic, or one of its partitions, should have, and returns the moves that
    /// establish them. The controller chooses the nodes, so the moves may differ if the cluster changes.
    pub async fn set_replication(
        &self,
        topic: &str,
        partition: Option<i32>,
        replicas: u32,
        dry_run: bool,
    ) -> Result<Vec<Move>, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        require_version(&image, "changing the number of replicas", INTENDED_REPLICAS_SINCE)?;
        let known = image.topic_by_name(topic).ok_or_else(|| ServeError::UnknownTopic(topic.to_owned()))?;
        let id = known.id;
        let nodes = image.counted_brokers().filter(|broker| !broker.draining).count();
        if replicas as usize > nodes {
            return Err(ServeError::InvalidReplication(format!(
                "{replicas} replicas need {replicas} nodes, and the cluster has {nodes}; add nodes first"
            )));
        }
        let command = Command::SetReplication { topic: id, partition: partition.map(PartitionId), replicas };
        let trial = try_out(&image, &command)?;
        let partitions =
            (0..known.partitions).filter(move |number| partition.is_none_or(|only| only == *number));
        let partitions =
            partitions.map(move |number| TopicPartition { topic: id, partition: PartitionId(number) });
        let conditions = self.conditions(&image).await;
        let planned = self.plan(move || restoration::plan(&trial, &conditions, partitions)).await?;
        if !dry_run {
            self.propose_all(vec![command]).await?;
        }
        Ok(moves_of(&image, planned))
    }

    /// Sets whether a node is cordoned. A cordoned node keeps its replicas and gets no new ones.
    pub async fn cordon(&self, id: BrokerId, cordoned: bool) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        require_version(&self.context.image(), "cordoning a node", CORDON_SINCE)?;
        self.propose_all(vec![Command::SetCordoned { id, cordoned }]).await
    }

    /// Moves the leadership away from a node, and with `replicas` the replicas as well. The node stays
    /// registered. [`Controller::undrain`] ends it. Returns the moves of replicas.
    pub async fn drain(&self, id: BrokerId, replicas: bool, dry_run: bool) -> Result<Vec<Move>, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let others = || image.brokers.values().filter(|b| b.id != id && !b.fenced && !b.draining);
        let command = match replicas {
            true => Command::SetDraining { id, draining: true },
            false => {
                require_version(&image, "draining a node of its leadership only", STANDBY_SINCE)?;
                Command::SetStandby { id, standby: true }
            }
        };
        let trial = try_out(&image, &command)?;
        if others().next().is_none() {
            return Err(ServeError::InvalidRequest(format!(
                "no other live node could take over from node {id}; start one first"
            )));
        }
        if !replicas && others().all(|other| image.refuses_leadership(other.id)) {
            let other = others().next().map_or(id, |other| other.id);
            return Err(ServeError::InvalidRequest(format!(
                "no other node could lead in place of node {id}, because all that run are drained of their leaders; end \
                 one of these drains first, for example with `strandline cluster drain {other} --undo`"
            )));
        }
        let mut moves = vec![];
        if replicas {
            let conditions = self.conditions(&image).await;
            let planned = self.plan(move || restoration::plan_drain(&trial, &conditions, id)).await?;
            if planned.without_room > 0 && !dry_run {
                return Err(no_room(id, planned.without_room));
            }
            moves = moves_of(&image, planned.moves);
            let lost = moves
                .iter()
                .filter(|change| restoration::loses_replicas(&image, change.tp, &change.to))
                .count();
            if lost > 0 && !dry_run {
                return Err(ServeError::InvalidRequest(format!(
                    "{} would have fewer replicas, because no other node can take those of node {id}. \
                     Add a node first, or hand over only the leadership with `strandline cluster drain {id} \
                     --leaders-only`. To remove node {id} all the same, run `strandline cluster remove-node {id}`",
                    count(lost, "partition")
                )));
            }
            moves.retain(|change| can_copy(&image, change));
        }
        if !dry_run {
            self.propose_all(vec![command]).await?;
        }
        Ok(moves)
    }

    /// Ends [`Controller::drain`]: the node leads again and takes new replicas. Moves under way continue. It also ends
    /// the mark of a slow or overloaded node.
    pub async fn undrain(&self, id: BrokerId) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let mut commands = vec![Command::SetDraining { id, draining: false }];
        if self.context.image().metadata_version >= STANDBY_SINCE {
            commands.push(Command::SetStandby { id, standby: false });
        }
        let image = self.context.image();
        if image.is_slow_or_demoted(id) || image.overload(id).is_some() {
            let change = strandline_metadata::slow::SlowChange::Forget;
            commands.push(Command::SetSlow { id, change, seen: image.index });
        }
        self.propose_all(commands).await
    }

    /// Returns the replicas and leaderships that a drained node still holds.
    pub async fn drain_progress(&self, id: BrokerId) -> DrainProgress {
        let progress = self.removal_progress(id).await;
        if progress.replicas_left == 0 {
            return progress;
        }
        let image = self.context.image();
        let conditions = self.recent_conditions(&image).await;
        reassignment::drain_progress_on(&image, &conditions, id)
    }

    /// Orders the moves that balancing would make, at once and also of partitions that a person has placed.
    pub async fn rebalance(&self, dry_run: bool) -> Result<Vec<Move>, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let conditions = self.conditions(&image).await;
        let now = image.clone();
        let planned = self.plan(move || plan_moves(&now, &conditions, Scope::ALL)).await?;
        if !dry_run {
            self.propose_all(planned.iter().flat_map(|change| change.order(&image)).collect()).await?;
        }
        Ok(moves_of(&image, planned.into_iter().map(|change| (change.tp, change.to)).collect()))
    }

    /// Computes a plan on its own thread: with thousands of partitions it would delay heartbeats.
    pub(super) async fn plan<T: Send + 'static>(
        &self,
        compute: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ServeError> {
        self.context.reads.run(compute).await.ok_or(ServeError::ShuttingDown)
    }

    /// The disks of the nodes that respond, with the space that new replicas may take up there if they tell it.
    pub(super) async fn disks(&self, image: &Image) -> BTreeMap<BrokerId, (DiskReport, Option<u64>)> {
        let asked = image.brokers.values().filter(|broker| !broker.fenced).map(|broker| async move {
            let ask = async {
                self.context
                    .peers
                    .client(broker.id, &broker.endpoints.peer)?
                    .report(ReportRequest::default())
                    .await
            };
            let reply = tokio::time::timeout(REPORT_DEADLINE, ask).await.ok()?.ok()?.into_inner();
            Some((broker.id, (NodeReport::decode(reply.report).ok()?.disk?, reply.disk_room_bytes)))
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Returns the moves under way: those that a person has ordered, and those that the controller makes to
    /// restore replicas, to drain a node or to balance the cluster.
    pub async fn moves(&self) -> Vec<MoveProgress> {
        let image = self.context.image();
        let is_moving = |tp: &TopicPartition, partition: &Partition| {
            partition.reassignment.is_some() || image.new_replicas.contains_key(tp)
        };
        let moving = image.partitions.iter().filter(|(tp, partition)| is_moving(tp, partition));
        let moving: Vec<_> = moving.map(|(tp, partition)| (*tp, partition.clone())).collect();
        let mut asked = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for (tp, partition) in &moving {
            for id in image.new_replicas(*tp).chain(partition.leader) {
                asked.entry(id).or_default().push(*tp);
            }
        }
        let sizes = log_ends::ask_sizes(&self.context, &image, &asked).await;
        let progress = moving.into_iter().filter_map(|(tp, partition)| {
            let new: Vec<BrokerId> = image.new_replicas(tp).collect();
            let whole = partition.leader.and_then(|leader| sizes.get(&(tp, leader)));
            let left = |id: &BrokerId| {
                let copied = sizes.get(&(tp, *id)).map_or(0, |size| size.bytes);
                whole.map(|whole| whole.bytes.saturating_sub(copied))
            };
            let from = partition.replicas.iter().copied().filter(|id| !new.contains(id)).collect();
            let change = Move {
                tp,
                topic: image.topics.get(&tp.topic)?.name.clone(),
                from,
                to: partition.reassignment.clone().unwrap_or_else(|| partition.replicas.clone()),
            };
            let bytes_left = new.iter().map(left).sum();
            let copying = reassignment::copies(&image, tp);
            Some(MoveProgress { change, copying, bytes_left, rule: rule_name(&image, tp, &partition) })
        });
        let mut progress: Vec<MoveProgress> = progress.collect();
        progress.sort_by(|a, b| by_name(&a.change).cmp(&by_name(&b.change)));
        progress
    }

    /// Cancels the ordered moves of a topic, or all of them, and returns their number. The controller
    /// continues restoring replicas and draining nodes: these end with [`Controller::set_replication`] and
    /// [`Controller::undrain`].
    pub async fn cancel_moves(&self, topic: Option<&str>) -> Result<usize, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        let only = match topic {
            Some(name) => {
                let known = image.topic_by_name(name);
                Some(known.ok_or_else(|| ServeError::UnknownTopic(name.to_owned()))?.id)
            }
            None => None,
        };
        let concerns = |tp: &TopicPartition| only.is_none_or(|only| only == tp.topic);
        let commands: Vec<Command> = match image.metadata_version >= ORDERED_REASSIGNMENTS_SINCE {
            true => {
                let ordered = image.replication.iter().flat_map(|(topic, replication)| {
                    let numbers = replication.ordered.keys();
                    numbers.map(|number| TopicPartition { topic: *topic, partition: *number })
                });
                ordered.filter(concerns).map(|tp| Command::OrderReassignment { tp, target: None }).collect()
            }
            false => {
                let moving = image.partitions.iter().filter(|(_, p)| p.reassignment.is_some());
                let moving = moving.filter(|(tp, _)| concerns(tp));
                moving.map(|(tp, partition)| reassignment::cancel(&image, *tp, partition)).collect()
            }
        };
        count_cancelled(self.propose_in_batches(commands).await?)
    }

    /// Proposes the commands, and waits until this node's image shows them.
    ///
    /// # Errors
    /// The first rejection. The other commands may have been applied.
    pub(super) async fn propose_all(&self, commands: Vec<Command>) -> Result<(), ServeError> {
        let is_single = commands.len() == 1;
        let rejected =
            self.propose_in_batches(commands).await?.into_iter().find_map(|response| match response {
                // One of several topics was deleted meanwhile.
                Response::Rejected(Rejection::UnknownTopic) if !is_single => None,
                Response::Rejected(rejection) => Some(rejection),
                _ => None,
            });
        rejected.map_or(Ok(()), |rejection| Err(ServeError::Rejected(rejection)))
    }

    /// Proposes the commands in as few entries as possible, waits until this node's image shows them, and returns the
    /// response to each.
    async fn propose_in_batches(&self, commands: Vec<Command>) -> Result<Vec<Response>, ServeError> {
        let mut responses = Vec::with_capacity(commands.len());
        for batch in commands.chunks(BATCH) {
            responses.extend(self.propose_batch(batch.to_vec()).await?);
        }
        Ok(responses)
    }

    /// Proposes the commands in one entry, waits until this node's image shows them, and returns the response to each.
    pub(super) async fn propose_batch(&self, commands: Vec<Command>) -> Result<Vec<Response>, ServeError> {
        match self.context.metadata.propose(Command::Batch(commands), DEADLINE).await? {
            Response::Batch(responses) => {
                self.wait_for_own_change().await;
                Ok(responses)
            }
            other => Err(ServeError::ProposalUnknown(format!("unexpected response {other:?}"))),
        }
    }
}

/// Whether a move has a source: replicas copy only from a leader.
pub(super) fn can_copy(image: &Image, change: &Move) -> bool {
    image.partition(change.tp).is_some_and(|partition| partition.leader.is_some())
}

/// Returns why a partition moves.
fn rule_name(image: &Image, tp: TopicPartition, partition: &Partition) -> &'static str {
    if let Some(rule) = image.move_rule(tp) {
        rule.name()
    } else if image.is_ordered(tp) {
        PlacementRule::Manual.name()
    } else if partition.replicas.iter().any(|id| image.broker(*id).is_some_and(|broker| broker.draining)) {
        "drain"
    } else {
        "restore"
    }
}

/// Returns the command that keeps balancing away from partitions that a person has placed, once all nodes know it.
pub(super) fn pin(image: &Image, topic: TopicId, numbers: Range<i32>) -> Option<Command> {
    let partitions = numbers.map(|number| TopicPartition { topic, partition: PartitionId(number) }).collect();
    let is_known = image.metadata_version >= BALANCING_SINCE;
    is_known.then_some(Command::SetPlacementRule { partitions, rule: PlacementRule::Manual })
}

/// Counts the moves that were cancelled. A move may have ended since the commands were made, or its topic may have been
/// deleted.
fn count_cancelled(responses: Vec<Response>) -> Result<usize, ServeError> {
    let mut cancelled = 0;
    for response in responses {
        match response {
            Response::Rejected(
                Rejection::Invalid(_) | Rejection::UnknownTopic | Rejection::UnknownPartition,
            ) => {}
            Response::Rejected(rejection) => return Err(ServeError::Rejected(rejection)),
            _ => cancelled += 1,
        }
    }
    Ok(cancelled)
}

/// Refuses the operation `what` while the cluster uses a metadata version before `since`.
fn require_version(image: &Image, what: &str, since: MetadataVersion) -> Result<(), ServeError> {
    if image.metadata_version >= since {
        return Ok(());
    }
    Err(ServeError::InvalidRequest(format!(
        "{what} needs metadata version {since}, and the cluster uses version {}; when all nodes run this release, run \
         `strandline cluster upgrade`",
        image.metadata_version
    )))
}

/// Applies a command to a copy of the image, which is cheap.
pub(super) fn try_out(image: &Image, command: &Command) -> Result<Image, ServeError> {
    let mut trial = image.clone();
    let index = trial.index;
    match machine::apply(&mut trial, index, command, &mut Delta::default()) {
        Response::Rejected(rejection) => Err(ServeError::Rejected(rejection)),
        _ => Ok(trial),
    }
}

fn moves_of(image: &Image, planned: Vec<(TopicPartition, Vec<BrokerId>)>) -> Vec<Move> {
    let named = planned.into_iter().filter_map(|(tp, to)| {
        let topic = image.topics.get(&tp.topic)?.name.clone();
        Some(Move { tp, topic, from: image.partition(tp)?.replicas.clone(), to })
    });
    let mut moves: Vec<Move> = named.collect();
    moves.sort_by(|a, b| by_name(a).cmp(&by_name(b)));
    moves
}

pub(super) fn by_name(change: &Move) -> (&str, PartitionId) {
    (&change.topic, change.tp.partition)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_that_has_just_ended_does_not_fail_the_cancelling_of_others() {
        let ended = || Response::Rejected(Rejection::Invalid("no reassignment is under way".to_owned()));
        let deleted = || Response::Rejected(Rejection::UnknownTopic);
        assert_eq!(count_cancelled(vec![ended()]).unwrap(), 0);
        assert_eq!(count_cancelled(vec![Response::Done, ended(), deleted(), Response::Done]).unwrap(), 2);
        let refused = Response::Rejected(Rejection::InvalidReplicas("node 9".to_owned()));
        assert!(count_cancelled(vec![Response::Done, refused]).is_err());
    }
}
