//! Decides the next step of a switch or a rejoin from the states of both clusters. The *local* cluster ("here") is to
//! be open after a switch; the other is the *remote* cluster ("there").
//!
//! Every step names the version of the topic that it changes. A switch opens a topic here only if it has, in this
//! order, read the version here, changed the version there, and found the version here unchanged. So of two switches in
//! opposite directions at most one succeeds, and a request that arrives late has no effect.
//!
//! No node can send commands to the other cluster, so the SDK takes the steps, with credentials for each side. It
//! remembers nothing that a repeated command would need.
//!
//! | Step | Local | Remote | Condition |
//! |---|---|---|---|
//! | 1 | closing | open | The copy is at most 5 s behind |
//! | 2 | closing | returning | |
//! | 3 | open | returning | Both logs are acknowledged and end at the same offsets. Groups' offsets were copied since, or 3 s have passed |
//! | 4 | open | copying | |
//!
//! An interrupted switch can be reversed. Before step 3 the old primary has every record, and opens again once the
//! other side is back to copying. After step 3 the reverse switch first takes step 4. A cluster begins to copy only
//! after the other was seen open, because copying may cut its records.
//!
//! `promote` opens topics without a condition, and marks them as promoted. `rejoin` checks these marks, takes steps 2
//! and 4, and then removes them.

use std::collections::BTreeMap;
use strandline_wire::v1::LinkTopicState::{Closing, Copying, Open, Returning};
use strandline_wire::v1::{LinkPartitionInfo, LinkTopicInfo, LinkTopicState, MirrorStep};

/// A switch closes no topic while the copy is further behind, because writers would wait for it.
const CLOSE_WITHIN_MS: u64 = 5_000;

/// A topic as both clusters had it at one moment.
#[derive(Clone, Debug)]
pub(super) struct TopicPair {
    pub name: String,
    pub local: Option<LinkTopicInfo>,
    pub remote: Option<LinkTopicInfo>,
}

impl TopicPair {
    /// Whether the topic has these states.
    pub fn is_in(&self, local: LinkTopicState, remote: LinkTopicState) -> bool {
        [&self.local, &self.remote].map(|side| side.as_ref().map(LinkTopicInfo::state))
            == [Some(local), Some(remote)]
    }

    /// Whether a switch has closed the topic on one side, and not opened it on the other.
    pub fn is_closed(&self) -> bool {
        let sides = self.local.as_ref().zip(self.remote.as_ref());
        sides.is_some_and(|(local, remote)| {
            matches!(
                (local.state(), remote.state()),
                (Copying | Closing, Returning) | (Returning, Copying | Closing)
            )
        })
    }
}

/// For each topic that this switch has closed there: its version here before that.
pub(super) type Claims = BTreeMap<String, u64>;

/// The next step for all topics.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Plan {
    /// These topics have their final states.
    Done(Vec<String>),
    Refuse(String),
    Wait(String),
    Local(Vec<MirrorStep>),
    /// Like `Local`, for the step that opens the topics.
    Open(Vec<MirrorStep>),
    /// The claims hold once the steps have succeeded.
    Remote(Vec<MirrorStep>, Claims),
}

/// The next step for one topic. Topics advance together, so the lowest step of all is taken.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TopicStep {
    Refuse(String),
    /// The topic is open there, and begins to copy here.
    Follow,
    /// The topic is open here, and begins to copy there.
    Release,
    CatchUp(String),
    /// The topic takes this state here.
    Prepare(LinkTopicState),
    CloseRemote,
    Wait(String),
    Open,
    /// The topic copies here, so the other side forgets its promotion.
    EndPromotion,
    Done,
    /// The topic is not part of the operation.
    Skip,
}

/// Plans a switch to this cluster.
pub(super) fn switch(pairs: &[TopicPair], claims: &Claims) -> Plan {
    combine(pairs, |pair| match (&pair.local, &pair.remote) {
        (Some(local), Some(remote)) => {
            switch_topic(local, remote, claims.get(&pair.name) == Some(&local.version))
        }
        (Some(local), None) if local.state() == Open => TopicStep::Done,
        // It was deleted there.
        (Some(local), None) if !local.stopped.is_empty() => TopicStep::Skip,
        (Some(_), None) => TopicStep::CatchUp("does not belong to the other cluster's link".to_owned()),
        (None, Some(remote)) if !pulls(remote) => TopicStep::CatchUp("has no copy here".to_owned()),
        (None, _) => TopicStep::Skip,
    })
}

