//! DescribeConfigs and ListConfigResources. Topics and groups have Kafka's keys and defaults.

use super::cluster::refused;
use super::repeats::{bounded, widen};
use super::{Code, text, wire_id};
use crate::access::Resource;
use crate::config::{ALIASES, without_secrets};
use crate::config::{HostPort, KEYS, Listener, ListenerProtocol, NodeConfig, TopicValue, ValueSource};
use crate::controller::settings::{self, SettingSource, Settings, TEMPORARY};
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::front::kafka::versions::METADATA_VERSION;
use crate::link::catalog::tags;
use crate::service::cluster::READ_SETTINGS;
use kafka_protocol::error::ResponseError::{InvalidRequest, UnsupportedVersion};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeSet;
use strandline_metadata::Image;
use strandline_metadata::configs::{ConfigKey, ConfigKind};
use strandline_metadata::machine::check_group_id;
use strandline_record::BrokerId;

/// Resource types.
pub const TOPIC: i8 = 2;
pub const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
pub const GROUP: i8 = 32;

/// Any name gets the defaults of a group, which are hundreds of times its size.
const MAX_UNKNOWN_GROUPS: usize = 1_000;

/// Sources of a value (KIP-226).
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const DYNAMIC_BROKER_CONFIG: i8 = 2;
const DYNAMIC_DEFAULT_BROKER_CONFIG: i8 = 3;
const STATIC_BROKER_CONFIG: i8 = 4;
const DEFAULT_CONFIG: i8 = 5;
const DYNAMIC_GROUP_CONFIG: i8 = 8;

/// Returns the source of a topic's value as Kafka's number.
pub fn source_of(value: &TopicValue) -> i8 {
    match value.source {
        ValueSource::Topic => DYNAMIC_TOPIC_CONFIG,
        ValueSource::Cluster => DYNAMIC_DEFAULT_BROKER_CONFIG,
        ValueSource::Node => STATIC_BROKER_CONFIG,
        ValueSource::BuiltIn => DEFAULT_CONFIG,
    }
}

