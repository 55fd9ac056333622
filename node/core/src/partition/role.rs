//! The role of this broker for a partition, decided from its image alone.
//!
//! * A restarted broker takes no role, and acts on no image, until its image contains its own registration.
//! * A damaged replica takes no role until its image shows that its report was applied.

use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, TopicPartition};

/// The role of a broker for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader { epoch: LeaderEpoch },
    Follower { leader: BrokerId, epoch: LeaderEpoch },
    Idle(IdleReason),
}

/// Reason why a broker has no role for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdleReason {
    /// The image does not contain this process's registration yet.
    NotRegistered,
    /// The image has no such partition: it was deleted, or its creation has not reached this image yet.
    UnknownPartition,
    /// This broker is not one of the partition's replicas.
    NotReplica,
    /// Damage was found, and the image does not show the report yet: report it.
    Damaged,
    /// The partition has no leader; acknowledged data waits for one.
    NoLeader,
}

/// Damage found in the local log that is not repaired yet: the log has not been truncated there and fetched
/// again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Leader epoch in the image when the first unrepaired damage was found; `None` if that was during
    /// recovery, before this process was registered. A report counts only if it was applied after that.
    pub found_in: Option<LeaderEpoch>,
}

/// Whether the report of `damage` has been applied, so that the log may be truncated there and fetched again.
pub fn damage_reported(me: BrokerId, registered: BrokerEpoch, damage: Damage, partition: &Partition) -> bool {
    partition.damage_reports.get(&me).is_some_and(|report| {
        // Each report starts a new leader epoch. So a report with a later epoch than the one in which the
        // damage was found came after it, and an older one was about damage repaired since.
        report.broker_epoch == registered
            && damage.found_in.is_none_or(|found_in| report.leader_epoch > found_in)
    })
}

/// Decides the role of this broker. `registered` is the broker epoch of this process, `None` before it has
/// one; `damage` is unrepaired damage.
///
/// When the damage has been reported, the caller truncates the log there before it takes up the role.
pub fn desired_role(
    me: BrokerId,
    registered: Option<BrokerEpoch>,
    image: &Image,
    tp: TopicPartition,
    damage: Option<Damage>,
) -> Role {
    let known = image.broker(me).map(|broker| broker.epoch);
    let Some(registered) = registered.filter(|&registered| known == Some(registered)) else {
        return Role::Idle(IdleReason::NotRegistered);
    };
    let Some(partition) = image.partition(tp) else {
        return Role::Idle(IdleReason::UnknownPartition);
    };
    if !partition.replicas.contains(&me) {
        return Role::Idle(IdleReason::NotReplica);
    }
    if damage.is_some_and(|damage| !damage_reported(me, registered, damage, partition)) {
        return Role::Idle(IdleReason::Damaged);
    }
    let epoch = partition.leader_epoch;
    match partition.leader {
        None => Role::Idle(IdleReason::NoLeader),
        Some(leader) if leader == me => Role::Leader { epoch },
        Some(leader) => Role::Follower { leader, epoch },
    }
}