fn switch_topic(local: &LinkTopicInfo, remote: &LinkTopicInfo, is_claimed: bool) -> TopicStep {
    match (local.state(), remote.state()) {
        (Open, Copying) => TopicStep::Done,
        (Open, Closing | Returning) => TopicStep::Release,
        (Open, Open) => TopicStep::Refuse(
            "is open on both clusters; run `strandline mirror rejoin` on the one that was replaced"
                .to_owned(),
        ),
        (Returning, Open) => TopicStep::Follow,
        (Returning, Returning) | (Copying | Closing, Copying | Closing) => TopicStep::Refuse(
            "is closed on both clusters; run `strandline mirror promote` on the one with more records"
                .to_owned(),
        ),
        // A switch away from here has not opened the topic there, so this side has every record.
        (Returning, Copying | Closing) if is_claimed => TopicStep::Open,
        (Returning, Copying | Closing) => TopicStep::CloseRemote,
        (Copying | Closing, Open | Returning) => {
            let mut reasons =
                local.partitions.iter().map(|partition| &partition.stopped).chain([&local.stopped]);
            if let Some(reason) = reasons.find(|reason| !reason.is_empty()) {
                return TopicStep::Refuse(format!("has stopped: {reason}"));
            }
            match (local.state(), remote.state(), is_claimed) {
                (Copying, Open, _) => {
                    lag(local, remote).map_or(TopicStep::Prepare(Closing), TopicStep::CatchUp)
                }
                (Copying, ..) => TopicStep::Prepare(Closing),
                (_, Returning, true) => shortfall(local, remote).map_or(TopicStep::Open, TopicStep::Wait),
                _ => TopicStep::CloseRemote,
            }
        }
    }
}

/// Plans the return of a replaced primary. `is_ordered`: the operator has named the topics.
pub(super) fn rejoin(pairs: &[TopicPair], is_ordered: bool) -> Plan {
    // One topic is enough, because one that was created on both sides meanwhile was promoted on neither.
    let was_replaced = pairs.iter().any(|pair| {
        pair.local.as_ref().zip(pair.remote.as_ref()).is_some_and(|(local, remote)| {
            !pulls(local) && remote.state() == Open && remote.promoted && !local.promoted
        })
    });
    combine(pairs, |pair| {
        let (Some(local), Some(remote)) = (&pair.local, &pair.remote) else { return TopicStep::Skip };
        match (local.state(), remote.state()) {
            (Copying, Open) if remote.promoted => TopicStep::EndPromotion,
            (Copying, Open) => TopicStep::Done,
            (Open, Open) if !is_ordered && local.promoted && !remote.promoted => TopicStep::Refuse(
                "was promoted on this cluster; run the command on the other one, or name the topics whose newest \
                 records this cluster is to give up"
                    .to_owned(),
            ),
            (Open, Open) if !is_ordered && (local.promoted || !was_replaced) => TopicStep::Refuse(
                "is open on both clusters, and was promoted on both or on neither; on the one that was replaced, \
                 name the topics whose newest records it is to give up"
                    .to_owned(),
            ),
            // A copy cannot give partitions up, and these would have nothing to follow.
            (Open, Open) if local.partitions.len() > remote.partitions.len() => TopicStep::Refuse(format!(
                "has {} partitions here and {} on the other cluster; add the missing ones there first",
                local.partitions.len(),
                remote.partitions.len()
            )),
            // Its transactions must end before it copies.
            (Open, Open) => TopicStep::Prepare(Returning),
            (Closing | Returning, Open) => TopicStep::Follow,
            (_, Copying) if !is_ordered && pairs.iter().any(is_open_remotely) => TopicStep::Skip,
            (_, state) => TopicStep::Refuse(format!(
                "is {} on the other cluster, not open; rejoin only after `strandline mirror promote` there",
                super::LinkState::parse(state)
            )),
        }
    })
}

/// Returns the steps that open topics with the records that they have.
pub(super) fn promote<'a>(topics: impl Iterator<Item = &'a LinkTopicInfo>) -> Vec<MirrorStep> {
    let closed = topics.filter(|topic| topic.state() != Open);
    closed.map(|topic| MirrorStep { ends: ends(topic), promoted: true, ..step(topic, Open) }).collect()
}

