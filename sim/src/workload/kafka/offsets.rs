//! Log start and end offsets, and committed offsets of a group.

use super::cluster::{Cluster, ConnectionPurpose};
use super::fetch::READ_COMMITTED;
use crate::history::{EventKind, Outcome, Session, Tp};
use kafka_protocol::error::ResponseError::{
    CoordinatorLoadInProgress, CoordinatorNotAvailable, FencedMemberEpoch, IllegalGeneration, NotCoordinator,
    RebalanceInProgress, StaleMemberEpoch, UnknownMemberId,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, GroupId, ListOffsetsRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::Request;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use strandline_kafka::requests::{text, topic_name};
use strandline_kafka::{Connection, RequestError};

const DEADLINE: Duration = Duration::from_secs(3);
/// Kafka's special timestamps.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Reads the latest or earliest offset of a partition from its leader.
///
/// # Errors
/// The leader is unknown or did not respond; retry later.
pub async fn end_of(cluster: &Rc<Cluster>, tp: &Tp, latest: bool) -> Result<i64, String> {
    list_offset(cluster, tp, if latest { LATEST } else { EARLIEST }, 0).await
}

/// Like [`end_of`], for the latest offset of a reader of committed records.
pub async fn stable_end_of(cluster: &Rc<Cluster>, tp: &Tp) -> Result<i64, String> {
    list_offset(cluster, tp, LATEST, READ_COMMITTED).await
}

async fn list_offset(
    cluster: &Rc<Cluster>,
    tp: &Tp,
    timestamp: i64,
    isolation_level: i8,
) -> Result<i64, String> {
    let leader = cluster.leader(tp).and_then(|leader| Some((leader.broker?, leader.epoch)));
    let Some((broker, epoch)) = leader else {
        cluster.refresh_soon();
        return Err(format!("{tp} has no leader that is known"));
    };
    let partition = ListOffsetsPartition::default()
        .with_partition_index(tp.partition)
        .with_current_leader_epoch(epoch)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(topic_name(&tp.topic)).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(isolation_level)
        .with_topics(vec![topic]);
    let connection = cluster.broker(broker, ConnectionPurpose::Data).await.map_err(|error| error.to_string());
    let response = match connection {
        Ok(connection) => connection.call(7, &request, DEADLINE).await.map_err(|error| error.to_string()),
        Err(error) => Err(error),
    };
    let listed = response.inspect_err(|_| cluster.refresh_soon())?;
    let partition = listed.topics.first().and_then(|topic| topic.partitions.first());
    match partition {
        Some(partition) if partition.error_code == 0 && partition.offset >= 0 => Ok(partition.offset),
        Some(partition) => {
            cluster.refresh_soon();
            Err(format!("code {} for {tp}", partition.error_code))
        }
        None => Err(format!("{tp} was not answered")),
    }
}

/// Reads the latest offset and records it in the history.
pub async fn record_end(cluster: &Rc<Cluster>, session: Session, tp: &Tp) {
    let world = cluster.world();
    let asked_us = world.recorder.now_us();
    match end_of(cluster, tp, true).await {
        Ok(offset) => {
            let kind = EventKind::EndRead { session, tp: tp.clone(), latest: true, offset, asked_us };
            world.recorder.record(&world.name, kind);
        }
        Err(error) => world.recorder.note(&world.name, format_args!("end of {tp}: {error}")),
    }
}

/// An offset and the leader epoch of the record before it, -1 if unknown.
pub type Position = (i64, i32);

/// One client's connection to the coordinator of a group or of a transactional id.
pub struct Coordinator {
    cluster: Rc<Cluster>,
    /// The group, or the transactional id.
    pub group: Arc<str>,
    purpose: ConnectionPurpose,
    address: RefCell<Option<String>>,
}

impl Coordinator {
    pub fn new(cluster: &Rc<Cluster>, group: &str) -> Coordinator {
        Coordinator {
            cluster: cluster.clone(),
            group: Arc::from(group),
            purpose: ConnectionPurpose::Coordination,
            address: RefCell::default(),
        }
    }

    pub fn of_transactions(cluster: &Rc<Cluster>, id: &str) -> Coordinator {
        Coordinator { purpose: ConnectionPurpose::Transactions, ..Coordinator::new(cluster, id) }
    }

    /// Returns the present connection, and lets the next request open another one.
    pub async fn give_up_connection(&self) -> Option<Rc<Connection>> {
        let connection = self.connection().await.ok()?;
        self.cluster.forget_connection(self.address.borrow().as_ref()?, self.purpose);
        Some(connection)
    }

    pub fn group_id(&self) -> GroupId {
        GroupId(text(&self.group))
    }

    /// Sends a request to the coordinator, looking up its address first if necessary.
    ///
    /// # Errors
    /// No response. The next request looks up the coordinator again.
    pub async fn call<Q: Request>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> Result<Q::Response, RequestError> {
        let asked = match self.connection().await {
            Ok(connection) => connection.call(version, request, within).await,
            Err(error) => Err(error),
        };
        asked.inspect_err(|_| *self.address.borrow_mut() = None)
    }

    async fn connection(&self) -> Result<Rc<Connection>, RequestError> {
        let known = self.address.borrow().clone();
        let address = match known {
            Some(address) => address,
            None => self.find().await?,
        };
        self.cluster.connect(&address, self.purpose).await
    }

    async fn find(&self) -> Result<String, RequestError> {
        let request = FindCoordinatorRequest::default()
            .with_key_type(i8::from(self.purpose == ConnectionPurpose::Transactions))
            .with_coordinator_keys(vec![text(&self.group)]);
        let not_sent = |why: String| RequestError::NotSent(format!("coordinator of {}: {why}", self.group));
        let response = self.cluster.call_any_broker(4, &request, DEADLINE).await;
        let response = response.map_err(|error| not_sent(error.to_string()))?;
        match response.coordinators.first() {
            Some(found) if found.error_code == 0 => {
                let address = format!("{}:{}", found.host, found.port);
                *self.address.borrow_mut() = Some(address.clone());
                Ok(address)
            }
            found => Err(not_sent(format!("{:?}", found.map(|found| found.error_code)))),
        }
    }

    /// Whether this code means that the coordinator moved or is not ready. If so, the next request looks it
    /// up again.
    pub fn has_moved(&self, code: i16) -> bool {
        let moved = [NotCoordinator, CoordinatorNotAvailable, CoordinatorLoadInProgress]
            .iter()
            .any(|error| error.code() == code);
        if moved {
            *self.address.borrow_mut() = None;
        }
        moved
    }

    /// Reads the committed offsets of these partitions and records them in the history.
    ///
    /// # Errors
    /// They could not be read; retry later.
    pub async fn committed(
        &self,
        session: Session,
        (member, epoch): (&str, i32),
        partitions: &[Tp],
    ) -> Result<BTreeMap<Tp, Option<Position>>, String> {
        let world = self.cluster.world();
        let asked_us = world.recorder.now_us();
        let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        partitions.iter().for_each(|tp| topics.entry(&tp.topic).or_default().push(tp.partition));
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetFetchRequestTopics::default().with_name(topic_name(name)).with_partition_indexes(partitions)
        });
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(self.group_id())
            .with_member_id(Some(text(member)))
            .with_member_epoch(epoch)
            .with_topics(Some(topics.collect()));
        let request = OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(true);
        let response = self.call(9, &request, DEADLINE).await.map_err(|error| error.to_string())?;
        let group = response.groups.first().ok_or("the group was not answered")?;
        if group.error_code != 0 {
            self.has_moved(group.error_code);
            return Err(format!("code {}", group.error_code));
        }
        let mut committed = BTreeMap::new();
        for topic in &group.topics {
            for partition in &topic.partitions {
                if partition.error_code != 0 {
                    return Err(format!("code {}", partition.error_code));
                }
                let tp = Tp::new(&**topic.name, partition.partition_index);
                let position = (partition.committed_offset, partition.committed_leader_epoch);
                committed.insert(tp, Some(position).filter(|(offset, _)| *offset >= 0));
            }
        }
        if let Some(missing) = partitions.iter().find(|tp| !committed.contains_key(tp)) {
            return Err(format!("{missing} was not answered"));
        }
        for (tp, position) in &committed {
            let group = self.group.clone();
            let offset = position.map(|(offset, _)| offset);
            let kind = EventKind::OffsetRead { session, group, tp: tp.clone(), offset, asked_us };
            world.recorder.record(&world.name, kind);
        }
        Ok(committed)
    }

    /// Commits with this member id and generation (or member epoch), and records the commit in the history.
    /// Returns the response's error code, or `None` without a response.
    pub async fn commit(
        &self,
        session: Session,
        (member, generation): (&str, i32),
        positions: &BTreeMap<Tp, Position>,
    ) -> Option<i16> {
        if positions.is_empty() {
            return Some(0);
        }
        let world = self.cluster.world();
        let commit = world.recorder.new_call();
        let offsets = positions.iter().map(|(tp, (offset, _))| (tp.clone(), *offset)).collect();
        let group = self.group.clone();
        let kind = EventKind::Commit { session, commit, group, generation: Some(generation), offsets };
        world.recorder.record(&world.name, kind);
        let mut topics: BTreeMap<&str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
        for (tp, (offset, epoch)) in positions {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(tp.partition)
                .with_committed_offset(*offset)
                .with_committed_leader_epoch(*epoch);
            topics.entry(&tp.topic).or_default().push(partition);
        }
        let topics = topics.into_iter().map(|(name, partitions)| {
            OffsetCommitRequestTopic::default().with_name(topic_name(name)).with_partitions(partitions)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group_id())
            .with_member_id(text(member))
            .with_generation_id_or_member_epoch(generation)
            .with_topics(topics.collect());
        let (code, outcome) = match self.call(9, &request, DEADLINE).await {
            Err(RequestError::NotSent(why)) => (None, Outcome::Failed(why)),
            Err(error) => (None, Outcome::Unknown(error.to_string())),
            Ok(response) => {
                let codes: Vec<i16> = response
                    .topics
                    .iter()
                    .flat_map(|topic| &topic.partitions)
                    .map(|p| p.error_code)
                    .collect();
                (
                    codes.iter().copied().find(|code| *code != 0).or(Some(0)),
                    outcome_of(&codes, positions.len()),
                )
            }
        };
        if let Some(code) = code {
            self.has_moved(code);
        }
        world.recorder.record(&world.name, EventKind::Committed { session, commit, outcome });
        code
    }
}