/// Returns keys of Kafka's brokers that this node has under another name or not at all, with their values and
/// sources. Tools derive from them what a cluster supports.
fn kafka_broker_values(config: &NodeConfig) -> [(&'static str, String, i8); 8] {
    let listeners = config.client_listeners();
    let list = |address: fn(&Listener) -> &HostPort| {
        let of_kafka = listeners.iter().filter(|listener| listener.protocol == ListenerProtocol::Kafka);
        let entries =
            of_kafka.map(|listener| format!("{}://{}", super::listener_name(listener), address(listener)));
        entries.collect::<Vec<_>>().join(",")
    };
    [
        ("advertised.listeners", list(|listener| &listener.advertised), STATIC_BROKER_CONFIG),
        ("delete.topic.enable", "true".to_owned(), DEFAULT_CONFIG),
        ("inter.broker.protocol.version", METADATA_VERSION.name.to_owned(), DEFAULT_CONFIG),
        ("listeners", list(|listener| &listener.bound), STATIC_BROKER_CONFIG),
        ("log.cleanup.policy", "delete".to_owned(), DEFAULT_CONFIG),
        ("log.dirs", config.data_dir.display().to_string(), STATIC_BROKER_CONFIG),
        ("process.roles", "broker,controller".to_owned(), STATIC_BROKER_CONFIG),
        ("unclean.leader.election.enable", "false".to_owned(), DEFAULT_CONFIG),
    ]
}

/// Types of values (KIP-569).
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

fn wire_type(key: &ConfigKey) -> i8 {
    if key.is_list { LIST } else { type_of(key.kind) }
}

fn type_of(kind: ConfigKind) -> i8 {
    match kind {
        ConfigKind::Boolean => BOOLEAN,
        ConfigKind::Number { max, .. } if max <= i64::from(i32::MAX) => INT,
        ConfigKind::Number { .. } => LONG,
        ConfigKind::Ratio => DOUBLE,
        ConfigKind::Choice(_) | ConfigKind::DedupKey | ConfigKind::Text => STRING,
    }
}

pub async fn describe(call: &Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let detail = Detail {
        synonyms: request.include_synonyms,
        types: call.version >= 3,
        documentation: call.version >= 3 && request.include_documentation,
    };
    let asker = request.unknown_tagged_fields.get(&tags::TAG);
    let image = call.context().image();
    let mut results = Vec::new();
    let mut unknown_groups = 0;
    for resource in bounded_resources(request.resources) {
        let wanted = |name: &str| {
            let keys = resource.configuration_keys.as_ref();
            keys.is_none_or(|keys| keys.iter().any(|key| **key == *name))
        };
        let kind = resource.resource_type;
        let is_unknown_group = kind == GROUP && !is_known_group(&image, &resource.resource_name);
        unknown_groups += usize::from(is_unknown_group);
        let allowed =
            if matches!(kind, TOPIC | GROUP) { Ok(()) } else { call.may(READ_SETTINGS, Resource::Cluster) };
        let described = match allowed.map(|()| kind) {
            Err(error) => Err(refused(&error)),
            Ok(GROUP) if is_unknown_group && unknown_groups > MAX_UNKNOWN_GROUPS => {
                let why = format!("a request may name at most {MAX_UNKNOWN_GROUPS} groups that do not exist");
                Err((InvalidRequest.code(), Some(text(&why))))
            }
            Ok(GROUP) => describe_group(call, &resource.resource_name, &detail, wanted).await,
            Ok(TOPIC) => describe_topic(call, &resource.resource_name, &detail, wanted),
            Ok(BROKER) => describe_broker(call, &resource.resource_name, &detail, wanted),
            // These have no configuration here. Kafka's tools describe all that they find.
            Ok(BROKER_LOGGER | CLIENT_METRICS) => Ok(Vec::new()),
            Ok(other) => Err((
                InvalidRequest.code(),
                Some(text(&format!("resource type {other} has no configuration"))),
            )),
        };
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        results.push(match described {
            Ok(configs) => {
                let place =
                    asker.map(|id| tags::encode_place(&call.context().image(), id, &resource.resource_name));
                let tagged =
                    place.filter(|_| kind == TOPIC).map(|place| (tags::TAG, place)).into_iter().collect();
                result.with_error_message(None).with_configs(configs).with_unknown_tagged_fields(tagged)
            }
            Err((code, message)) => result.with_error_code(code).with_error_message(message),
        });
    }
    DescribeConfigsResponse::default().with_results(results)
}

/// Merges repeated resources, with all keys that their entries ask for.
fn bounded_resources(mut resources: Vec<DescribeConfigsResource>) -> Vec<DescribeConfigsResource> {
    for resource in &mut resources {
        resource.configuration_keys.take_if(|keys| keys.is_empty());
    }
    // A broker's number has many spellings.
    let key = |it: &DescribeConfigsResource| match it.resource_name.parse::<BrokerId>() {
        Ok(id) if it.resource_type == BROKER => (BROKER, text(&id.to_string())),
        _ => (it.resource_type, it.resource_name.clone()),
    };
    bounded(resources, key, |first, later| widen(&mut first.configuration_keys, later.configuration_keys))
}

fn is_known_group(image: &Image, name: &str) -> bool {
    image.group_configs.contains_key(name)
        || image.share_groups.contains_key(name)
        || image.consumer_groups.contains_key(name)
        || image.groups.contains_key(name)
        || image.group_offsets(&name.into()).next().is_some()
}

/// Details of each value that the client asks for.
struct Detail {
    synonyms: bool,
    types: bool,
    documentation: bool,
}

type ConfigsResult = Result<Vec<DescribeConfigsResourceResult>, (Code, Option<StrBytes>)>;

fn describe_topic(call: &Call, name: &str, detail: &Detail, wanted: impl Fn(&str) -> bool) -> ConfigsResult {
    let values = call.topic_configs(name).map_err(|error| refused(&error))?;
    Ok(values.iter().filter(|value| wanted(value.key.name)).map(|value| described(value, detail)).collect())
}

async fn describe_group(
    call: &Call,
    name: &str,
    detail: &Detail,
    wanted: impl Fn(&str) -> bool,
) -> ConfigsResult {
    // Earlier releases gave an empty list for any name to all who may read the cluster's configuration.
    let is_visible = check_group_id(name).is_ok() && call.sees(READ_SETTINGS, Resource::Group(name));
    if !is_visible && call.sees(READ_SETTINGS, Resource::Cluster) {
        return Ok(Vec::new());
    }
    let values = call.group_configs(name).await.map_err(|error| refused(&error))?;
    let rows = values.iter().filter(|key| wanted(key.name)).map(|key| {
        let [shown, default] = [&key.value, &key.default].map(|value| value.as_deref().unwrap_or_default());
        let mut result = DescribeConfigsResourceResult::default()
            .with_name(text(key.name))
            .with_value(Some(text(shown)))
            .with_config_source(if key.is_set { DYNAMIC_GROUP_CONFIG } else { DEFAULT_CONFIG })
            .with_documentation(detail.documentation.then(|| text(key.doc)));
        if detail.synonyms {
            result.synonyms.extend(key.is_set.then(|| synonym(key.name, shown, DYNAMIC_GROUP_CONFIG)));
            result.synonyms.push(synonym(key.name, default, DEFAULT_CONFIG));
        }
        if detail.types { result.with_config_type(type_of(key.kind)) } else { result }
    });
    Ok(rows.collect())
}

fn synonym(name: &str, value: &str, source: i8) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym::default().with_name(text(name)).with_value(Some(text(value))).with_source(source)
}

