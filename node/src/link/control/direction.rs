//! Completes the changes of direction in a link to Kafka, on the metadata leader. `core::link::direction_change`
//! decides.

use super::{orders, status};
use crate::env::clock::every;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::link::remote::{Isolation, LATEST, Remote, Target};
use crate::link::{Links, push};
use futures::future::join_all;
use kafka_protocol::messages::DescribeProducersRequest;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::direction_change::{ClosingWatch, PartitionReport, has_returned};
use strandline_metadata::Image;
use strandline_metadata::links::{Link, LinkState, LinkTopicChange, LinkedTopic};
use strandline_record::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use strandline_wire::v1;

/// Interval between two looks at topics that are closing or returning.
const INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two questions for the producers that still write to the remote cluster.
const WRITERS_INTERVAL_MS: u64 = 1_000;
/// Time for their responses.
const WRITERS_DEADLINE: Duration = Duration::from_millis(500);
/// Most partitions whose producers are asked for at once, and most producers named for one.
const WRITERS_PARTITIONS_MAX: usize = 32;
const WRITERS_MAX: usize = 5;
/// Source of this task's problems in the tracker.
const PROBLEM: &str = "cutover";

#[derive(Default)]
struct DirectionChanges {
    /// By topic and its version, so that each cutover has its own quiet time.
    closing: BTreeMap<(TopicId, u64), ClosingWatch>,
    /// The remote ends when the writers were last looked for, and that time.
    ends: BTreeMap<TopicPartition, Offset>,
    writers_at_ms: u64,
}

/// A topic that is closing or returning.
struct ChangingTopic<'a> {
    id: TopicId,
    linked: &'a LinkedTopic,
    info: &'a v1::LinkTopicInfo,
}

pub async fn run(links: &Arc<Links>, name: &Arc<str>) {
    let mut interval = every(INTERVAL);
    let mut direction_changes = None::<DirectionChanges>;
    loop {
        interval.tick().await;
        let image = links.context.image();
        let is_turning = |state| matches!(state, LinkState::Closing | LinkState::Returning);
        let is_due = links.context.raft.is_leader()
            && image.links.topics_of(name).any(|(_, linked)| is_turning(linked.state));
        match image.links.get(name).filter(|link| is_due && !link.paused) {
            Some(link) => {
                let problem = direction_changes.get_or_insert_default().look(links, &image, link).await.err();
                links.tracker.set_problem(name, PROBLEM, problem);
            }
            None if direction_changes.take().is_some() => {
                links.tracker.set_problem(name, PROBLEM, None);
                links.tracker.set_writers(name, BTreeMap::new());
            }
            None => {}
        }
    }
}

impl DirectionChanges {
    async fn look(&mut self, links: &Arc<Links>, image: &Image, link: &Arc<Link>) -> Result<(), String> {
        let Some(info) = status::gather(links, image, &link.name).await.pop() else { return Ok(()) };
        let in_state = |state| {
            info.topics.iter().filter_map(move |info| {
                let id = image.topic_by_name(&info.name)?.id;
                let linked =
                    image.links.topic(id).filter(|linked| linked.state == state && !linked.is_stopped())?;
                Some(ChangingTopic { id, linked, info })
            })
        };
        let wall_ms = links.context.clock.wall_ms();
        let returned = in_state(LinkState::Returning).filter(|topic| has_returned(&topic.reported()));
        let changes = returned.map(|topic| topic.change(topic.linked.in_state(LinkState::Copying, wall_ms)));
        propose(links, image, link, changes.collect()).await;
        let closing: Vec<ChangingTopic> = in_state(LinkState::Closing).collect();
        self.open_quiet(links, image, link, &closing).await
    }