/// Outcome of a commit of `asked` partitions, from the error codes of its partitions.
fn outcome_of(codes: &[i16], asked: usize) -> Outcome<()> {
    // Brokers check these conditions before they propose the commit or when they apply it, so nothing was or
    // will be written.
    let refusals = [
        IllegalGeneration,
        UnknownMemberId,
        RebalanceInProgress,
        NotCoordinator,
        StaleMemberEpoch,
        FencedMemberEpoch,
    ];
    let refused = |code: &i16| refusals.iter().any(|error| error.code() == *code);
    let describe = || format!("codes {codes:?}");
    if codes.len() != asked {
        Outcome::Unknown(describe())
    } else if codes.iter().all(|code| *code == 0) {
        Outcome::Acknowledged(())
    } else if codes.iter().all(refused) {
        Outcome::Failed(describe())
    } else {
        Outcome::Unknown(describe())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_has_failed_only_if_every_error_code_rules_out_a_write() {
        assert_eq!(outcome_of(&[0, 0], 2), Outcome::Acknowledged(()));
        assert!(matches!(outcome_of(&[22, 22], 2), Outcome::Failed(_)));
        assert!(matches!(outcome_of(&[0, 22], 2), Outcome::Unknown(_)));
        assert!(matches!(outcome_of(&[15], 1), Outcome::Unknown(_)));
        assert!(matches!(outcome_of(&[0], 2), Outcome::Unknown(_)));
    }
}
