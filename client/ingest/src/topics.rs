//! The topics of the pipeline: finds and creates them, and makes sure that they keep every record, because
//! the stores are built from them. Their `dedup.key` also says which version of the rules the installation uses
//! ([`RulesVersion`]).
//!
//! In a topic that exists already, a retention setting that follows the nodes' default becomes -1, and `dedup.key` is
//! set unless the topic has one. A retention limit of the topic itself is kept, with a warning. The broker recognises
//! a copy of an event for one day; after that, the store does.

use super::cluster_rules::RulesError;
use super::copies::restore::{RestoreMarker, UNFINISHED};
use super::normalise::RulesVersion;
use super::record::{DEAD_LETTERS, EVENTS, REJECTED};
use super::store::Source;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::links::{LinkState, LinkStatus};
use strandline_client::{
    Client, Error, ErrorCode, NewTopic, OffsetSpec, TopicConfig, TopicDescription, TopicPartition,
};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Timeout for creating the topics, and interval between checks whether they exist.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
const CREATE_POLL: Duration = Duration::from_millis(20);
/// Interval between checks for deleted topics. Writers wait for their return meanwhile.
const RESTORE_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for fetching the end offsets: a partition may have no leader.
const END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for which the state of the links is not read again, and the same after a refusal, which is in the audit log.
const LINKS_INTERVAL: Duration = Duration::from_secs(2);
const REFUSED_LINKS_INTERVAL: Duration = Duration::from_secs(600);

pub(super) const TOPICS: [&str; 3] = [EVENTS, REJECTED, DEAD_LETTERS];
/// Configuration that disables retention, whatever the defaults of the nodes are.
pub(super) const KEEP: [(&str, &str); 2] = [("retention.ms", "-1"), ("retention.bytes", "-1")];
const DEDUP_KEY: &str = "dedup.key";

/// Why the topics are not available.
#[derive(Debug, thiserror::Error)]
pub(super) enum TopicsError {
    /// An error of the cluster.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The topics were created but did not become visible.
    #[error("the topics of the ingest pipeline did not appear within {CREATE_TIMEOUT:?}")]
    NotSeen,
    /// A restore is filling the topics, or has left them incomplete.
    #[error("{UNFINISHED}")]
    Restoring,
    /// The topics belong to a later release.
    #[error("{0}")]
    Later(String),
    /// The rules of the cluster are not known.
    #[error(transparent)]
    Rules(#[from] RulesError),
}

/// Descriptions of the topics that the pipeline reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Topics {
    pub(super) events: TopicDescription,
    pub(super) rejected: TopicDescription,
    /// Version of the rules for their events.
    pub(super) version: RulesVersion,
}

impl Topics {
    pub(super) fn both(&self) -> [&TopicDescription; 2] {
        [&self.events, &self.rejected]
    }

    /// Topic ids and partition counts, and the version of the rules. When they change, the reader has to restart.
    pub(super) fn shape(&self) -> Shape {
        (self.both().map(|topic| (topic_id(topic), topic.partitions.len())), self.version)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = (TopicPartition, Source)> {
        self.both().into_iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                let partition = partition.partition;
                let source = Source { topic_id: topic_id(topic), partition };
                (TopicPartition::new(topic.name.clone(), partition), source)
            })
        })
    }
}

/// See [`Topics::shape`].
pub(super) type Shape = ([([u8; 16], usize); 2], RulesVersion);

fn topic_id(topic: &TopicDescription) -> [u8; 16] {
    *topic.id.0.as_bytes()
}

/// Access to the topics of the pipeline.
pub(super) struct TopicManager {
    client: Client,
    /// Number of partitions of new topics.
    partitions: i32,
    /// Held while topics are created.
    creating: tokio::sync::Mutex<()>,
    created: Notify,
    /// Version of the rules that the topics had when they were last seen.
    version: Mutex<Option<RulesVersion>>,
    /// The last result of [`are_copies`](Self::are_copies), and until when it is used.
    copies: Mutex<Option<(bool, Instant)>>,
    /// Time at which the cluster last refused to list the links.
    links_refused_at: Mutex<Option<Instant>>,
    pub(super) restore_marker: RestoreMarker,
}

impl TopicManager {
    pub(super) fn new(client: Client, partitions: i32) -> TopicManager {
        TopicManager {
            restore_marker: RestoreMarker::new(client.clone()),
            links_refused_at: Mutex::default(),
            client,
            partitions,
            creating: tokio::sync::Mutex::default(),
            created: Notify::new(),
            version: Mutex::default(),
            copies: Mutex::default(),
        }
    }

