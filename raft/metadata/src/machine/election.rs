//! Leader election ("elect" in `ops/docs/internals/replication.md`), ElectLeader, ElectCompared, RecoverPartition and
//! ReplicaDamaged.

use super::store::{CommandResult, current_broker, find_partition, put_partition, settings, stale};
use super::transactions::abort_after_election;
use crate::command::{Election, Rejection, Response};
use crate::configs::{self, FlushMode};
use crate::image::{DamageReport, Delta, Image, Partition};
use crate::version::LOG_COMPARISON_SINCE;
use std::collections::BTreeSet;
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionEpoch, TopicPartition};

impl Image {
    /// Whether this member of the ELR has crashed since it was in sync. Its disk may have lost records without a sign, so
    /// it leads only after the controller has compared its log with the others.
    pub fn needs_comparison(&self, tp: TopicPartition, id: BrokerId) -> bool {
        self.former_members.get(&tp).is_some_and(|former| former.contains(&id))
            && self.partition(tp).is_some_and(|partition| partition.elr.contains(&id))
    }

    /// The replicas that a recovery from this image may trust. The ELR counts only beside an ISR that is too small: any
    /// other may have gone on without it.
    pub fn last_in_sync(&self, tp: TopicPartition, partition: &Partition) -> BTreeSet<BrokerId> {
        if partition.isr.len() >= settings(self, tp, partition).min_insync_replicas {
            return partition.isr.clone();
        }
        partition.isr.union(&partition.elr).copied().collect()
    }
}

/// Raises the leader epoch by one and elects a leader: the first replica in assignment order that is unfenced
/// and in the ISR; otherwise the first that is unfenced, in the ELR and needs no comparison, which then becomes the
/// only member of the ISR; otherwise none.
///
/// A broker that gives up leadership is elected only if there is no other candidate in the same set, all
/// members of which are equally safe.
pub(super) fn elect(image: &Image, tp: TopicPartition, partition: &mut Partition) {
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    if let Some(leader) = first_alive(image, partition, |b| partition.isr.contains(&b)) {
        partition.leader = Some(leader);
    } else if let Some(leader) = first_alive(image, partition, |b| is_eligible(image, tp, partition, b)) {
        lead_alone(partition, leader);
    } else {
        partition.leader = None;
    }
}

/// Whether the replica may lead as soon as its broker is unfenced.
pub(super) fn is_eligible(image: &Image, tp: TopicPartition, partition: &Partition, id: BrokerId) -> bool {
    partition.isr.contains(&id) || partition.elr.contains(&id) && !image.needs_comparison(tp, id)
}

fn lead_alone(partition: &mut Partition, leader: BrokerId) {
    partition.leader = Some(leader);
    partition.isr = BTreeSet::from([leader]);
    partition.elr.remove(&leader);
}

/// Returns the first replica of `among` whose broker is unfenced. It prefers brokers that do not give up leadership.
fn first_alive(image: &Image, partition: &Partition, among: impl Fn(BrokerId) -> bool) -> Option<BrokerId> {
    let mut fallback = None;
    for &id in &partition.replicas {
        if !among(id) || !image.is_alive(id) {
            continue;
        }
        if !image.gives_up_leadership(id) {
            return Some(id);
        }
        fallback = fallback.or(Some(id));
    }
    fallback
}