    async fn open_quiet(
        &mut self,
        links: &Arc<Links>,
        image: &Image,
        link: &Arc<Link>,
        topics: &[ChangingTopic<'_>],
    ) -> Result<(), String> {
        let remote = links.remotes.get(link);
        let asked = keys(topics.iter());
        let asked_ms = links.context.now_ms();
        let mut listed = remote.list_offsets(&asked, LATEST, Isolation::Uncommitted).await.into_iter();
        let times = (asked_ms, links.context.now_ms());
        let mut before = std::mem::take(&mut self.closing);
        let mut ends = BTreeMap::new();
        let mut ready = Vec::new();
        let mut result = Ok(());
        for topic in topics {
            let key = (topic.id, topic.linked.changed);
            let closing = self.closing.entry(key).or_insert(before.remove(&key).unwrap_or_default());
            let own: Vec<_> = listed.by_ref().take(topic.info.partitions.len()).collect();
            match own.into_iter().map(|end| end.map(|end| Offset(end.offset))).collect::<Result<Vec<_>, _>>()
            {
                Ok(remote_ends) => {
                    let tp = |number| TopicPartition { topic: topic.id, partition: PartitionId(number) };
                    ends.extend((0..).map(tp).zip(remote_ends.iter().copied()));
                    if closing.may_open(&topic.reported(), &remote_ends, times, link.quiet_ms) {
                        ready.push((topic, remote_ends));
                    }
                }
                Err(error) => result = Err(format!("topic '{}' cannot open: {error}", topic.info.name)),
            }
        }
        if !ready.is_empty() {
            self.open(links, image, link, ready).await?;
        }
        if times.1 >= self.writers_at_ms + WRITERS_INTERVAL_MS {
            self.writers_at_ms = times.1;
            let before = std::mem::replace(&mut self.ends, ends);
            let moved =
                self.ends.iter().filter(|(tp, end)| before.get(*tp).is_some_and(|before| before != *end));
            let moved: Vec<_> = moved.map(|(tp, _)| *tp).collect();
            links.tracker.set_writers(&link.name, writers(links, image, link, &remote, moved).await);
        }
        result
    }

    /// Opens the topics whose remote partitions and ends are unchanged once the fence, if any, stands. The leaders are
    /// looked up again, because one that was replaced unawares shows ends that never move.
    async fn open(
        &self,
        links: &Arc<Links>,
        image: &Image,
        link: &Arc<Link>,
        mut ready: Vec<(&ChangingTopic<'_>, Vec<Offset>)>,
    ) -> Result<(), String> {
        let names: Vec<&str> = ready.iter().map(|&(topic, _)| &*topic.info.name).collect();
        let remote = links.remotes.get(link);
        let metadata =
            remote.metadata(Some(&names)).await.map_err(|error| format!("topics cannot open: {error}"))?;
        if link.fence {
            let fenced = push::fenced(image, &remote, &names).await;
            let fenced =
                fenced.map_err(|error| format!("topics cannot open without their fence: {error}"))?;
            ready.retain(|(topic, _)| fenced.contains(&*topic.info.name));
        }
        let opening: Vec<String> = ready.iter().map(|(topic, _)| topic.info.name.clone()).collect();
        if !opening.is_empty() {
            crate::link::catalog::hand_over(links, link, &opening)
                .await
                .map_err(|why| format!("topics cannot open: {why}"))?;
            crate::link::groups::queues::hand_over(links, &link.name, &opening)
                .await
                .map_err(|why| format!("topics cannot open: {why}"))?;
        }
        let asked = keys(ready.iter().map(|(topic, _)| *topic));
        let mut listed = remote.list_offsets(&asked, LATEST, Isolation::Uncommitted).await.into_iter();
        let wall_ms = links.context.clock.wall_ms();
        let mut changes = Vec::new();
        for (topic, opened_at) in ready {
            let is_same = metadata.topics.get(&topic.info.name).is_some_and(|remote_topic| {
                remote_topic.partitions.len() == opened_at.len()
                    && remote_topic.id.zip(topic.linked.remote_id).is_none_or(|(id, known)| id == known)
            });
            let ends = listed.by_ref().take(opened_at.len()).filter_map(|end| Some(Offset(end.ok()?.offset)));
            if ends.collect::<Vec<_>>() == opened_at && is_same {
                changes.push(
                    topic
                        .change(LinkedTopic { opened_at, ..topic.linked.in_state(LinkState::Open, wall_ms) }),
                );
            }
        }
        propose(links, image, link, changes).await;
        Ok(())
    }
}

impl ChangingTopic<'_> {
    fn reported(&self) -> Vec<Option<PartitionReport>> {
        let reported = |partition: &v1::LinkPartitionInfo| {
            partition.leader.map(|_| PartitionReport {
                log_end: Offset(partition.log_end),
                is_settled: partition.settled,
                is_joined: partition.joined,
                remote_end: partition.end_there.map(Offset),
            })
        };
        self.info.partitions.iter().map(reported).collect()
    }

    fn change(&self, next: LinkedTopic) -> LinkTopicChange {
        let leader_epochs =
            self.info.partitions.iter().map(|report| LeaderEpoch(report.leader_epoch)).collect();
        LinkTopicChange { topic: self.id, next: Some(next), leader_epochs }
    }
}

/// The partitions of these topics as the other cluster names them.
fn keys<'a>(topics: impl Iterator<Item = &'a ChangingTopic<'a>>) -> Vec<(&'a str, i32)> {
    let of_topic =
        |topic: &'a ChangingTopic| topic.info.partitions.iter().map(|one| (&*topic.info.name, one.partition));
    topics.flat_map(of_topic).collect()
}

