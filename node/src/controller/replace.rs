//! Replacement of a node: by another one that takes its replicas over, or in place after it has lost its disk.

use super::operations::{by_name, can_copy};
use super::waits::has_running_replica;
use super::wording::{NAMED, list_nodes, list_partitions, topic_name};
use super::{Controller, Move};
use crate::error::ServeError;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::reassignment;
use strandline_metadata::version::GIVEN_UP_REPLICAS_SINCE;
use strandline_metadata::{Broker, Command, Image, Rejection};
use strandline_record::{BrokerId, TopicPartition};

const DEADLINE: Duration = Duration::from_secs(15);
const PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// Time for the controller to notice that a process is gone.
const FENCE_DEADLINE: Duration = Duration::from_secs(12);
/// Maximum commands in one Raft entry.
const BATCH: usize = 1000;

impl Controller {
    /// Frees `old` for its removal, and returns the moves that this takes. Its replicas go to `with`. If that
    /// is `None`, the node has lost its data and will come back under the same id: its replicas are given up
    /// where others are in sync, and restored when it is back. Copying them to other nodes first would take
    /// longer. Nodes that have lost their data together must be named together, `also` in addition to the
    /// first: the replicas that are left may be too few to give up one after the other.
    pub async fn replace(
        &self,
        old: BrokerId,
        also: &[BrokerId],
        with: Option<BrokerId>,
        dry_run: bool,
    ) -> Result<Vec<Move>, ServeError> {
        self.context.metadata.linearize().await?;
        let all: Vec<BrokerId> = std::iter::once(old).chain(also.iter().copied()).collect();
        match with {
            _ if with.is_some() && !also.is_empty() => {
                let why = "one node can take over from one other at a time";
                return Err(ServeError::InvalidRequest(why.to_owned()));
            }
            Some(new) => {
                known(&self.context.image(), old)?;
                check_successor(&*known(&self.context.image(), new)?, &self.context.image())?;
            }
            None => {
                let image = self.context.image();
                let leaving: Result<Vec<_>, _> = all.iter().map(|id| known(&image, *id)).collect();
                for leaving in leaving? {
                    self.wait_until_gone(&leaving).await?;
                }
            }
        }
        let image = self.context.image();
        if !dry_run {
            check_running_replicas(&image, &all)?;
        }
        let mut moves = planned(&image, &all, with);
        if let Some(new) = with {
            let copies = moves.iter().map(|change| (change.tp, new)).collect();
            self.check_room(&image, copies).await?;
        }
        if dry_run && with.is_some() {
            moves.retain(|change| can_copy(&image, change));
            // The other replicas of the node go where a drain would put them.
            let others = self.drain(old, true, true).await?;
            let is_new = |change: &Move| !moves.iter().any(|planned: &Move| planned.tp == change.tp);
            let others: Vec<Move> = others.into_iter().filter(is_new).collect();
            moves.extend(others);
            moves.sort_by(|a, b| by_name(a).cmp(&by_name(b)));
        }
        if dry_run {
            return Ok(moves);
        }
        // The mark comes last: with an earlier one the controller could choose its own targets.
        let marks = all.into_iter().map(|id| Command::SetDraining { id, draining: true });
        let changes = moves.iter().flat_map(|change| commands(&image, change, with.is_some()));
        let commands: Vec<Command> = changes.chain(marks).collect();
        for batch in commands.chunks(BATCH) {
            // A topic that was deleted meanwhile needs no move.
            self.context.metadata.propose(Command::Batch(batch.to_vec()), DEADLINE).await?;
        }
        self.wait_for_own_change().await;
        Ok(moves)
    }

    /// Lets a node stay that is being drained or replaced: the moves away from it are cancelled.
    pub async fn keep(&self, id: BrokerId) -> Result<(), ServeError> {
        self.undrain(id).await?;
        // The mark is gone already, so this is no refusal.
        let newest = self.context.metadata.linearize().await;
        newest.map_err(|error| ServeError::ProposalUnknown(error.to_string()))?;
        let image = self.context.image();
        let leaves = |target: &Vec<BrokerId>| !target.contains(&id);
        let cancelled: Vec<Command> = image
            .partitions
            .iter()
            .filter(|(tp, partition)| {
                let moves_away = partition.reassignment.as_ref().is_some_and(leaves);
                // An ordered move has another reason.
                partition.replicas.contains(&id) && moves_away && !image.is_ordered(**tp)
            })
            .map(|(tp, partition)| reassignment::cancel(&image, *tp, partition))
            .collect();
        for batch in cancelled.chunks(BATCH) {
            self.context.metadata.propose(Command::Batch(batch.to_vec()), DEADLINE).await?;
        }
        Ok(())
    }

    /// Makes sure that no process serves with the node's data, and waits until the controller knows that.
    async fn wait_until_gone(&self, leaving: &Broker) -> Result<(), ServeError> {
        if leaving.fenced {
            return Ok(());
        }
        let id = leaving.id;
        let address = &leaving.endpoints.peer;
        let reply = self.context.peers.probe(address, self.context.id.0, PROBE_DEADLINE).await;
        if reply.is_ok_and(|reply| reply.broker_id == id.0 && reply.broker_epoch == leaving.epoch.0) {
            return Err(ServeError::Rejected(Rejection::Invalid(format!(
                "node {id} runs at {address} and has its data, so there is nothing to replace. To move its replicas to \
                 another node, run `strandline cluster replace-node {id} --with NODE`"
            ))));
        }
        let mut images = self.context.raft.images();
        let fenced = async {
            while self.context.image().broker(id).is_some_and(|broker| !broker.fenced) {
                images.changed().await;
            }
        };
        tokio::time::timeout(FENCE_DEADLINE, fenced).await.map_err(|_| {
            ServeError::ClusterNotReady(format!(
                "node {id} at {address} does not respond, but still counts as up"
            ))
        })
    }
}

