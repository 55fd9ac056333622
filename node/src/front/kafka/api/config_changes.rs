//! AlterConfigs and IncrementalAlterConfigs. [`settings`] has the keys of brokers that can be changed.

use super::cluster::refused;
use super::configs::{BROKER, GROUP, TOPIC};
use super::repeats::EntryCounter;
use super::{Code, NONE, text};
use crate::access::Resource;
use crate::controller::settings::{self, SettingsChange};
use crate::error::ServeError;
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::code;
use crate::service::cluster::ALTER_SETTINGS;
use kafka_protocol::error::ResponseError::InvalidRequest;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as Altered;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementallyAltered;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::configs;
use strandline_metadata::{AclOperation, Rejection, Topic};
use strandline_record::BrokerId;

/// Keys to set, and keys to reset.
type Change = (BTreeMap<String, String>, Vec<String>);

async fn apply(
    call: &Call,
    kind: i8,
    name: &str,
    change: Result<Change, ServeError>,
    validate_only: bool,
) -> (Code, Option<StrBytes>) {
    if !matches!(kind, TOPIC | GROUP)
        && let Err(error) = call.may(ALTER_SETTINGS, Resource::Cluster)
    {
        return refused(&error);
    }
    let altered = match (kind, change) {
        (TOPIC, Ok((set, unset))) => call.alter_topic(name, set, unset, validate_only).await,
        // The error may reveal whether the topic exists.
        (TOPIC, Err(error)) => call.may(AclOperation::AlterConfigs, Resource::Topic(name)).and(Err(error)),
        (BROKER, Ok((set, unset))) => match broker(name) {
            Ok(node) => call.alter_settings(SettingsChange { node, set, unset, validate_only }).await,
            Err(error) => Err(error),
        },
        (GROUP, Ok((set, unset))) => call.alter_group_configs(name, set, unset, validate_only).await,
        (BROKER | GROUP, Err(error)) => Err(error),
        _ => {
            return (
                InvalidRequest.code(),
                Some(text(&format!("resource type {kind} has no configuration"))),
            );
        }
    };
    match altered {
        Ok(()) => (NONE, None),
        Err(error) if kind == TOPIC => refused(&error),
        Err(error) => (code(&error), Some(text(&error.to_string()))),
    }
}

/// The broker with this resource name; `None` stands for all of them.
fn broker(name: &str) -> Result<Option<BrokerId>, ServeError> {
    match name {
        "" => Ok(None),
        id => {
            id.parse().map(Some).map_err(|_| ServeError::InvalidRequest(format!("there is no broker '{id}'")))
        }
    }
}

/// Reads the changes of a broker's or a group's settings, none of which is a list.
fn plain_changes(operations: &[Operation<'_>]) -> Result<Change, ServeError> {
    let (mut set, mut unset): Change = Default::default();
    for (key, operation, value) in operations {
        match *operation {
            SET => drop(set.insert((*key).to_owned(), value.ok_or_else(|| without_value(key))?.to_owned())),
            DELETE => unset.push((*key).to_owned()),
            APPEND | SUBTRACT => return Err(invalid(key, "it is not a list")),
            other => return Err(ServeError::InvalidRequest(format!("operation {other} does not exist"))),
        }
    }
    Ok((set, unset))
}

fn without_value(key: &str) -> ServeError {
    ServeError::InvalidRequest(format!("configuration {key} needs a value"))
}

fn invalid(key: &str, reason: &str) -> ServeError {
    ServeError::Rejected(Rejection::InvalidConfig { key: key.to_owned(), reason: reason.to_owned() })
}

/// Replaces a resource's whole configuration. Keys that are not named return to their defaults.
pub async fn alter(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    let mut named = EntryCounter::default();
    for resource in request.resources {
        let image = call.context().image();
        let topic = image.topic_by_name(&resource.resource_name);
        let change = match topic {
            _ if matches!(resource.resource_type, BROKER | GROUP) => {
                let sets =
                    resource.configs.iter().map(|config| (&*config.name, SET, config.value.as_deref()));
                let sets: Vec<Operation<'_>> = sets.collect();
                plain_changes(&sets).map(|(set, _)| {
                    let keys: Vec<&str> = match resource.resource_type {
                        GROUP => image.group_keys().collect(),
                        _ => settings::changeable().collect(),
                    };
                    let unset = keys.into_iter().filter(|key| !set.contains_key(*key));
                    let unset = unset.map(str::to_owned).collect();
                    (set, unset)
                })
            }
            None => Err(ServeError::UnknownTopic(resource.resource_name.to_string())),
            Some(topic) => {
                let set: Result<BTreeMap<String, String>, ServeError> = resource
                    .configs
                    .iter()
                    .map(|config| match &config.value {
                        Some(value) => Ok((config.name.to_string(), value.to_string())),
                        None => Err(without_value(&config.name)),
                    })
                    .collect();
                set.map(|set| {
                    let unset = topic.configs.keys().filter(|key| !set.contains_key(&***key));
                    let unset = unset.map(ToString::to_string).collect();
                    (set, unset)
                })
            }
        };
        let kind = resource.resource_type;
        let name = &resource.resource_name;
        let (code, message) = match named.count((kind, name.clone())) {
            Ok(()) => apply(call, kind, name, change, request.validate_only).await,
            Err(error) => refused(&error),
        };
        response.responses.push(
            Altered::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name),
        );
    }
    response
}