/// A rejection means that something has changed since the look; the next one decides again.
async fn propose(links: &Links, image: &Image, link: &Link, changes: Vec<LinkTopicChange>) {
    let Some(state) = changes.first().and_then(|change| Some(change.next.as_ref()?.state)) else { return };
    let topics = changes.len();
    for command in orders::set_topics(image, link, changes) {
        if let Err(error) = links.context.metadata.propose_as_leader(command, PROPOSE_DEADLINE).await {
            return tracing::debug!(link = %link.name, %error, "cannot make topics {state} yet");
        }
    }
    tracing::info!(link = %link.name, topics, "topics are {state} now");
}

/// Names the producers of the partitions that have grown remotely. Brokers before Kafka 2.8 do not tell.
async fn writers(
    links: &Links,
    image: &Image,
    link: &Link,
    remote: &Remote,
    moved: Vec<TopicPartition>,
) -> BTreeMap<TopicPartition, Vec<String>> {
    let since_ms = links.context.clock.wall_ms() - (link.quiet_ms + WRITERS_INTERVAL_MS) as i64;
    let mut calls = Vec::new();
    for tp in moved.iter().take(WRITERS_PARTITIONS_MAX) {
        let topic = image.topics.get(&tp.topic).map_or("", |topic| &topic.name);
        calls
            .push(tokio::time::timeout(WRITERS_DEADLINE, producers(remote, topic, tp.partition.0, since_ms)));
    }
    let mut named = join_all(calls).await.into_iter();
    let writers = moved.into_iter().map(|tp| {
        let known = named.next().and_then(Result::ok).filter(|known| !known.is_empty());
        (tp, known.unwrap_or_else(|| vec!["an unknown producer".to_owned()]))
    });
    writers.collect()
}

async fn producers(remote: &Remote, topic: &str, partition: i32, since_ms: i64) -> Vec<String> {
    let name = StrBytes::from_string(topic.to_owned());
    let asked = TopicRequest::default().with_name(name.into()).with_partition_indexes(vec![partition]);
    let request = DescribeProducersRequest::default().with_topics(vec![asked]);
    let Ok(response) = remote.call(Target::Leader(topic, partition), 0..=0, &request).await else {
        return Vec::new();
    };
    let all =
        response.topics.iter().flat_map(|topic| &topic.partitions).flat_map(|one| &one.active_producers);
    let recent = all.filter(|producer| producer.last_timestamp >= since_ms).take(WRITERS_MAX);
    recent.map(|producer| format!("producer {}", producer.producer_id.0)).collect()
}