/// Refuses the replacement of nodes that hold partitions without any running replica. It could not end, and would leave
/// the other partitions with a replica less meanwhile.
fn check_running_replicas(image: &Image, leaving: &[BrokerId]) -> Result<(), ServeError> {
    let mut partitions = Vec::new();
    let mut nodes = BTreeSet::new();
    // The topics that have other partitions without a leader, which an election for the whole topic would give up too.
    let mut mixed = BTreeSet::new();
    for (tp, partition) in image.partitions.iter().filter(|(_, partition)| partition.leader.is_none()) {
        if leaving.iter().any(|id| partition.replicas.contains(id)) && !has_running_replica(image, partition)
        {
            partitions.push(*tp);
            nodes.extend(&partition.replicas);
        } else {
            mixed.insert(tp.topic);
        }
    }
    if partitions.is_empty() {
        return Ok(());
    }
    let mut targets = BTreeSet::new();
    for tp in &partitions {
        let topic = topic_name(image, *tp);
        targets.insert(if mixed.contains(&tp.topic) { format!("{topic}:{}", tp.partition) } else { topic });
    }
    let commands = targets
        .iter()
        .take(NAMED)
        .map(|target| format!("`strandline topic elect-leader {target} --unclean`"));
    Err(ServeError::Rejected(Rejection::Invalid(format!(
        "no replica of {} is running, so nothing was changed. If {} can start with the data, do that. Otherwise give up \
         all records of these partitions with {}, and then repeat this command",
        list_partitions(image, &partitions),
        list_nodes(&Vec::from_iter(nodes)),
        commands.collect::<Vec<_>>().join(" and ")
    ))))
}

pub(super) fn known(image: &Image, id: BrokerId) -> Result<Arc<Broker>, ServeError> {
    image.brokers.get(&id).cloned().ok_or(ServeError::Rejected(Rejection::UnknownBroker(id)))
}

pub(super) fn check_successor(new: &Broker, image: &Image) -> Result<(), ServeError> {
    let id = new.id;
    let why = match () {
        () if new.fenced => format!("node {id} is down; start it first"),
        () if new.draining => {
            format!("node {id} is being drained; run `strandline cluster drain {id} --undo` first")
        }
        () if image.cordoned.contains(&id) => {
            format!("node {id} is cordoned; run `strandline cluster uncordon {id}` first")
        }
        () => return Ok(()),
    };
    Err(ServeError::Rejected(Rejection::Invalid(why)))
}

/// The commands for a planned move. The replica of a node that has lost its data is given up at once; everything
/// else is left to the controller, which waits until the new replica is in sync.
fn commands(image: &Image, change: &Move, has_successor: bool) -> Vec<Command> {
    if has_successor {
        return vec![Command::SetReassignment { tp: change.tp, target: Some(change.to.clone()) }];
    }
    give_up_replicas(image, change.tp, change.to.clone())
}

/// Returns the commands that leave a partition only the `staying` replicas, because the others have lost their data.
pub(super) fn give_up_replicas(image: &Image, tp: TopicPartition, staying: Vec<BrokerId>) -> Vec<Command> {
    let Some(partition) = image.partition(tp) else { return vec![] };
    let later = Command::SetReassignment { tp, target: Some(staying.clone()) };
    if partition.reassignment.is_some() || partition.leader.is_none() {
        return vec![later];
    }
    let partition_epoch = partition.partition_epoch;
    let at_once = Command::SetReplicas { tp, partition_epoch, replicas: staying };
    // The first is rejected if too few replicas are in sync, or if the partition has just changed. The second then keeps
    // `min.insync.replicas` as it is, which the removal of a drained node would lower.
    match image.metadata_version >= GIVEN_UP_REPLICAS_SINCE {
        true => vec![at_once, later],
        false => vec![at_once],
    }
}

/// The partitions whose replicas on `old` have an obvious place to go, or should be given up.
fn planned(image: &Image, old: &[BrokerId], with: Option<BrokerId>) -> Vec<Move> {
    let change = |(tp, partition): (&TopicPartition, &Arc<strandline_metadata::Partition>)| {
        let held = partition.reassignment.as_ref().unwrap_or(&partition.replicas);
        let to: Vec<BrokerId> = match with {
            Some(new) if held.contains(&new) => return None,
            Some(new) => held.iter().map(|id| if old.contains(id) { new } else { *id }).collect(),
            None => held.iter().copied().filter(|id| !old.contains(id)).collect(),
        };
        let topic = image.topics.get(&tp.topic)?.name.clone();
        let from = partition.replicas.clone();
        (held.iter().any(|id| old.contains(id)) && !to.is_empty()).then_some(Move {
            tp: *tp,
            topic,
            from,
            to,
        })
    };
    let mut moves: Vec<Move> = image.partitions.iter().filter_map(change).collect();
    moves.sort_by(|a, b| by_name(a).cmp(&by_name(b)));
    moves
}
