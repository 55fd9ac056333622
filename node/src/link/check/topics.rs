//! The topics that a link would copy: their sizes and settings, the permissions on them, and names that exist locally.

use super::{BROKERS_AT_ONCE, Survey};
use crate::link::catalog::describe::{self, DescribedTopics};
use crate::link::catalog::{replicas_of, some_of};
use crate::link::remote::{EARLIEST, Isolation, LATEST, Remote, RemoteError, Target};
use futures::StreamExt;
use kafka_protocol::error::ResponseError::TopicAuthorizationFailed;
use kafka_protocol::messages::{DescribeLogDirsRequest, FetchRequest};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::link::catalog::{is_on_every_cluster, selects};
use strandline_kafka::requests::fetch;
use strandline_metadata::configs::{RETENTION_MS, RecordCheck, checks_schema_ids, keys_that_refuse};
use strandline_metadata::links::LinkKind;
use strandline_record::RecordPart;
use strandline_wire::v1::LinkCheckTopic;

/// The kind of the finding that the sizes are incomplete.
pub(super) const UNKNOWN_SIZE: &str = "unknown-size";

/// Bytes by topic and partition.
type Sizes = BTreeMap<String, BTreeMap<i32, u64>>;

impl Survey<'_> {
    pub(super) async fn topics(&mut self) {
        let names = self.select();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        if names.is_empty() {
            let remedy =
                "check --topic and --exclude-topic, and that the link's user may describe the topics";
            return self.remark("no-topics", "the other cluster shows no topic to copy", remedy);
        }
        if strandline_kafka::remote::is_redpanda(&self.remote_metadata.cluster_id) {
            let message = "reverse replication to Redpanda ends at a partition's first transaction or dropped duplicate here";
            self.remark("redpanda", message, "move the groups of such topics before their producers");
        }
        let described = describe::topics(self.context, self.remote, &names).await.unwrap_or_else(|error| {
            self.incomplete("the settings of topics", error);
            DescribedTopics::new()
        });
        let mut compacted = names.clone();
        compacted.retain(|name| matches!(described.get(*name), Some(Ok(it)) if it.settings.is_compacted()));
        self.measure(&names, &compacted).await;
        self.judge_replicas();
        self.judge_retention(&described);
        self.judge_settings(&described);
        if self.link.kind == LinkKind::Kafka {
            self.judge_topic_values(&described);
        }
        if let Err(error) = self.judge_permissions(&names, &compacted).await {
            self.incomplete("the permissions on topics", error);
        }
    }

    /// Returns the topics that the link would copy, or does so already.
    fn select(&mut self) -> Vec<String> {
        let [mut names, mut taken, mut own, mut unnamed] = [const { Vec::<String>::new() }; 4];
        for (name, topic) in &self.remote_metadata.topics {
            let local_topic = self.image.topic_by_name(name);
            let link = local_topic.and_then(|local_topic| self.image.links.of_topic(local_topic.id));
            let is_ours = link.is_some_and(|(link, _)| *link.cluster_id == *self.remote_metadata.cluster_id);
            let is_selected = selects(self.link, name);
            let is_taken = local_topic.is_some() && !is_ours;
            let is_left_out = self.link.topics.matches(name) && (is_taken || !is_selected);
            match local_topic {
                _ if is_left_out && is_on_every_cluster(name) => own.push(name.clone()),
                _ if is_left_out && !is_selected && !topic.is_internal => {
                    unnamed.push(name.escape_debug().to_string())
                }
                _ if topic.is_internal || !is_selected => {}
                Some(_) if is_taken => taken.push(name.clone()),
                _ => names.push(name.clone()),
            }
        }
        if !taken.is_empty() {
            let message = format!("topics of these names exist here: {}", some_of(&taken));
            self.obstacle("name-exists", message, "delete them here, or exclude them from the link");
        }
        if !unnamed.is_empty() {
            let message =
                format!("these topics look like the brokers' own, and are not copied: {}", some_of(&unnamed));
            let remedy = "if an application needs one, as MSK Connect does its offsets, add --topic with its full name";
            self.remark("internal-topics", message, remedy);
        }
        if !own.is_empty() {
            let message =
                format!("each cluster has its own ingest topics, which are not copied: {}", some_of(&own));
            let remedy =
                "to copy them, set ingest.store=none here, delete them here, and add --topic 'ingest.*'";
            self.remark("ingest-topics", message, remedy);
        }
        names
    }

    /// Counts records and bytes. With `since`, a partition's bytes shrink in proportion to its offsets, unless its topic
    /// is one of `compacted`, which are in order.
    async fn measure(&mut self, names: &[&str], compacted: &[&str]) {
        let remote = self.remote;
        let remote_metadata = &self.remote_metadata;
        let topics: Vec<_> =
            names.iter().filter_map(|name| Some((*name, remote_metadata.topics.get(*name)?))).collect();
        let partitions =
            topics.iter().flat_map(|(name, topic)| (0..topic.partitions.len()).map(|i| (*name, i as i32)));
        let partitions: Vec<_> = partitions.collect();
        let starts = remote.list_offsets(&partitions, EARLIEST, Isolation::Uncommitted).await;
        let ends = remote.list_offsets(&partitions, LATEST, Isolation::Uncommitted).await;
        let firsts = match self.link.since_ms {
            Some(since) => remote.list_offsets(&partitions, since.max(0), Isolation::Uncommitted).await,
            None => starts.clone(),
        };
        let sizes = sizes(remote, remote_metadata.brokers.keys().copied().collect()).await;

        let mut offsets = starts.iter().zip(&ends).zip(&firsts);
        let mut offline = Vec::new();
        let mut unmeasured = Vec::new();
        let config = self.config_in_force();
        for (name, topic) in topics {
            let partitions = topic.partitions.len() as u32;
            let replicas = replicas_of(topic, &config) as u32;
            let mut sum =
                LinkCheckTopic { name: name.to_owned(), partitions, replicas, bytes: 0, records: 0 };
            let mut lacks_size = false;
            for (index, listed) in (0..partitions as i32).zip(offsets.by_ref()) {
                let ((Ok(start), Ok(end)), Ok(first)) = listed else {
                    offline.push(format!("{name}/{index}"));
                    continue;
                };
                let first = if compacted.binary_search(&name).is_ok() { start } else { first };
                let count = |from: i64| if from < 0 { 0 } else { (end.offset - from).max(0) as u64 };
                let bytes = sizes.get(name).and_then(|of| of.get(&index)).copied();
                lacks_size |= bytes.is_none();
                let bytes = bytes.unwrap_or(0);
                let share = u128::from(bytes) * u128::from(count(first.offset))
                    / u128::from(count(start.offset).max(1));
                sum.records = sum.records.saturating_add(count(first.offset));
                sum.bytes = sum.bytes.saturating_add(share.min(bytes.into()) as u64);
            }
            if sum.records > 0 && lacks_size {
                unmeasured.push(name);
            }
            self.result.bytes = self.result.bytes.saturating_add(sum.bytes);
            self.result.topics.push(sum);
        }
        if !offline.is_empty() {
            let message = format!("the leaders of these partitions do not respond: {}", some_of(&offline));
            self.obstacle("offline-partition", message, "start their brokers; the copy waits for them");
        }
        if !unmeasured.is_empty() {
            self.name_unmeasured(&unmeasured, compacted);
        }
    }

    /// Names the checks that are impossible without the sizes of these topics.
    fn name_unmeasured(&mut self, unmeasured: &[&str], compacted: &[&str]) {
        let message = format!(
            "the brokers do not tell the sizes of their logs, so time and disk space are not checked: {}",
            some_of(unmeasured)
        );
        let remedy = "compare the provider's figures with the free space here; Kafka tells sizes to a user with Describe \
            on the cluster, but services such as Confluent Cloud never do";
        self.remark(UNKNOWN_SIZE, message, remedy);
        if !compacted.is_empty() && !self.link.hold_deletes {
            let message = format!(
                "if the first pass takes longer than delete.retention.ms, deleted keys could return in {}",
                some_of(compacted)
            );
            self.remark("deleted-keys", message, "start with --hold-deletes");
        }
    }

    /// Names the topics whose replicas are unknown, and the copies that get fewer replicas than a new local topic.
    fn judge_replicas(&mut self) {
        let default = self.config_in_force().default_replication_factor;
        let usual = default.min(self.image.counted_brokers().count() as u32);
        let mut untold = Vec::new();
        let mut fewer = Vec::new();
        for copy in &self.result.topics {
            let Some(topic) = self.remote_metadata.topics.get(&copy.name) else { continue };
            if topic.partitions.iter().all(|partition| partition.replicas.is_empty()) {
                untold.push(copy.name.clone());
            } else if copy.replicas < usual {
                fewer.push(copy.name.clone());
            }
        }
        if !untold.is_empty() {
            let message = format!(
                "the brokers name no replicas, so default.replication.factor={default} applies to {}",
                some_of(&untold)
            );
            self.remark("unknown-replicas", message, "");
            let message = "such a service, like Azure Event Hubs, may not list groups without members";
            self.remark("hidden-groups", message, "give the full name of each group with --group");
        }
        if !fewer.is_empty() {
            let message = format!(
                "like their originals, these copies get fewer replicas than default.replication.factor={default}: {}",
                some_of(&fewer)
            );
            self.remark(
                "few-replicas",
                message,
                "add replicas with `strandline topic alter TOPIC --replication N`",
            );
        }
    }

    fn judge_retention(&mut self, described: &DescribedTopics) {
        let mut untold = Vec::new();
        for (name, described) in described {
            if described.as_ref().is_ok_and(|topic| topic.settings.get(RETENTION_MS).is_none()) {
                untold.push(name);
            }
        }
        if !untold.is_empty() {
            let message = format!(
                "the brokers do not tell retention.ms, so records do not expire in the copies of {}",
                some_of(&untold)
            );
            self.remark("unknown-retention", message, "set retention.ms here after the cutover");
        }
    }

    fn judge_settings(&mut self, described: &DescribedTopics) {
        let [mut denied, mut tiered, mut stale, mut validated, mut timed] =
            [const { Vec::<&String>::new() }; 5];
        let mut dropped = BTreeSet::new();
        let mut is_strandline = true;
        let pass_ms = self.result.bytes.saturating_mul(1000) / super::speed(self.link);
        for (name, described) in described {
            let described = match described {
                Ok(described) => described,
                Err(error) => {
                    denied.extend(error.is_denied().then_some(name));
                    continue;
                }
            };
            let settings = &described.settings;
            let context = &self.context;
            let image = self.context.image();
            let wanted = settings.for_new_copy(&context.topic_defaults(&image), context.can_tier(&image));
            is_strandline &= described.place.is_some();
            let is_tiered_locally = strandline_metadata::configs::is_tiered(&wanted.configs);
            tiered.extend((settings.is_tiered() && !is_tiered_locally).then_some(name));
            // Twice the estimate, which knows nothing of the real network.
            let is_short = settings.delete_retention_ms().is_some_and(|ms| ms < pass_ms.saturating_mul(2));
            stale.extend((settings.is_compacted() && is_short && !self.link.hold_deletes).then_some(name));
            let limits =
                |key| settings.get(key).and_then(|ms| ms.parse::<i64>().ok()).is_some_and(|ms| ms < i64::MAX);
            timed.extend(keys_that_refuse(RecordCheck::Timestamp).any(limits).then_some(name));
            let checks = |part| checks_schema_ids(&wanted.configs, part);
            validated.extend((checks(RecordPart::Key) || checks(RecordPart::Value)).then_some(name));
            dropped.extend(wanted.dropped.iter().map(|key| key.escape_debug().to_string()));
        }
        if self.link.kind == LinkKind::Strandline && !is_strandline {
            let message = "the other cluster is not a Strandline cluster that knows links";
            self.obstacle("not-strandline", message, "upgrade it, or use `strandline migrate`");
        }
        self.lacks_permission("DescribeConfigs", &denied);
        if !tiered.is_empty() {
            let message =
                format!("these topics use tiered storage, but their copies would not: {}", some_of(&tiered));
            let remedy = match self.context.can_tier(&self.context.image()) {
                true => "exclude them, or allow for their remote segments, which the sizes leave out",
                false => {
                    "set remote.log.location here, exclude them, or allow for their remote segments, \
                     which the sizes leave out"
                }
            };
            self.obstacle("tiered-storage", message, remedy);
        }
        if !stale.is_empty() {
            let message = format!(
                "the first pass may take longer than delete.retention.ms, so deleted keys could return in {}",
                some_of(&stale)
            );
            self.obstacle("deleted-keys", message, "start with --hold-deletes");
        }
        if !validated.is_empty() {
            let message = format!("these topics accept only registered schemas: {}", some_of(&validated));
            self.remark(
                "schemas",
                message,
                "import the schemas here before the cutover; a link does not copy them",
            );
        }
        if self.link.kind == LinkKind::Kafka && !timed.is_empty() {
            let message = format!(
                "the other cluster limits timestamps, so a wrong clock or a long backlog can stop reverse replication of {}",
                some_of(&timed)
            );
            let remedy = "raise message.timestamp.after.max.ms and the like on these topics there, before the cutover; \
                 copies get only the limits that are set on the topics themselves";
            self.remark("timestamp-limits", message, remedy);
        }
        if !dropped.is_empty() {
            let message =
                format!("these topic settings are not copied: {}", some_of(&Vec::from_iter(dropped)));
            self.remark("settings", message, "Strandline has no such key, or no such value");
        }
    }

    async fn judge_permissions(&mut self, names: &[&str], compacted: &[&str]) -> Result<(), RemoteError> {
        // A broker checks the permission before it looks for the partition, so any broker will do and no record is
        // read.
        let topics = names.iter().flat_map(|name| fetch(name, i32::MAX, 0).topics).collect();
        let request = FetchRequest::default().with_max_bytes(1).with_session_epoch(-1).with_topics(topics);
        let fetched = self.remote.call(Target::Any, 4..=12, &request).await?;
        let denied = fetched.responses.iter().filter(|topic| {
            topic.partitions.iter().any(|partition| partition.error_code == TopicAuthorizationFailed.code())
        });
        self.lacks_permission(
            "Read",
            &denied.map(|topic| topic.topic.escape_debug().to_string()).collect::<Vec<_>>(),
        );
        self.judge_changes(names, compacted).await
    }
}

/// Returns the size of the largest replica of each partition.
async fn sizes(remote: &Remote, brokers: Vec<i32>) -> Sizes {
    let request = &DescribeLogDirsRequest::default().with_topics(None);
    let responses = futures::stream::iter(brokers).map(|id| remote.call(Target::Broker(id), 1..=4, request));
    let mut responses = responses.buffered(BROKERS_AT_ONCE);
    let mut sizes = Sizes::new();
    while let Some(response) = responses.next().await {
        for topic in
            response.iter().flat_map(|response| &response.results).flat_map(|directory| &directory.topics)
        {
            let of_topic = sizes.entry(topic.name.to_string()).or_default();
            for partition in &topic.partitions {
                let size = of_topic.entry(partition.partition_index).or_default();
                *size = (*size).max(u64::try_from(partition.partition_size).unwrap_or(0));
            }
        }
    }
    sizes
}