    /// Version of the rules for new events. Without topics, it is the one that they will get.
    pub(super) async fn version(&self) -> Result<RulesVersion, TopicsError> {
        let known = *self.version.lock();
        if known.is_none() {
            self.get().await?;
        }
        Ok(self.known_or_new_version().await?)
    }

    /// The version that the topics had when they were last seen, or else that of a new pipeline.
    async fn known_or_new_version(&self) -> Result<RulesVersion, Error> {
        let known = *self.version.lock();
        match known {
            Some(version) => Ok(version),
            None => RulesVersion::of_new_pipeline(&self.client).await,
        }
    }

    /// Whether a link copies the topics from another cluster. The gateways there archive them and call the webhooks.
    pub(super) async fn are_copies(&self) -> Result<bool, String> {
        let known = *self.copies.lock();
        if let Some((are_copies, _)) = known.filter(|(_, until)| Instant::now() < *until) {
            return Ok(are_copies);
        }
        let links = self.links().await?;
        let mut topics = links.iter().flat_map(|link| &link.topics);
        let are_copies =
            topics.any(|topic| topic.name.starts_with("ingest.") && topic.state != LinkState::Open);
        *self.copies.lock() = Some((are_copies, Instant::now() + LINKS_INTERVAL));
        Ok(are_copies)
    }

    /// The current state of the links. A user who may not describe the cluster sees none.
    pub(super) async fn links(&self) -> Result<Vec<LinkStatus>, String> {
        if self.links_refused_at.lock().is_some_and(|at| at.elapsed() < REFUSED_LINKS_INTERVAL) {
            return Ok(Vec::new());
        }
        let were_copies = self.copies.lock().is_some_and(|(are_copies, _)| are_copies);
        match self.client.admin().links().list().await {
            Ok(links) => Ok(links),
            Err(error) if error.is_access_denied() => {
                *self.links_refused_at.lock() = Some(Instant::now());
                Ok(Vec::new())
            }
            Err(error) if error.is_retriable() || were_copies => Err(error.to_string()),
            // The nodes of an older release have no links.
            Err(_) => Ok(Vec::new()),
        }
    }

