//! A member using the classic group protocol: joins, gets partitions from the range assignor run by the
//! leading member, sends heartbeats, and gives up all partitions at every rebalance.

use super::KafkaMember;
use super::member::Member;
use crate::history::Tp;
use crate::workload::Signal;
use crate::world::ClientWorld;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::error::ResponseError::{MemberIdRequired, RebalanceInProgress};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_kafka::requests::{text, topic_name};
use tokio::time::Instant;

const SESSION: Duration = Duration::from_secs(6);
const HEARTBEAT: Duration = Duration::from_millis(1_200);
const REBALANCE: Duration = Duration::from_secs(8);
/// Time limit for joining, which waits for the other members.
const JOINING: Duration = Duration::from_secs(12);
const DEADLINE: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);
/// Version of subscriptions and assignments.
const VERSION: i16 = 1;
const RANGE: &str = "range";
const CONSUMER: &str = "consumer";

/// State of the membership after a heartbeat.
enum HeartbeatResult {
    Member,
    /// Must join again with the same member id; keeps its partitions until then.
    Rebalance,
    /// No longer a member.
    Gone,
}

pub async fn run_member(world: ClientWorld, plan: KafkaMember, stop: Signal) {
    let mut member = Member::new(world, &plan);
    while !stop.is_set() {
        if let Err(why) = join(&mut member, &plan.topics).await {
            member.note(format_args!("{why}"));
            tokio::time::sleep(RETRY).await;
            continue;
        }
        let mut beat_at = Instant::now() + HEARTBEAT;
        loop {
            if stop.is_set() {
                leave(&mut member).await;
                break;
            }
            member.work().await;
            member.commit_late().await;
            if Instant::now() < beat_at {
                continue;
            }
            beat_at = Instant::now() + HEARTBEAT;
            match heartbeat(&member).await {
                HeartbeatResult::Member => {}
                HeartbeatResult::Rebalance => {
                    let owned = member.owned.iter().cloned().collect();
                    member.revoke(owned).await;
                    break;
                }
                HeartbeatResult::Gone => {
                    member.lose_all();
                    member.id.clear();
                    break;
                }
            }
        }
    }
    let session = member.session;
    member.record(crate::history::EventKind::Gone { session });
}

/// Joins the group and takes the assigned partitions.
///
/// # Errors
/// The member should retry. It drops a member id that the group does not know.
async fn join(member: &mut Member, topics: &[String]) -> Result<(), String> {
    let joined = loop {
        let protocol = JoinGroupRequestProtocol::default().with_name(text(RANGE));
        let request = JoinGroupRequest::default()
            .with_group_id(member.coordinator.group_id())
            .with_member_id(text(&member.id))
            .with_session_timeout_ms(SESSION.as_millis() as i32)
            .with_rebalance_timeout_ms(REBALANCE.as_millis() as i32)
            .with_protocol_type(text(CONSUMER))
            .with_protocols(vec![protocol.with_metadata(subscription(topics))]);
        let response = member
            .coordinator
            .call(member.versions.join, &request, JOINING)
            .await
            .map_err(|error| error.to_string())?;
        match response.error_code {
            0 => break response,
            code if code == MemberIdRequired.code() => member.id = response.member_id.to_string(),
            code => {
                if !member.coordinator.has_moved(code) && code != RebalanceInProgress.code() {
                    member.id.clear();
                }
                return Err(format!("code {code} to JoinGroup"));
            }
        }
    };
    member.id = joined.member_id.to_string();
    member.generation = joined.generation_id;
    let assignments = match joined.leader == joined.member_id {
        true => assign(member, &joined)?,
        false => Vec::new(),
    };
    let request = SyncGroupRequest::default()
        .with_group_id(member.coordinator.group_id())
        .with_generation_id(member.generation)
        .with_member_id(text(&member.id))
        .with_protocol_type(Some(text(CONSUMER)))
        .with_protocol_name(Some(text(RANGE)))
        .with_assignments(assignments);
    let response = member
        .coordinator
        .call(member.versions.sync, &request, JOINING)
        .await
        .map_err(|error| error.to_string())?;
    match response.error_code {
        0 => {
            let assigned = read_assignment(response.assignment).ok_or("an unreadable assignment")?;
            member.assigned(assigned);
            Ok(())
        }
        code => {
            if !member.coordinator.has_moved(code) && code != RebalanceInProgress.code() {
                member.id.clear();
            }
            Err(format!("code {code} to SyncGroup"))
        }
    }
}

async fn heartbeat(member: &Member) -> HeartbeatResult {
    let request = HeartbeatRequest::default()
        .with_group_id(member.coordinator.group_id())
        .with_generation_id(member.generation)
        .with_member_id(text(&member.id));
    match member.coordinator.call(member.versions.heartbeat, &request, DEADLINE).await {
        Ok(response) if response.error_code == 0 => HeartbeatResult::Member,
        Ok(response) if response.error_code == RebalanceInProgress.code() => HeartbeatResult::Rebalance,
        // Only a coordinator can end the membership, and this broker is not it.
        Ok(response) if member.coordinator.has_moved(response.error_code) => HeartbeatResult::Member,
        Ok(response) => {
            member.note(format_args!("code {} to a heartbeat", response.error_code));
            HeartbeatResult::Gone
        }
        Err(error) => {
            member.note(format_args!("heartbeat: {error}"));
            HeartbeatResult::Member
        }
    }
}

