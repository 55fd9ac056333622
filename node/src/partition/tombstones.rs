//! Finds out whether a follower may keep a compacted log that has lost its end.
//!
//! The log may have had tombstones after that end. If another replica has removed one since, this one would never get it
//! again, and would keep the value that it deletes. So it asks the others, and continues its log only if none of them
//! has removed a tombstone after the records that it has in common with the leader.
//!
//! A response stays true: the report of the damage has begun a leader epoch, in which tombstones are removed only as far
//! as this replica acknowledges them again.
//!
//! Each of the others may lead before this replica has caught up, so all are asked. A replica names the highest offset
//! up to which it has removed tombstones, or was allowed to, which covers a pass that is still running. For one that
//! does not respond, the leader's log end counts, because compaction touches only committed records.
//!
//! Copying the log again in every case would keep a node out of sync for long: a bad sector in the journal gives all
//! its logs a lost end, and nearly all of them have lost nothing. If the node restarts while a log that began again is
//! catching up, the old copy stays in `orphaned/`.

use super::{Partition, RoleState};
use futures::future::join_all;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_record::{BrokerId, LeaderEpoch, Offset};
use strandline_wire::peer::{LogEnd, LogEndsRequest};
use tokio::time::{Instant, sleep, timeout};

/// Time for one response.
const DEADLINE: Duration = Duration::from_secs(2);
/// Time for which running replicas are asked again, and the pause between two rounds.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// A replica's report of how far it has removed tombstones.
#[derive(Clone, Copy, Debug)]
pub struct PurgeStatus {
    /// The leader epoch that the replica has applied.
    pub leader_epoch: LeaderEpoch,
    /// It has removed no tombstone from this offset on, and removes none by the permission of an earlier leader.
    pub limit: Offset,
    pub log_end: Offset,
    /// From the leader: the end of the epoch that was asked for, if its log has that epoch.
    pub epoch_end: Option<Offset>,
}

/// The result of comparing the responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    /// The leader has the records of this log below this offset.
    pub common_end: Offset,
    /// Whether the log may continue, instead of beginning again.
    pub may_continue: bool,
}

impl Comparison {
    const NOTHING_IN_COMMON: Self = Comparison { common_end: Offset::ZERO, may_continue: false };

    /// Judges the responses about a log that is good below `lost`. `followers` has `None` for each unknown one.
    fn of(lost: Offset, leader: Option<PurgeStatus>, followers: &[Option<PurgeStatus>]) -> Self {
        let Some(leader) = leader else { return Self::NOTHING_IN_COMMON };
        let Some(epoch_end) = leader.epoch_end else { return Self::NOTHING_IN_COMMON };
        let common_end = epoch_end.min(lost);
        // Any of them may lead before this log has caught up. Compaction removes only committed records, so the
        // leader's end is a limit for those that have not responded.
        let mut limit = leader.limit;
        for follower in followers {
            limit = limit.max(follower.map_or(leader.log_end, |purges| purges.limit));
        }
        Comparison { common_end, may_continue: limit <= common_end }
    }
}

impl Partition {
    /// Responds to a replica whose log ends in `last_epoch`. Locks the state.
    pub fn purges(&self, last_epoch: LeaderEpoch) -> PurgeStatus {
        let state = self.state.view();
        let epoch_end = match (&state.role, self.log.end_of_epoch(last_epoch)) {
            (RoleState::Leader(_), Some((epoch, end))) if epoch == last_epoch => Some(end),
            _ => None,
        };
        PurgeStatus {
            leader_epoch: state.leader_epoch,
            limit: self.log.purge_limit(),
            log_end: self.log.log_end(),
            epoch_end,
        }
    }
}

