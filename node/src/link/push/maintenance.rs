//! Maintenance of a whole link's reverse replication. The metadata's leader gets the producer id, maintains the fence,
//! creates on the remote cluster the topics and partitions that were created locally, and looks for writes that no copy
//! would notice.

use super::fence;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::link::catalog::some_of;
use crate::link::remote::{Isolation, LATEST, Metadata, Remote, RemoteError, Target};
use crate::link::{Links, compare};
use kafka_protocol::error::ResponseError::{InvalidConfig, InvalidPartitions, TopicAlreadyExists};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, InitProducerIdRequest};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::push::{created_locally, remote_settings};
use strandline_kafka::requests::{create_topic, topic_name};
use strandline_metadata::configs::DEAD_LETTERS_ENABLE;
use strandline_metadata::links::{Link, LinkKind, LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::transactions::ProducerIdentity;
use strandline_metadata::{Command, Image, Rejection, Topic};
use strandline_record::{Offset, PartitionId, ProducerEpoch, ProducerId, TopicId, TopicPartition};
use tokio::time::{Instant, sleep, timeout};

/// Most remote rules or topics that one round changes.
pub(super) const CHANGES_MAX: usize = 200;
/// Shortest and longest pause between rounds. A change of the metadata ends the longer one.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time for which the other cluster may work on a new topic or partition.
const CREATE_TIMEOUT_MS: i32 = 5_000;
/// Interval between checks for remote writes that no copy would notice, and the time for one.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// The parts of a round: the key of each problem in the tracker, and the beginning of its text.
const PARTS: [(&str, &str); 5] = [
    ("producer id", "records cannot be copied back without a producer id"),
    ("fence", "the ACL that denies writes there cannot be changed"),
    ("topics from here", "topics that were created here have no reverse replication"),
    ("partitions from here", "partitions that were added here have no reverse replication"),
    ("writes there", "the other cluster may have records that this one lacks"),
];

/// One round of a link's maintenance.
pub(super) struct Round<'a> {
    pub links: &'a Links,
    pub image: Arc<Image>,
    pub link: Arc<Link>,
    pub remote: Arc<Remote>,
}

/// The reason why a part of a round was not completed.
#[derive(Debug, thiserror::Error)]
pub(super) enum RoundError {
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Local(#[from] ServeError),
    #[error("{0}")]
    Lasting(String),
}

/// The state that a node keeps between rounds while it leads.
#[derive(Default)]
struct RoundState {
    fence: fence::LastCheck,
    watched_at: Option<Instant>,
    /// The number of partitions that each grown topic is known to have remotely.
    grown: BTreeMap<TopicId, i32>,
}

pub(super) async fn run(links: &Links, name: &Arc<str>) {
    let mut changes = links.changes();
    let mut round_state = RoundState::default();
    loop {
        let image = links.context.image();
        let is_led = |link: &Arc<Link>| link.kind == LinkKind::Kafka && links.context.raft.is_leader();
        if let Some(link) = image.links.get(name).cloned().filter(is_led) {
            let round = Round { links, remote: links.remotes.get(&link), link, image };
            Box::pin(round.run(&mut round_state)).await;
        } else {
            drop(image);
            round_state = RoundState::default();
            links.tracker.set_problem(name, fence::LIFTED, None);
            PARTS.iter().for_each(|(key, _)| links.tracker.set_problem(name, key, None));
        }
        sleep(PAUSE_MIN).await;
        let _ = timeout(PAUSE_MAX, changes.changed()).await;
    }
}

impl Round<'_> {
    async fn run(&self, round_state: &mut RoundState) {
        let [producer, fence, topics, partitions, writes] = PARTS;
        self.report(fence, fence::maintain(self, &mut round_state.fence).await);
        if self.link.way_back && !self.link.paused {
            self.report(producer, self.get_producer().await);
            self.report(topics, self.create_topics().await);
            self.report(partitions, self.create_partitions(&mut round_state.grown).await);
        } else {
            [producer, topics, partitions].into_iter().for_each(|part| self.report(part, Ok(())));
        }
        if self.image.links.topics_of(&self.link.name).all(|(_, linked)| linked.state.pulls()) {
            self.report(writes, Ok(()));
        } else if !self.link.paused && round_state.watched_at.is_none_or(|at| at.elapsed() >= WATCH_INTERVAL)
        {
            // Without a response the problem stays as it was. The catalog reports a cluster that is unreachable.
            let watch = compare::unwatched_writes(self.links, &self.image, &self.link);
            if let Ok(Ok(found)) = timeout(WATCH_INTERVAL, watch).await {
                self.report(
                    writes,
                    if found.is_empty() { Ok(()) } else { Err(RoundError::Lasting(some_of(&found))) },
                );
            }
            round_state.watched_at = Some(Instant::now());
        }
    }