/// Leaves the group, so that it need not wait for the session timeout.
async fn leave(member: &mut Member) {
    let owned = member.owned.iter().cloned().collect();
    member.revoke(owned).await;
    let identity = MemberIdentity::default().with_member_id(text(&member.id));
    let request = LeaveGroupRequest::default()
        .with_group_id(member.coordinator.group_id())
        .with_members(vec![identity]);
    if let Err(error) = member.coordinator.call(5, &request, DEADLINE).await {
        member.note(format_args!("leave: {error}"));
    }
}

// ---- messages between members ----

fn versioned(message: &impl Encodable) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_i16(VERSION);
    message.encode(&mut bytes, VERSION).expect("this version has all fields that are set");
    bytes.freeze()
}

fn read_versioned<M: Decodable>(mut bytes: Bytes) -> Option<M> {
    let version = (bytes.len() >= 2).then(|| bytes.get_i16())?;
    M::decode(&mut bytes, version.clamp(0, 3)).ok()
}

fn subscription(topics: &[String]) -> Bytes {
    let topics = topics.iter().map(|topic| text(topic)).collect();
    versioned(&ConsumerProtocolSubscription::default().with_topics(topics))
}

fn read_assignment(bytes: Bytes) -> Option<Vec<Tp>> {
    // The leading member did not know this one yet.
    if bytes.is_empty() {
        return Some(Vec::new());
    }
    let assignment: ConsumerProtocolAssignment = read_versioned(bytes)?;
    let of = |topic: &TopicPartition| {
        let name: std::sync::Arc<str> = std::sync::Arc::from(&**topic.topic);
        topic.partitions.iter().map(move |n| Tp::new(name.clone(), *n)).collect::<Vec<_>>()
    };
    Some(assignment.assigned_partitions.iter().flat_map(of).collect())
}

fn assign(member: &Member, joined: &JoinGroupResponse) -> Result<Vec<SyncGroupRequestAssignment>, String> {
    let mut subscribed: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for other in &joined.members {
        let subscription: ConsumerProtocolSubscription =
            read_versioned(other.metadata.clone()).ok_or("an unreadable subscription")?;
        for topic in &subscription.topics {
            subscribed.entry(topic.to_string()).or_default().insert(other.member_id.to_string());
        }
    }
    // Metadata is not loaded yet. An empty assignment would stay, and nobody would ever read.
    if let Some(topic) = subscribed.keys().find(|topic| member.cluster.partitions_of(topic).is_empty()) {
        member.cluster.refresh_soon();
        return Err(format!("{topic} is not known yet"));
    }
    let topics = subscribed.into_iter().map(|(topic, members)| {
        let partitions = member.cluster.partitions_of(&topic);
        (topic, partitions, members)
    });
    let mut assigned = range(topics);
    let of = |id: &str, assigned: &mut Assignments| {
        let topics = assigned.remove(id).unwrap_or_default().into_iter().map(|(topic, partitions)| {
            TopicPartition::default().with_topic(topic_name(&topic)).with_partitions(partitions)
        });
        versioned(&ConsumerProtocolAssignment::default().with_assigned_partitions(topics.collect()))
    };
    let all = joined.members.iter().map(|other| {
        SyncGroupRequestAssignment::default()
            .with_member_id(other.member_id.clone())
            .with_assignment(of(&other.member_id, &mut assigned))
    });
    Ok(all.collect())
}

/// Partitions by member and topic.
type Assignments = BTreeMap<String, BTreeMap<String, Vec<i32>>>;

/// Kafka's range assignor: each member gets consecutive partitions of each topic, and the first members get
/// one more if they do not divide evenly.
fn range(topics: impl Iterator<Item = (String, Vec<i32>, BTreeSet<String>)>) -> Assignments {
    let mut assigned = Assignments::new();
    for (topic, partitions, members) in topics {
        let each = partitions.len() / members.len();
        let more = partitions.len() % members.len();
        let mut left = partitions.into_iter();
        for (number, member) in members.into_iter().enumerate() {
            let run = left.by_ref().take(each + usize::from(number < more)).collect();
            assigned.entry(member).or_default().insert(topic.clone(), run);
        }
    }
    assigned
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_assigned_in_ranges() {
        let members = || BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let topics = [("t", vec![0, 1, 2]), ("u", vec![0])];
        let topics = topics.into_iter().map(|(topic, all)| (topic.to_owned(), all, members()));
        let assigned = range(topics);
        assert_eq!(assigned["a"], [("t".to_owned(), vec![0, 1]), ("u".to_owned(), vec![0])].into());
        assert_eq!(assigned["b"], [("t".to_owned(), vec![2]), ("u".to_owned(), vec![])].into());
    }

    #[test]
    fn subscriptions_and_assignments_round_trip() {
        let topic = TopicPartition::default().with_topic(topic_name("t"));
        let assignment = ConsumerProtocolAssignment::default()
            .with_assigned_partitions(vec![topic.with_partitions(vec![0, 2])]);
        assert_eq!(read_assignment(versioned(&assignment)), Some(vec![Tp::new("t", 0), Tp::new("t", 2)]));
        assert_eq!(read_assignment(Bytes::from_static(&[0])), None);
        let said: ConsumerProtocolSubscription = read_versioned(subscription(&["t".to_owned()])).unwrap();
        assert_eq!(said.topics, vec![text("t")]);
    }
}
