//! Requests about topics and groups.

use crate::{Result, number, ok, text};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use strandline_client::{Client, NewTopic, OffsetSpec, TopicPartition};

pub async fn create(client: &Client, request: &Value) -> Result {
    let topic = NewTopic::new(text(request, "topic"))
        .partitions(number(request, "partitions").try_into()?)
        .replication_factor(number(request, "replicas").try_into()?);
    client.admin().create_topic(topic).await?;
    ok()
}

pub async fn lookup(client: &Client, request: &Value) -> Result {
    let topic = text(request, "topic");
    let time = OffsetSpec::Timestamp(number(request, "timestamp"));
    let partitions = client.admin().describe_topic(topic).await?.partitions;
    let asked = partitions.iter().map(|each| (TopicPartition::new(topic, each.partition), time));
    let found = client.admin().list_offsets(asked).await?;
    let offsets: BTreeMap<_, _> = found.iter().map(|(at, listed)| (at.partition, listed.offset)).collect();
    Ok(json!({ "offsets": offsets }))
}

pub async fn configs(client: &Client, request: &Value) -> Result {
    let admin = client.admin();
    let topic = text(request, "topic");
    let key = text(request, "key");
    admin.alter_topic(topic, [(key.to_owned(), text(request, "value").to_owned())], []).await?;
    let config = admin.topic_configs(topic).await?.into_iter().find(|config| config.name == key);
    Ok(json!({ "value": config.map(|config| config.value) }))
}

pub async fn groups(client: &Client, request: &Value) -> Result {
    let admin = client.admin();
    let group = text(request, "group");
    let listed = admin.list_groups().await?.iter().any(|each| each.group == group);
    let state = admin.describe_group(group).await?.state;
    let offsets = admin.group_offsets(group).await?;
    let committed: BTreeMap<_, _> =
        offsets.iter().map(|(at, commit)| (at.partition, commit.position.offset)).collect();
    Ok(json!({ "listed": listed, "state": state, "committed": committed }))
}

pub async fn delete(client: &Client, request: &Value) -> Result {
    client.admin().delete_group(text(request, "group")).await?;
    client.admin().delete_topic(text(request, "topic")).await?;
    ok()
}