    pub async fn propose(&self, command: Command) -> Result<(), ServeError> {
        self.links.context.metadata.propose(command, PROPOSE_DEADLINE).await.map(drop)
    }

    fn report(&self, (key, text): (&str, &str), outcome: Result<(), RoundError>) {
        let problem = match outcome {
            Ok(()) => None,
            Err(RoundError::Local(ServeError::Rejected(Rejection::Outdated { .. }))) => return,
            Err(error) => Some(format!("{text}: {error}")),
        };
        self.links.tracker.set_problem(&self.link.name, key, problem);
    }

    /// Gets the producer id as soon as a topic closes, so that it is ready when the topic opens.
    async fn get_producer(&self) -> Result<(), RoundError> {
        let is_needed = |topic: &LinkedTopic| topic.way_back && topic.state != LinkState::Copying;
        if self.link.producer.is_some()
            || !self.image.links.topics_of(&self.link.name).any(|(_, it)| is_needed(it))
        {
            return Ok(());
        }
        let request = InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_transaction_timeout_ms(i32::MAX);
        let response = self.remote.call(Target::Any, 0..=4, &request).await?;
        match RemoteError::check(response.error_code) {
            Err(error) if error.is_denied() => {
                let remedy = "the link's user needs Write on the topics, before Kafka 2.8 also IdempotentWrite on the cluster";
                return Err(RoundError::Lasting(format!("{error}; {remedy}")));
            }
            checked => checked?,
        }
        let id = ProducerId(response.producer_id.0);
        let epoch = ProducerEpoch(response.producer_epoch);
        if id.0 < 0 || epoch.0 < 0 {
            return Err(RoundError::Lasting(format!(
                "the other cluster has allotted id {} with epoch {}",
                id.0, epoch.0
            )));
        }
        let link =
            Box::new(Link { producer: Some(ProducerIdentity { id, epoch }), ..Link::clone(&self.link) });
        Ok(self.propose(Command::PutLink { link, seen: self.image.index }).await?)
    }