fn combine(pairs: &[TopicPair], next: impl Fn(&TopicPair) -> TopicStep) -> Plan {
    let all: Vec<_> = pairs.iter().map(|pair| (next(pair), pair)).collect();
    let Some((lowest, first)) = all.iter().min_by_key(|(next, _)| next) else {
        return Plan::Done(Vec::new());
    };
    let due = all.iter().filter(|(next, _)| next == lowest).map(|(_, pair)| *pair);
    let both = due.clone().filter_map(|pair| pair.local.as_ref().zip(pair.remote.as_ref()));
    let follow = |own: &LinkTopicInfo, other: &LinkTopicInfo| MirrorStep {
        topic_id_there: other.topic_id.clone(),
        ends: handed_over(own, other),
        ..step(own, Copying)
    };
    let about = |text: &str| format!("topic '{}' {text}", first.name);
    match lowest {
        TopicStep::Refuse(reason) => Plan::Refuse(about(reason)),
        TopicStep::CatchUp(reason) | TopicStep::Wait(reason) => Plan::Wait(about(reason)),
        TopicStep::Follow => Plan::Local(both.map(|(local, remote)| follow(local, remote)).collect()),
        TopicStep::Release => {
            Plan::Remote(both.map(|(local, remote)| follow(remote, local)).collect(), Claims::new())
        }
        TopicStep::Prepare(state) => Plan::Local(both.map(|(local, _)| step(local, *state)).collect()),
        TopicStep::CloseRemote => {
            let close = |(local, remote): (&LinkTopicInfo, &LinkTopicInfo)| {
                (
                    step(remote, if pulls(remote) { Copying } else { Returning }),
                    (local.name.clone(), local.version),
                )
            };
            let (steps, claims) = both.map(close).unzip();
            Plan::Remote(steps, claims)
        }
        TopicStep::Open => Plan::Open(both.map(|(local, _)| open(local)).collect()),
        TopicStep::EndPromotion => {
            Plan::Remote(both.map(|(_, remote)| step(remote, Open)).collect(), Claims::new())
        }
        TopicStep::Done => Plan::Done(due.map(|pair| pair.name.clone()).collect()),
        TopicStep::Skip => Plan::Done(Vec::new()),
    }
}

pub(super) fn step(topic: &LinkTopicInfo, state: LinkTopicState) -> MirrorStep {
    MirrorStep {
        topic: topic.name.clone(),
        version: topic.version,
        state: state.into(),
        ..Default::default()
    }
}

fn open(local: &LinkTopicInfo) -> MirrorStep {
    // The ends of a copy count only in the epochs in which they were read.
    let epochs = local.partitions.iter().filter(|_| pulls(local)).map(|partition| partition.leader_epoch);
    MirrorStep { ends: ends(local), leader_epochs: epochs.collect(), ..step(local, Open) }
}

fn ends(topic: &LinkTopicInfo) -> Vec<i64> {
    topic.partitions.iter().map(|partition| partition.leader.map_or(-1, |_| partition.log_end)).collect()
}

fn pulls(topic: &LinkTopicInfo) -> bool {
    matches!(topic.state(), Copying | Closing)
}

fn is_open_remotely(pair: &TopicPair) -> bool {
    pair.remote.as_ref().is_some_and(|remote| remote.state() == Open)
}

/// Returns the offsets below which the open side has the records of `own`. Only a switch proves that.
fn handed_over(own: &LinkTopicInfo, open: &LinkTopicInfo) -> Vec<i64> {
    if own.state() != Returning || own.promoted || open.promoted {
        return Vec::new();
    }
    open.partitions.iter().map_while(|partition| partition.opened_at).collect()
}

/// Says why the copy is too far behind to close the topic there.
fn lag(local: &LinkTopicInfo, remote: &LinkTopicInfo) -> Option<String> {
    first_obstacle(local, remote, |own, other| match own.behind_ms {
        // The records behind an open transaction come only when the closing has aborted it.
        _ if other.stable_end.is_some_and(|stable_end| own.log_end >= stable_end) => None,
        Some(behind_ms) if behind_ms <= CLOSE_WITHIN_MS => None,
        Some(behind_ms) => Some(format!("is {} s behind", behind_ms / 1000)),
        None => Some("has not been copied to its end yet".to_owned()),
    })
}

/// Says why the copy is not known to have every record.
fn shortfall(local: &LinkTopicInfo, remote: &LinkTopicInfo) -> Option<String> {
    first_obstacle(local, remote, |own, other| {
        if !other.settled {
            Some("has records there that are not acknowledged yet".to_owned())
        } else if own.log_end != other.log_end {
            Some(format!("ends at offset {} here and at {} there", own.log_end, other.log_end))
        } else {
            (!own.settled).then(|| "has records here that are not acknowledged yet".to_owned())
        }
    })
}

fn first_obstacle(
    local: &LinkTopicInfo,
    remote: &LinkTopicInfo,
    check: impl Fn(&LinkPartitionInfo, &LinkPartitionInfo) -> Option<String>,
) -> Option<String> {
    let own = local.partitions.len();
    let other = remote.partitions.len();
    if own != other {
        return Some(format!("has {own} partitions here and {other} there"));
    }
    local.partitions.iter().zip(&remote.partitions).find_map(|(own, other)| {
        let obstacle = match (own.leader, other.leader) {
            (None, _) => "has no leader here".to_owned(),
            (_, None) => "has no leader there".to_owned(),
            _ if !own.joined => "has not been compared with the other side yet".to_owned(),
            _ => check(own, other)?,
        };
        let cause = if own.waiting.is_empty() { String::new() } else { format!(" ({})", own.waiting) };
        Some(format!("is not ready: partition {} {obstacle}{cause}", own.partition))
    })
}