/// Returns the values that a broker's key has from each source, the one in force first. `config` is the node's own.
fn broker_synonyms(name: &str, image: &Image, config: &NodeConfig) -> Vec<DescribeConfigsSynonym> {
    let changed = [(Some(config.node_id), DYNAMIC_BROKER_CONFIG), (None, DYNAMIC_DEFAULT_BROKER_CONFIG)];
    let changed = changed
        .into_iter()
        .filter_map(|(node, source)| Some(synonym(name, image.node_configs.get(&node)?.get(name)?, source)));
    let mut synonyms: Vec<_> = changed.collect();
    if let Some(key) = crate::config::key(name) {
        let own = key.get(config);
        let default = key.default();
        if !own.is_empty() && default.as_ref() != Some(&own) {
            synonyms.push(synonym(name, &own, STATIC_BROKER_CONFIG));
        }
        synonyms.extend(default.map(|value| synonym(name, &value, DEFAULT_CONFIG)));
    }
    synonyms
}

fn described(value: &TopicValue, detail: &Detail) -> DescribeConfigsResourceResult {
    let TopicValue { key, source, cluster, node, .. } = value;
    let mut result = DescribeConfigsResourceResult::default()
        .with_name(text(key.name))
        .with_value(Some(text(&value.value)))
        .with_config_source(source_of(value));
    if detail.synonyms {
        if *source == ValueSource::Topic {
            result.synonyms.push(synonym(key.name, &value.value, DYNAMIC_TOPIC_CONFIG));
        }
        let of_cluster =
            cluster.as_ref().map(|value| synonym(key.broker_key, value, DYNAMIC_DEFAULT_BROKER_CONFIG));
        result.synonyms.extend(of_cluster);
        result.synonyms.extend(node.as_ref().map(|(name, value)| synonym(name, value, STATIC_BROKER_CONFIG)));
        let default = if *source == ValueSource::BuiltIn { &value.value } else { key.default };
        result.synonyms.push(synonym(key.broker_key, default, DEFAULT_CONFIG));
    }
    if detail.types {
        result.config_type = wire_type(key);
    }
    result.documentation = detail.documentation.then(|| text(&value.documentation()));
    result
}