    async fn create_topics(&self) -> Result<(), RoundError> {
        let topics: Vec<_> = created_locally(&self.image, &self.link).take(CHANGES_MAX).collect();
        if topics.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = topics.iter().map(|topic| &*topic.name).collect();
        let remote_metadata = self.remote.metadata(Some(&names)).await?;
        let mut failures = Vec::new();
        for topic in topics {
            match self.create_topic(topic, &remote_metadata).await {
                Err(RoundError::Remote(error)) if error.is_transient() => {
                    self.remote.forget(Target::Controller)
                }
                Err(error @ RoundError::Local(_)) => return Err(error),
                Err(error) => failures.push(format!("'{}' ({error})", topic.name)),
                Ok(()) => {}
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(RoundError::Lasting(some_of(&failures))) }
    }

    /// Creates the remote topic. A later round finds it, empty, and adds it to the link.
    async fn create_topic(&self, topic: &Topic, remote_metadata: &Metadata) -> Result<(), RoundError> {
        let Some(existing) = remote_metadata.topics.get(&*topic.name) else {
            let replicas =
                self.image.intended_replicas(TopicPartition { topic: topic.id, partition: PartitionId(0) });
            let replicas = replicas.min(remote_metadata.brokers.len()) as i16;
            let defaults = self.links.context.topic_defaults(&self.image);
            let mut settings = remote_settings(topic, &defaults);
            if let Some(value) = topic.configs.get(DEAD_LETTERS_ENABLE) {
                settings.push((DEAD_LETTERS_ENABLE, value));
                match self.create_with(topic, replicas, &settings).await {
                    // This release of Kafka has no dead letters.
                    Err(RemoteError::Code(InvalidConfig)) => _ = settings.pop(),
                    created => return Ok(created?),
                }
            }
            return Ok(self.create_with(topic, replicas, &settings).await?);
        };
        let partitions: Vec<_> =
            (0..existing.partitions.len()).map(|number| (&*topic.name, number as i32)).collect();
        let ends = self.remote.list_offsets(&partitions, LATEST, Isolation::Uncommitted).await;
        if ends.into_iter().collect::<Result<Vec<_>, _>>()?.iter().any(|end| end.offset > 0) {
            return Err(RoundError::Lasting(
                "a topic with this name and other records exists there".to_owned(),
            ));
        }
        let wall_ms = self.links.context.clock.wall_ms();
        let opened_at = vec![Offset::ZERO; partitions.len().min(topic.partitions as usize)];
        let linked =
            LinkedTopic { opened_at, ..LinkedTopic::new(&self.link, existing.id, LinkState::Open, wall_ms) };
        let link = self.link.name.clone();
        let changes = vec![LinkTopicChange::new(topic.id, Some(linked))];
        Ok(self.propose(Command::SetLinkTopics { link, changes, seen: self.image.index }).await?)
    }

    async fn create_with(
        &self,
        topic: &Topic,
        replicas: i16,
        settings: &[(&str, &str)],
    ) -> Result<(), RemoteError> {
        let request = create_topic(&topic.name, topic.partitions, replicas, settings);
        let request = request.with_timeout_ms(CREATE_TIMEOUT_MS);
        let response = self.remote.call(Target::Controller, 2..=7, &request).await?;
        let mut codes = response.topics.iter().map(|topic| topic.error_code);
        RemoteError::check(codes.find(|code| *code != TopicAlreadyExists.code()).unwrap_or(0))
    }

    async fn create_partitions(&self, grown: &mut BTreeMap<TopicId, i32>) -> Result<(), RoundError> {
        let links = &self.image.links;
        grown.retain(|id, _| links.pushes(*id));
        let pushed =
            links.topics_of(&self.link.name).filter(|(id, linked)| links.pushes(*id) && !linked.is_stopped());
        let known =
            |id, linked: &LinkedTopic| grown.get(&id).copied().unwrap_or(linked.opened_at.len() as i32);
        let larger = pushed.filter_map(|(id, linked)| {
            self.image.topics.get(&id).filter(|topic| topic.partitions > known(id, linked))
        });
        let larger = larger.take(CHANGES_MAX).collect::<Vec<_>>();
        let mut failures = Vec::new();
        for topic in larger {
            let wanted = CreatePartitionsTopic::default().with_name(topic_name(&topic.name));
            let wanted = vec![wanted.with_count(topic.partitions).with_assignments(None)];
            let request =
                CreatePartitionsRequest::default().with_topics(wanted).with_timeout_ms(CREATE_TIMEOUT_MS);
            let response = self.remote.call(Target::Controller, 0..=3, &request).await?;
            match response.results.iter().try_for_each(|result| RemoteError::check(result.error_code)) {
                // The second means that the topic has as many already.
                Ok(()) | Err(RemoteError::Code(InvalidPartitions)) => {
                    grown.insert(topic.id, topic.partitions);
                }
                Err(error) if error.is_transient() => self.remote.forget(Target::Controller),
                Err(error) => failures.push(format!("'{}' ({error})", topic.name)),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(RoundError::Lasting(some_of(&failures))) }
    }
}
