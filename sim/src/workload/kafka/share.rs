//! A member of a share group (KIP-932) that fetches one partition, with version 1 of the requests. After any
//! error but a refused acknowledgement it opens a new share session.

use super::cluster::Cluster;
use super::offsets::Coordinator;
use super::records;
use crate::history::queues::{Decision, Delivery};
use crate::history::{Outcome, Tp};
use crate::world::ClientWorld;
use kafka_protocol::error::ResponseError::InvalidRecordState;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest};
use kafka_protocol::protocol::StrBytes;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use strandline_kafka::Connection;
use strandline_kafka::requests::{text, topic_name};
use tokio::time::Instant;
use uuid::Uuid;

const VERSION: i16 = 1;
/// Deadline of a request beyond its wait. Some saves take longer.
const DEADLINE: Duration = Duration::from_secs(3);
const JOIN: i32 = 0;

pub struct ShareConsumer {
    cluster: Rc<Cluster>,
    coordinator: Coordinator,
    tp: Tp,
    id: StrBytes,
    member_epoch: i32,
    is_assigned: bool,
    beat_at: Instant,
    session: Option<ShareSession>,
    fetches: u64,
}

struct ShareSession {
    connection: Rc<Connection>,
    topic_id: Uuid,
    epoch: i32,
    /// The number of the last fetch that got each offset.
    fetched: BTreeMap<i64, u64>,
}

impl ShareConsumer {
    pub fn new(world: &ClientWorld, bootstrap: &str, group: &str, tp: Tp) -> ShareConsumer {
        let cluster = Cluster::new(world, bootstrap, &[tp.topic.to_string()]);
        cluster.refresh_soon();
        ShareConsumer {
            coordinator: Coordinator::new(&cluster, group),
            cluster,
            tp,
            id: text(&Uuid::from_u128(world.seed.fork("member").rng().random()).to_string()),
            member_epoch: JOIN,
            is_assigned: false,
            beat_at: Instant::now(),
            session: None,
            fetches: 0,
        }
    }

    /// The number of the last fetch of the present session that got this offset.
    pub fn last_fetch_of(&self, offset: i64) -> Option<u64> {
        self.session.as_ref()?.fetched.get(&offset).copied()
    }

    /// Returns the number of this fetch, and the records that it has acquired.
    pub async fn fetch(&mut self, most: usize, wait: Duration) -> Result<(u64, Vec<Delivery>), String> {
        if !self.is_assigned || Instant::now() >= self.beat_at {
            self.heartbeat().await?;
        }
        self.fetches += 1;
        let fetched = self.acquire(most as i32, wait).await;
        Ok((self.fetches, fetched.inspect_err(|_| self.cluster.refresh_soon())?))
    }

    async fn heartbeat(&mut self) -> Result<(), String> {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(self.coordinator.group_id())
            .with_member_id(self.id.clone())
            .with_member_epoch(self.member_epoch)
            .with_subscribed_topic_names(Some(vec![topic_name(&self.tp.topic)]));
        let response = self.coordinator.call(VERSION, &request, DEADLINE).await;
        // A member goes on fetching while its coordinator is away.
        self.beat_at = Instant::now() + DEADLINE;
        let response = response.map_err(|error| format!("heartbeat: {error}"))?;
        if response.error_code != 0 {
            if !self.coordinator.has_moved(response.error_code) {
                (self.member_epoch, self.is_assigned) = (JOIN, false);
            }
            return Err(format!("code {} to a heartbeat", response.error_code));
        }
        self.member_epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            let mut topics = assignment.topic_partitions.iter();
            self.is_assigned = topics.any(|topic| topic.partitions.contains(&self.tp.partition));
        }
        if self.is_assigned { Ok(()) } else { Err(format!("{} is not assigned", self.tp)) }
    }

    async fn acquire(&mut self, most: i32, wait: Duration) -> Result<Vec<Delivery>, String> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => ShareSession {
                connection: self.cluster.leader_connection(&self.tp).await.ok_or("no leader responds")?,
                topic_id: self.cluster.topic_id(&self.tp.topic).ok_or("the topic is unknown")?,
                epoch: 0,
                fetched: BTreeMap::new(),
            },
        };
        let partition = FetchPartition::default().with_partition_index(self.tp.partition);
        let topic = FetchTopic::default().with_topic_id(session.topic_id).with_partitions(vec![partition]);
        let request = ShareFetchRequest::default()
            .with_group_id(Some(self.coordinator.group_id()))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(session.epoch)
            .with_max_wait_ms(wait.as_millis() as i32)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(most)
            .with_batch_size(most)
            .with_topics(Vec::from_iter((session.epoch == 0).then_some(topic)));
        let response = session.connection.call(VERSION, &request, wait + DEADLINE).await;
        let response = response.map_err(|error| format!("fetch: {error}"))?;
        let part =
            response.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
        if (response.error_code, part.error_code) != (0, 0) {
            return Err(format!("codes {} and {} to a fetch", response.error_code, part.error_code));
        }
        let (reads, _) = records::read(part.records.unwrap_or_default(), 0, BTreeSet::new())
            .unwrap_or_else(|why| panic!("a share fetch of {} got damaged batches: {why}", self.tp));
        let mut deliveries = Vec::new();
        for range in part.acquired_records {
            for offset in range.first_offset..=range.last_offset {
                let attempt = reads.iter().find(|read| read.offset == offset).and_then(|read| read.attempt);
                let tp = self.tp.clone();
                let count = range.delivery_count as u32;
                deliveries.push(Delivery { tp, offset, attempt, count, leader_epoch: None });
                session.fetched.insert(offset, self.fetches);
            }
        }
        session.epoch += 1;
        self.session = Some(session);
        Ok(deliveries)
    }

    /// Sends decisions by offset. All of them count, or none.
    pub async fn acknowledge(&mut self, decisions: BTreeMap<i64, Decision>) -> Outcome<()> {
        let Some(mut session) = self.session.take() else { return Outcome::Failed("no session".to_owned()) };
        let decisions = Vec::from_iter(decisions);
        let batches = decisions.chunk_by(|one, next| one.0 + 1 == next.0).map(|run| {
            AcknowledgementBatch::default()
                .with_first_offset(run[0].0)
                .with_last_offset(run[run.len() - 1].0)
                .with_acknowledge_types(run.iter().map(|(_, decision)| type_of(*decision)).collect())
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.tp.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic =
            AcknowledgeTopic::default().with_topic_id(session.topic_id).with_partitions(vec![partition]);
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(self.coordinator.group_id()))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(session.epoch)
            .with_topics(vec![topic]);
        let response = match session.connection.call(VERSION, &request, DEADLINE).await {
            Ok(response) => response,
            Err(error) => return Outcome::Unknown(error.to_string()),
        };
        let part = response.responses.iter().flat_map(|topic| &topic.partitions).next();
        let outcome = match (response.error_code, part.map(|part| part.error_code)) {
            (0, Some(0)) => Outcome::Acknowledged(()),
            (0, Some(code)) if code == InvalidRecordState.code() => Outcome::Failed("not held".to_owned()),
            codes => return Outcome::Unknown(format!("codes {codes:?}")),
        };
        session.epoch += 1;
        self.session = Some(session);
        outcome
    }
}

fn type_of(decision: Decision) -> i8 {
    match decision {
        Decision::Accept => 1,
        Decision::Release { .. } => 2,
        Decision::Reject => 3,
        Decision::Renew => unreachable!("renewals need version 2"),
    }
}