/// Describes this node's own configuration. Clients ask each broker for its own.
fn describe_broker(call: &Call, name: &str, detail: &Detail, wanted: impl Fn(&str) -> bool) -> ConfigsResult {
    let own = call.context().id;
    let image = call.context().image();
    let settings = Settings::of(&image, own);
    let source_of = |source: SettingSource| match source {
        SettingSource::Node => DYNAMIC_BROKER_CONFIG,
        SettingSource::Cluster => DYNAMIC_DEFAULT_BROKER_CONFIG,
    };
    let changed = |key: &str, value: &str, source: SettingSource| {
        let result = DescribeConfigsResourceResult::default().with_name(text(key));
        let mut result = result.with_value(Some(text(value))).with_config_source(source_of(source));
        result.synonyms.extend(detail.synonyms.then(|| synonym(key, value, source_of(source))));
        if detail.types { result.with_config_type(STRING) } else { result }
    };
    // The empty name stands for what was changed for all brokers.
    if name.is_empty() {
        let for_all = image.node_configs.get(&None).into_iter().flatten().filter(|(key, _)| wanted(key));
        return Ok(for_all.map(|(key, value)| changed(key, value, SettingSource::Cluster)).collect());
    }
    if name.parse::<BrokerId>() != Ok(own) {
        let why = format!("this is broker {own}; ask each broker for its own configuration");
        return Err((InvalidRequest.code(), Some(text(&why))));
    }
    let config = settings.over(&call.context().config);
    let derived = kafka_broker_values(&config);
    // `listeners` and `advertised.listeners` are keys too, but Kafka's tools expect all Kafka listeners and no others.
    let is_derived = |name: &str| derived.iter().any(|(known, ..)| *known == name);
    let renamed = ALIASES.iter().filter(|alias| alias.is_renaming()).map(|alias| (alias.name, alias.key()));
    let keys = KEYS.iter().map(|key| (key.name, key)).chain(renamed);
    let rows = keys.filter(|(name, _)| wanted(name) && !is_derived(name)).map(|(name, key)| {
        let value = key.get(&config);
        // Addresses of other services may contain a password.
        let secret = without_secrets(key.name, &value) != value;
        let default = key.default().unwrap_or_default();
        let source = match settings.changed(key.name) {
            Some((source, _)) => source_of(source),
            None if value == default => DEFAULT_CONFIG,
            None => STATIC_BROKER_CONFIG,
        };
        let mut result = DescribeConfigsResourceResult::default()
            .with_name(text(name))
            .with_value((!value.is_empty() && !secret).then(|| text(&value)))
            .with_is_sensitive(secret)
            .with_read_only(!settings::is_dynamic(name))
            .with_config_source(source);
        if detail.synonyms && !secret {
            result.synonyms = broker_synonyms(key.name, &image, &call.context().config);
        }
        if detail.types {
            result.config_type = STRING;
        }
        result.documentation = detail.documentation.then(|| text(key.documentation));
        result
    });
    let kafkas = derived.iter().filter(|(name, ..)| wanted(name)).map(|(name, value, source)| {
        let value = (!value.is_empty()).then(|| text(value));
        let result = DescribeConfigsResourceResult::default().with_name(text(name)).with_value(value);
        let result = result.with_read_only(true).with_config_source(*source);
        if detail.types { result.with_config_type(STRING) } else { result }
    });
    // `kafka-configs` deletes only what it finds here.
    let temporary = TEMPORARY.into_iter().filter(|key| wanted(key)).filter_map(|key| {
        let (source, value) = settings.changed(key)?;
        Some(changed(key, value, source))
    });
    Ok(rows.chain(kafkas).chain(temporary).collect())
}

/// Lists the resources that can be described (KIP-1142). Version 0 asks only for client metrics, and there
/// are none.
pub fn list_resources(call: &Call, request: &ListConfigResourcesRequest) -> ListConfigResourcesResponse {
    let image = call.context().image();
    let response = ListConfigResourcesResponse::default();
    if let Err(error) = call.may(READ_SETTINGS, Resource::Cluster) {
        return response.with_error_code(code(&error));
    }
    let asked: &[i8] = match request.resource_types.as_slice() {
        _ if call.version == 0 => &[CLIENT_METRICS],
        [] => &[TOPIC, BROKER, GROUP],
        some => some,
    };
    let mut found = Vec::new();
    for kind in asked.iter().copied().collect::<BTreeSet<i8>>() {
        let names: Vec<StrBytes> = match kind {
            TOPIC => image.topic_ids.keys().map(|name| text(name)).collect(),
            BROKER => image.brokers.keys().map(|id| text(&wire_id(*id).0.to_string())).collect(),
            GROUP => image.group_configs.keys().map(|name| text(name)).collect(),
            // These resources have no configuration here.
            BROKER_LOGGER | CLIENT_METRICS => Vec::new(),
            _ => return response.with_error_code(UnsupportedVersion.code()),
        };
        let resource = |name| ConfigResource::default().with_resource_name(name).with_resource_type(kind);
        found.extend(names.into_iter().map(resource));
    }
    response.with_config_resources(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::configs;

    #[test]
    fn keys_have_the_same_types_as_in_kafka() {
        let of = |name: &str| wire_type(configs::find(name).unwrap());
        assert_eq!(of("cleanup.policy"), LIST);
        assert_eq!(of("retention.ms"), LONG);
        assert_eq!(of("retention.bytes"), LONG);
        assert_eq!(of("min.cleanable.dirty.ratio"), DOUBLE);
        assert_eq!(of("segment.bytes"), INT);
        assert_eq!(of("max.message.bytes"), INT);
        assert_eq!(of("min.insync.replicas"), INT);
        assert_eq!(of("compression.type"), STRING);
        assert_eq!(of("unclean.leader.election.enable"), BOOLEAN);
        assert_eq!(of("remote.storage.enable"), BOOLEAN);
        assert_eq!(of("leader.replication.throttled.replicas"), LIST);
    }
}