/// If the elected replica leads already, there is no new leader epoch; only the partition epoch is raised.
pub(super) fn elect_leader(
    image: &mut Image,
    tp: TopicPartition,
    kind: Election,
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_partition(image, tp)?;
    match kind {
        Election::Preferred => {
            let preferred = *partition.replicas.first().expect("a partition has replicas");
            transfer_leadership(image, &mut partition, preferred)?;
        }
        Election::To(to) => transfer_leadership(image, &mut partition, to)?,
        Election::Unclean => {
            elect_unclean(image, tp, &mut partition)?;
            abort_after_election(image, tp, delta)?;
        }
    }
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

fn transfer_leadership(image: &Image, partition: &mut Partition, to: BrokerId) -> Result<(), Rejection> {
    if !partition.replicas.contains(&to) {
        return Err(Rejection::NotReplica(to));
    }
    if !image.is_alive(to) || image.refuses_leadership(to) || !partition.isr.contains(&to) {
        return Err(Rejection::NoEligibleReplica);
    }
    if partition.leader != Some(to) {
        partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        partition.leader = Some(to);
    }
    Ok(())
}

fn elect_unclean(image: &Image, tp: TopicPartition, partition: &mut Partition) -> Result<(), Rejection> {
    if !settings(image, tp, partition).unclean_leader_election {
        return Err(unclean_election_disabled());
    }
    let eligible =
        first_alive(image, partition, |b| partition.isr.contains(&b) || partition.elr.contains(&b));
    if eligible.is_some() {
        return Err(Rejection::Invalid("a member of the ISR or ELR is alive".to_owned()));
    }
    let leader = first_alive(image, partition, |_| true).ok_or(Rejection::NoEligibleReplica)?;
    begin_new_history(partition, leader);
    Ok(())
}

fn unclean_election_disabled() -> Rejection {
    Rejection::InvalidConfig {
        key: configs::UNCLEAN_LEADER_ELECTION_ENABLE.to_owned(),
        reason: "the topic does not allow an unclean election".to_owned(),
    }
}

/// Starts a new history of the partition with the log of this replica.
pub(super) fn begin_new_history(partition: &mut Partition, leader: BrokerId) {
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    partition.unclean_epoch = partition.leader_epoch;
    partition.leader = Some(leader);
    partition.isr = BTreeSet::from([leader]);
    partition.elr.clear();
}

/// Returns the partition for an election whose proposer has compared the logs. The result is valid while partition
/// epoch and registration are unchanged.
fn find_leaderless(
    image: &Image,
    tp: TopicPartition,
    partition_epoch: PartitionEpoch,
    (leader, broker_epoch): (BrokerId, BrokerEpoch),
) -> Result<Partition, Rejection> {
    let partition = find_partition(image, tp)?;
    if partition.partition_epoch != partition_epoch {
        return Err(stale(&partition));
    }
    if !partition.replicas.contains(&leader) {
        return Err(Rejection::NotReplica(leader));
    }
    if current_broker(image, leader, broker_epoch)?.fenced {
        return Err(Rejection::BrokerFenced(leader));
    }
    let eligible = first_alive(image, &partition, |b| is_eligible(image, tp, &partition, b));
    if partition.leader.is_some() || eligible.is_some() {
        return Err(Rejection::Invalid("a member of the ISR or ELR is alive".to_owned()));
    }
    Ok(partition)
}

/// Continues the partition's history with the replica that won the comparison after a crash.
pub(super) fn elect_compared(
    image: &mut Image,
    tp: TopicPartition,
    partition_epoch: PartitionEpoch,
    (leader, broker_epoch): (BrokerId, BrokerEpoch),
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_leaderless(image, tp, partition_epoch, (leader, broker_epoch))?;
    if first_alive(image, &partition, |b| partition.elr.contains(&b)).is_none() {
        return Err(Rejection::NoEligibleReplica);
    }
    partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    lead_alone(&mut partition, leader);
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

/// Makes the replica with the most complete log the leader (KIP-966), if no running replica is known to have all
/// records.
///
/// Without an operator's order this is allowed only where records may be lost anyway: if the topic allows
/// unclean elections, or if it acknowledges records before they are flushed and every member has stopped
/// uncleanly. From metadata version 12 on it is also allowed if all replicas run: waiting would bring no record back.
pub(super) fn recover(
    image: &mut Image,
    tp: TopicPartition,
    partition_epoch: PartitionEpoch,
    (leader, broker_epoch): (BrokerId, BrokerEpoch),
    ordered: bool,
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_leaderless(image, tp, partition_epoch, (leader, broker_epoch))?;
    let all_run = image.metadata_version >= LOG_COMPARISON_SINCE
        && partition.replicas.iter().all(|id| image.is_alive(*id) || image.is_new_replica(tp, *id));
    let settings = settings(image, tp, &partition);
    let all_stopped = partition.isr.is_empty() && partition.elr.is_empty();
    let may_lose = settings.unclean_leader_election || settings.log.flush != FlushMode::Ack && all_stopped;
    if !(ordered || may_lose || all_run) {
        return Err(unclean_election_disabled());
    }
    begin_new_history(&mut partition, leader);
    abort_after_election(image, tp, delta)?;
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

/// Removes the damaged replica from the ISR and the ELR. A new leader epoch starts in any case, so that the
/// replica's acknowledgements in the old one no longer count.
pub(super) fn replica_damaged(
    image: &mut Image,
    id: BrokerId,
    epoch: BrokerEpoch,
    tp: TopicPartition,
    from: Offset,
    delta: &mut Delta,
) -> CommandResult {
    current_broker(image, id, epoch)?;
    let mut partition = find_partition(image, tp)?;
    if !partition.replicas.contains(&id) {
        return Err(Rejection::NotReplica(id));
    }
    partition.isr.remove(&id);
    partition.elr.remove(&id);
    match partition.leader {
        Some(leader) if leader != id => {
            partition.leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        }
        _ => elect(image, tp, &mut partition),
    }
    let report = DamageReport { broker_epoch: epoch, from, leader_epoch: partition.leader_epoch };
    partition.damage_reports.insert(id, report);
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}