    /// Whether the topic of the events exists. If so, an idle pipeline is woken.
    pub(super) async fn have_appeared(&self) -> Result<bool, Error> {
        match self.client.admin().describe_topic(EVENTS).await {
            Ok(_) => {
                self.created.notify_one();
                Ok(true)
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Waits until topics were created or found by a request.
    pub(super) async fn wait_for_creation(&self) {
        self.created.notified().await;
    }

    /// Looks up the topics; `None` if one of them is missing.
    pub(super) async fn get(&self) -> Result<Option<Topics>, TopicsError> {
        Ok(self.find().await?.ok())
    }

    /// Looks up the topics; the error has the names of the missing ones.
    pub(super) async fn find(&self) -> Result<Result<Topics, Vec<&'static str>>, TopicsError> {
        let admin = self.client.admin();
        let mut found = Vec::with_capacity(TOPICS.len());
        let mut missing = Vec::new();
        for name in TOPICS {
            match admin.describe_topic(name).await {
                Ok(topic) => found.push(topic),
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => missing.push(name),
                Err(error) => return Err(error.into()),
            }
        }
        if found.is_empty() {
            return Ok(Err(missing));
        }
        let version = self.version_of(&found).await?;
        let mut found = found.into_iter();
        Ok(match found.next().zip(found.next()) {
            Some((events, rejected)) if missing.is_empty() => Ok(Topics { events, rejected, version }),
            _ => Err(missing),
        })
    }

    /// Finds the version of the rules, and remembers it for topics that have to be created again. The first
    /// topic counts. If another program has created it, the others show whether there was a pipeline before.
    async fn version_of(&self, topics: &[TopicDescription]) -> Result<RulesVersion, TopicsError> {
        let known = *self.version.lock();
        let has_key = topics.first().is_some_and(|first| first.configs.contains_key(DEDUP_KEY));
        let keys = topics.iter().filter_map(|topic| topic.configs.get(DEDUP_KEY));
        let versions = keys.map(|key| RulesVersion::find(key)).collect::<Result<Vec<_>, _>>();
        let found = versions.map_err(TopicsError::Later)?.into_iter().flatten().next();
        let version = match (found, known) {
            (Some(found), _) => found,
            (None, Some(known)) => known,
            // The key was set to something else, as only an older installation needs.
            (None, None) if has_key => RulesVersion::V1,
            (None, None) => RulesVersion::of_new_pipeline(&self.client).await?,
        };
        *self.version.lock() = Some(version);
        Ok(version)
    }

    /// Stable ends of all partitions, which the reader can reach; `None` if a leader does not respond in time.
    pub(super) async fn ends(&self, topics: &Topics) -> Option<BTreeMap<Source, i64>> {
        let sources: BTreeMap<TopicPartition, Source> = topics.partitions().collect();
        let admin = self.client.admin();
        let wanted = sources.keys().map(|partition| (partition.clone(), OffsetSpec::Latest));
        let ends =
            tokio::time::timeout(END_OFFSETS_TIMEOUT, admin.list_offsets(wanted.collect::<Vec<_>>())).await;
        let ends = ends.ok()?.ok()?;
        ends.into_iter().map(|(partition, listed)| Some((sources[&partition], listed.offset?))).collect()
    }

    /// Recreates topics that are deleted while the store is open. Runs concurrently with the reader, which
    /// may be blocked on writing a dead letter. Never returns.
    pub(super) async fn restore(&self) -> ! {
        loop {
            tokio::time::sleep(RESTORE_INTERVAL).await;
            if let Ok(Err(missing)) = self.find().await
                && self.are_copies().await == Ok(false)
            {
                tracing::warn!(?missing, "topics of the ingest pipeline were deleted; creating them again");
                if let Err(error) = self.ensure().await {
                    tracing::warn!(%error, "could not create the topics of the ingest pipeline");
                }
            }
        }
    }

    /// Disables retention and enables deduplication on topics that inherited the defaults of the nodes. A
    /// limit that was set explicitly is kept, with a warning.
    pub(super) async fn enforce_config(&self, version: RulesVersion) -> Result<(), Error> {
        let admin = self.client.admin();
        for name in TOPICS {
            let configs = admin.topic_configs(name).await?;
            let wrong = KEEP.into_iter().filter_map(|(key, keep)| {
                // A default that has no limit today may get one while the cluster runs.
                let is_unsafe = |config: &&TopicConfig| config.is_default || config.value != keep;
                let config = configs.iter().find(|config| config.name == key).filter(is_unsafe)?;
                Some((key, keep, config))
            });
            let (inherited, set): (Vec<_>, Vec<_>) = wrong.partition(|(_, _, config)| config.is_default);
            for (key, _, config) in set {
                tracing::warn!(
                    topic = name,
                    "{key} is {}: events deleted before they are processed are lost; set it to -1",
                    config.value
                );
            }
            if !inherited.is_empty() {
                tracing::info!(
                    topic = name,
                    "the topic inherited the retention of the nodes; setting it to unlimited"
                );
                let set = inherited.into_iter().map(|(key, keep, _)| (key.to_owned(), keep.to_owned()));
                admin.alter_topic(name, set, []).await?;
            }
            // The topic may have been created automatically, for instance by a Kafka producer. Or the version of
            // the rules was changed for the first topic, and the others follow.
            let is_outdated = |config: &TopicConfig| {
                let other = RulesVersion::ALL.into_iter().any(|known| known.dedup_key() == config.value);
                config.is_default || (other && config.value != version.dedup_key())
            };
            if configs.iter().any(|config| config.name == DEDUP_KEY && is_outdated(config)) {
                admin.alter_topic(name, [(DEDUP_KEY.to_owned(), version.dedup_key())], []).await?;
            }
        }
        Ok(())
    }

    /// Returns the topics, and creates missing ones. Fails during a restore, which needs them untouched.
    pub(super) async fn ensure(&self) -> Result<Topics, TopicsError> {
        let made = async {
            if self.restore_marker.exists().await? {
                return Err(TopicsError::Restoring);
            }
            let _alone = self.creating.lock().await;
            loop {
                if let Some(topics) = self.get().await? {
                    self.created.notify_one();
                    return Ok(topics);
                }
                self.create().await?;
                // The topics are committed, but the queried node may not have applied them yet.
                tokio::time::sleep(CREATE_POLL).await;
            }
        };
        tokio::time::timeout(CREATE_TIMEOUT, made).await.unwrap_or(Err(TopicsError::NotSeen))
    }

    async fn create(&self) -> Result<(), Error> {
        let version = self.known_or_new_version().await?;
        for name in TOPICS {
            let topic =
                NewTopic::new(name).partitions(self.partitions).config(DEDUP_KEY, version.dedup_key());
            let topic = KEEP.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value));
            match self.client.admin().create_topic(topic).await {
                Ok(_) => {}
                Err(error) if error.code() == Some(ErrorCode::TopicExists) || error.may_have_happened() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
