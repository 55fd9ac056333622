//! The values in force on a Kafka cluster that will act differently on this cluster: those of topics, groups and
//! brokers.
//!
//! Values at Kafka's own defaults are left out, because `ops/docs/develop/kafka.md` has those differences.

use super::Survey;
use crate::config::{NodeConfig, WithoutEquivalent, key, without_equivalent};
use crate::controller::settings::Settings;
use crate::link::catalog::describe::{self, DescribedTopics};
use crate::link::catalog::{replicas_of, some_of};
use crate::link::remote::{RemoteError, Target};
use kafka_protocol::messages::DescribeConfigsRequest;
use std::collections::BTreeMap;
use strandline_core::link::catalog::settings::RemoteSettings;

/// Most groups in one request for settings.
const GROUPS_PER_REQUEST: usize = 500;
/// Most values that get a finding each, for each kind of resource.
const VALUES_MAX: usize = 100;
/// The keys of brokers that applications notice, other than defaults of topic keys.
const OF_BROKERS: [&str; 19] = [
    "auto.create.topics.enable",
    "connections.max.idle.ms",
    "connections.max.reauth.ms",
    "default.replication.factor",
    "delete.topic.enable",
    "fetch.max.bytes",
    "group.consumer.assignors",
    "group.consumer.max.size",
    "group.consumer.migration.policy",
    "group.max.session.timeout.ms",
    "group.max.size",
    "group.min.session.timeout.ms",
    "log.cleaner.enable",
    "num.partitions",
    "offset.metadata.max.bytes",
    "offsets.retention.minutes",
    "producer.id.expiration.ms",
    "transaction.max.timeout.ms",
    "transactional.id.expiration.ms",
];

/// The names of topics or groups, by the sentence about a value that they have.
type Differences = BTreeMap<String, Vec<String>>;

impl Survey<'_> {
    pub(super) fn judge_topic_values(&mut self, described: &DescribedTopics) {
        let config = self.config_in_force();
        let image = &self.image;
        let mut found = Differences::new();
        let defaults = self.context.topic_defaults(image);
        for (name, described) in described {
            let (Ok(described), Some(topic)) = (described, self.remote_metadata.topics.get(name)) else {
                continue;
            };
            let replicas = replicas_of(topic, &config);
            let mut local = defaults.clone();
            local.extend(config.agreed_topic_defaults(replicas as u32));
            local.extend(described.settings.for_new_copy(&defaults, self.context.can_tier(image)).configs);
            for difference in described.settings.differences(&local, replicas, image.metadata_version) {
                found.entry(difference).or_default().push(name.escape_debug().to_string());
            }
        }
        let remedy = "if applications depend on it, see the reference of topic keys; a copy gets the values that are set on \
            the topic itself, but few defaults of the brokers";
        self.name_values("topic-values", "topics", found, remedy);
    }

    /// Brokers before Kafka 4 have no settings of groups, and respond with an error.
    pub(super) async fn judge_group_values(&mut self, groups: &[String]) -> Result<(), RemoteError> {
        let mut found = Differences::new();
        let mut denied = Vec::new();
        for groups in groups.chunks(GROUPS_PER_REQUEST) {
            let resources = groups.iter().map(|name| describe::resource(describe::GROUP, name)).collect();
            let request = DescribeConfigsRequest::default().with_resources(resources);
            for result in self.remote.call(Target::Any, 4..=4, &request).await?.results {
                let name = result.resource_name.escape_debug().to_string();
                let remote_settings = match describe::settings_of(&result) {
                    Ok(remote_settings) => remote_settings,
                    Err(error) => {
                        denied.extend(error.is_denied().then_some(name));
                        continue;
                    }
                };
                let defaults = self.context.config.consumer_timeouts();
                for (key, local) in defaults.of_group(&self.image, &result.resource_name).values() {
                    if let Some(value) =
                        remote_settings.configured_value(key).filter(|value| **value != *local.to_string())
                    {
                        found.entry(format!("{key}={value} becomes {local}")).or_default().push(name.clone());
                    }
                }
            }
        }
        if !denied.is_empty() {
            let message = format!("the timeouts of these groups could not be compared: {}", some_of(&denied));
            self.remark("group-values", message, "grant the link's user DescribeConfigs on them");
        }
        let remedy = "settings of consumer groups are not copied; set them here with `kafka-configs --entity-type groups`";
        self.name_values("group-values", "groups", found, remedy);
        Ok(())
    }

    pub(super) fn judge_broker_values(&mut self, broker: &RemoteSettings) {
        let config = self.config_in_force();
        for name in OF_BROKERS {
            let Some(value) = broker.configured_value(name) else { continue };
            let (effect, remedy) =
                match (key(name).map(|key| key.get(&config)), without_equivalent(name, value)) {
                    (Some(local), _) if local == value => continue,
                    (Some(local), _) if local.is_empty() => {
                        ("is not set here".to_owned(), "set it on the nodes here")
                    }
                    (Some(local), _) => {
                        (format!("is {local} here"), "if applications depend on it, set it on the nodes here")
                    }
                    (None, Some(WithoutEquivalent::NotSupported(advice))) => {
                        ("has no equivalent here".to_owned(), advice)
                    }
                    (None, _) => continue,
                };
            self.remark(
                "broker-values",
                format!("the brokers' {name}={} {effect}", value.escape_debug()),
                remedy,
            );
        }
    }

    pub(super) fn config_in_force(&self) -> NodeConfig {
        Settings::of(&self.image, self.context.id).over(&self.context.config)
    }

    fn name_values(&mut self, kind: &str, resources: &str, found: Differences, remedy: &str) {
        let more = found.len().saturating_sub(VALUES_MAX);
        for (difference, names) in found.into_iter().take(VALUES_MAX) {
            let message = format!("{} for these {resources}: {}", difference.escape_debug(), some_of(&names));
            self.remark(kind, message, remedy);
        }
        if more > 0 {
            let message = format!("{more} more values of {resources} act differently here");
            self.remark(kind, message, format!("check fewer {resources} at a time"));
        }
    }
}