/// Changes single values (KIP-339).
pub async fn incremental_alter(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut response = IncrementalAlterConfigsResponse::default();
    let mut named = EntryCounter::default();
    for resource in request.resources {
        let image = call.context().image();
        let topic = image.topic_by_name(&resource.resource_name).map(|topic| &**topic);
        let operations: Vec<Operation<'_>> = resource
            .configs
            .iter()
            .map(|config| (&*config.name, config.config_operation, config.value.as_deref()))
            .collect();
        let change = match topic {
            _ if matches!(resource.resource_type, BROKER | GROUP) => plain_changes(&operations),
            None => Err(ServeError::UnknownTopic(resource.resource_name.to_string())),
            Some(topic) => changes(topic, &operations),
        };
        let kind = resource.resource_type;
        let name = &resource.resource_name;
        let (code, message) = match named.count((kind, name.clone())) {
            Ok(()) => apply(call, kind, name, change, request.validate_only).await,
            Err(error) => refused(&error),
        };
        response.responses.push(
            IncrementallyAltered::default()
                .with_error_code(code)
                .with_error_message(message)
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name),
        );
    }
    response
}

/// Key, operation, value.
type Operation<'a> = (&'a str, i8, Option<&'a str>);

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

fn changes(topic: &Topic, operations: &[Operation<'_>]) -> Result<Change, ServeError> {
    let (mut set, mut unset): Change = Default::default();
    for (key, operation, value) in operations {
        if set.contains_key(*key) || unset.iter().any(|known| known == key) {
            return Err(ServeError::InvalidRequest(format!("configuration {key} is changed twice")));
        }
        let value = || value.ok_or_else(|| without_value(key));
        match *operation {
            SET => drop(set.insert((*key).to_owned(), value()?.to_owned())),
            // An unknown key is never set, so there is nothing to delete.
            DELETE if configs::row(key).is_none() => {}
            DELETE => unset.push((*key).to_owned()),
            APPEND | SUBTRACT if configs::row(key).is_some_and(|row| row.is_list) => {
                let now = configs::effective(&topic.configs, key).unwrap_or_default();
                let list = edited(now, value()?, *operation == APPEND);
                set.insert((*key).to_owned(), list);
            }
            APPEND | SUBTRACT => return Err(invalid(key, "it is not a list")),
            other => return Err(ServeError::InvalidRequest(format!("operation {other} does not exist"))),
        }
    }
    Ok((set, unset))
}

/// Adds words to a comma-separated list, or removes them.
fn edited(list: &str, words: &str, append: bool) -> String {
    fn split(text: &str) -> impl Iterator<Item = &str> {
        text.split(',').map(str::trim).filter(|word| !word.is_empty())
    }
    // Sets, because a value may have thousands of words.
    let mut list: Vec<&str> = split(list).collect();
    if append {
        let mut known: BTreeSet<&str> = list.iter().copied().collect();
        list.extend(split(words).filter(|word| known.insert(*word)));
    } else {
        let removed: BTreeSet<&str> = split(words).collect();
        list.retain(|word| !removed.contains(word));
    }
    list.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_edited_word_by_word() {
        assert_eq!(edited("delete", "compact", true), "delete,compact");
        assert_eq!(edited("delete", "delete, compact", true), "delete,compact");
        assert_eq!(edited("compact,delete", "compact", false), "delete");
        assert_eq!(edited("delete", "delete", false), "");
    }
}
