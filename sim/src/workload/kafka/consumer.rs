//! A member using the consumer group protocol (KIP-848): its heartbeats report the partitions that it owns,
//! and the responses contain its target assignment. It gives up partitions outside the target at once and
//! reports that with the next heartbeat.

use super::KafkaMember;
use super::member::Member;
use crate::history::{EventKind, Tp};
use crate::workload::Signal;
use crate::world::ClientWorld;
use kafka_protocol::error::ResponseError::{FencedMemberEpoch, UnknownMemberId};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::Assignment;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_kafka::requests::{text, topic_name};
use tokio::time::Instant;
use uuid::Uuid;

const REBALANCE: Duration = Duration::from_secs(8);
/// Deadline of a heartbeat. The broker waits up to ten seconds for a change to be agreed, so some heartbeats
/// time out.
const DEADLINE: Duration = Duration::from_secs(8);
const RETRY: Duration = Duration::from_millis(200);
const JOIN: i32 = 0;
const LEAVE: i32 = -1;

struct Consumer {
    member: Member,
    topics: Vec<String>,
    interval: Duration,
    beat_at: Instant,
    /// The next heartbeat must contain all fields.
    full: bool,
    /// Owned partitions as last reported to the coordinator.
    reported: BTreeSet<Tp>,
}

pub async fn run_member(world: ClientWorld, plan: KafkaMember, stop: Signal) {
    let mut member = Member::new(world, &plan);
    member.id = Uuid::from_u128(member.rng.random()).to_string();
    member.generation = JOIN;
    let mut consumer = Consumer {
        member,
        topics: plan.topics,
        interval: Duration::from_secs(1),
        beat_at: Instant::now(),
        full: true,
        reported: BTreeSet::new(),
    };
    while !stop.is_set() {
        if Instant::now() >= consumer.beat_at {
            consumer.heartbeat().await;
        }
        consumer.member.work().await;
    }
    consumer.leave().await;
    let session = consumer.member.session;
    consumer.member.record(EventKind::Gone { session });
}

impl Consumer {
    async fn heartbeat(&mut self) {
        let request = self.request();
        let owned = self.member.owned.clone();
        let response = self.member.coordinator.call(1, &request, DEADLINE).await;
        let again = Instant::now() + RETRY;
        match response {
            Ok(response) if response.error_code == 0 => {
                if request.topic_partitions.is_some() {
                    self.reported = owned;
                }
                self.full = false;
                self.apply(response).await;
            }
            Ok(response) => {
                let code = response.error_code;
                (self.full, self.beat_at) = (true, again);
                if self.member.coordinator.has_moved(code) {
                    return;
                }
                self.member
                    .note(format_args!("code {code} to a heartbeat in epoch {}", self.member.generation));
                self.member.lose_all();
                self.member.generation = JOIN;
                if [FencedMemberEpoch.code(), UnknownMemberId.code()].contains(&code) {
                    self.beat_at = Instant::now();
                }
            }
            // The heartbeat may have been processed. Sends all fields next time, possibly to another
            // coordinator.
            Err(error) => {
                self.member.note(format_args!("heartbeat: {error}"));
                (self.full, self.beat_at) = (true, again);
            }
        }
    }

    fn request(&self) -> ConsumerGroupHeartbeatRequest {
        let member = &self.member;
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(member.coordinator.group_id())
            .with_member_id(text(&member.id))
            .with_member_epoch(member.generation)
            .with_rebalance_timeout_ms(-1);
        let full = self.full || member.generation == JOIN;
        let request = match full || self.reported != member.owned {
            true => request.with_topic_partitions(Some(self.owned_partitions())),
            false => request,
        };
        match full {
            true => request
                .with_rebalance_timeout_ms(REBALANCE.as_millis() as i32)
                .with_subscribed_topic_names(Some(self.topics.iter().map(|t| topic_name(t)).collect())),
            false => request,
        }
    }

    /// Owned partitions in the format of a heartbeat.
    fn owned_partitions(&self) -> Vec<TopicPartitions> {
        let mut topics: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for tp in &self.member.owned {
            let id = self.member.cluster.topic_id(&tp.topic).expect("its id is how it became known");
            topics.entry(id).or_default().push(tp.partition);
        }
        let of = |(id, partitions)| TopicPartitions::default().with_topic_id(id).with_partitions(partitions);
        topics.into_iter().map(of).collect()
    }

    /// Applies the epoch and target assignment of a heartbeat's response.
    async fn apply(&mut self, response: ConsumerGroupHeartbeatResponse) {
        let interval_ms = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0);
        self.interval = Duration::from_millis(interval_ms.max(100));
        self.beat_at = Instant::now() + self.interval;
        let before = self.member.generation;
        self.member.generation = response.member_epoch;
        let Some(assignment) = response.assignment else { return };
        let Some(target) = self.named(&assignment) else {
            // The assignment contains an unknown topic. A full heartbeat makes the coordinator send the whole
            // assignment again.
            self.member.cluster.refresh_soon();
            (self.full, self.beat_at) = (true, Instant::now() + RETRY);
            return;
        };
        let lost: Vec<Tp> = self.member.owned.difference(&target).cloned().collect();
        if !lost.is_empty() && before == response.member_epoch {
            self.member.revoke(lost).await;
        } else if !lost.is_empty() {
            // The epoch has moved on, so another member may already own these partitions.
            self.member.lose(lost);
        }
        let new: Vec<Tp> = target.difference(&self.member.owned).cloned().collect();
        if !new.is_empty() {
            self.member.assigned(new);
        }
        if self.reported != self.member.owned {
            self.beat_at = Instant::now();
        }
    }

    fn named(&self, assignment: &Assignment) -> Option<BTreeSet<Tp>> {
        let mut target = BTreeSet::new();
        for topic in &assignment.topic_partitions {
            let name = self.member.cluster.topic_of(topic.topic_id)?;
            target.extend(topic.partitions.iter().map(|n| Tp::new(name.clone(), *n)));
        }
        Some(target)
    }

    async fn leave(&mut self) {
        let owned = self.member.owned.iter().cloned().collect();
        self.member.revoke(owned).await;
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(self.member.coordinator.group_id())
            .with_member_id(text(&self.member.id))
            .with_member_epoch(LEAVE);
        if let Err(error) = self.member.coordinator.call(1, &request, DEADLINE).await {
            self.member.note(format_args!("leave: {error}"));
        }
    }
}