/// Compares a log that is good below `lost` with those of the other replicas. Returns `None` if the partition has no
/// other leader any more.
pub(super) async fn compare(partition: &Partition, lost: Offset) -> Option<Comparison> {
    let context = &partition.context;
    let Some(last_epoch) = partition.log.epoch_at(lost.plus(-1)) else {
        return Some(Comparison::NOTHING_IN_COMMON);
    };
    if lost <= partition.log.log_start() {
        return Some(Comparison::NOTHING_IN_COMMON);
    }
    let began = Instant::now();
    loop {
        let image = context.image();
        let agreed = image.partition(partition.tp)?;
        let leader = agreed.leader?;
        if leader == context.id {
            return None;
        }
        let mut requests = vec![ask(partition, &image, leader, last_epoch)];
        for &id in &agreed.replicas {
            if id != leader && id != context.id {
                requests.push(ask(partition, &image, id, last_epoch));
            }
        }
        let responses = join_all(requests).await;
        let purges: Vec<Option<PurgeStatus>> = responses.iter().map(Response::purges).collect();
        let comparison = Comparison::of(lost, purges[0], &purges[1..]);
        let is_final = !responses.iter().any(|response| matches!(response, Response::NotYet));
        if comparison.may_continue || is_final || began.elapsed() >= PATIENCE {
            return Some(comparison);
        }
        context.unless_stopping(sleep(PAUSE)).await?;
    }
}

enum Response {
    Known(PurgeStatus),
    /// The replica runs, but has not responded, or has applied another leader epoch.
    NotYet,
    /// The replica is down, or runs a release that does not tell.
    Unknown,
}

impl Response {
    fn purges(&self) -> Option<PurgeStatus> {
        match self {
            Response::Known(purges) => Some(*purges),
            Response::NotYet | Response::Unknown => None,
        }
    }
}

async fn ask(partition: &Partition, image: &Image, id: BrokerId, last_epoch: LeaderEpoch) -> Response {
    let Some(broker) = image.broker(id).filter(|broker| !broker.fenced) else { return Response::Unknown };
    let asked = LogEnd {
        topic_id: partition.wire_topic_id.clone(),
        partition: partition.tp.partition.0,
        last_epoch: last_epoch.0,
        ..LogEnd::default()
    };
    let request = LogEndsRequest { partitions: vec![asked], live: true };
    let call = async { partition.context.peers.client(id, &broker.endpoints.peer)?.log_ends(request).await };
    let Ok(Ok(reply)) = timeout(DEADLINE, call).await else { return Response::NotYet };
    let reply = reply.into_inner();
    if reply.broker_id != id.0 || reply.broker_epoch != broker.epoch.0 {
        return Response::NotYet;
    }
    let Some(end) = reply.partitions.first() else { return Response::NotYet };
    let leader_epoch = LeaderEpoch(end.leader_epoch);
    let is_current = image.partition(partition.tp).is_some_and(|agreed| agreed.leader_epoch == leader_epoch);
    match end.purge_limit {
        Some(limit) if is_current => Response::Known(PurgeStatus {
            leader_epoch,
            limit: Offset(limit),
            log_end: Offset(end.log_end),
            epoch_end: end.asked_epoch_end.map(Offset),
        }),
        // Earlier releases name no epoch.
        None if leader_epoch == LeaderEpoch(0) => Response::Unknown,
        _ => Response::NotYet,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn purges(limit: i64, log_end: i64, epoch_end: Option<i64>) -> Option<PurgeStatus> {
        Some(PurgeStatus {
            leader_epoch: LeaderEpoch(3),
            limit: Offset(limit),
            log_end: Offset(log_end),
            epoch_end: epoch_end.map(Offset),
        })
    }

    fn continues(leader: Option<PurgeStatus>, follower: Option<PurgeStatus>) -> bool {
        Comparison::of(Offset(100), leader, &[follower]).may_continue
    }

    #[test]
    fn a_log_continues_unless_some_replica_may_have_purged_beyond_it() {
        assert!(continues(purges(100, 150, Some(120)), purges(90, 150, None)));
        assert!(!continues(purges(101, 150, Some(120)), purges(90, 150, None)));
        assert!(!continues(purges(90, 150, Some(120)), purges(101, 150, None)));
    }

    #[test]
    fn records_that_the_leader_lacks_do_not_count() {
        assert!(continues(purges(80, 150, Some(80)), purges(80, 150, None)));
        assert!(!continues(purges(90, 150, Some(80)), purges(80, 150, None)));
        assert!(!continues(purges(0, 150, None), purges(0, 150, None)));
        assert!(!continues(None, purges(0, 150, None)));
    }

    #[test]
    fn a_replica_that_is_down_may_have_purged_all_that_the_leader_has() {
        assert!(continues(purges(100, 100, Some(100)), None));
        assert!(!continues(purges(100, 101, Some(101)), None));
    }
}
