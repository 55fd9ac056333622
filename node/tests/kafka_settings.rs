//! Settings of running brokers, changed by Kafka clients.

use crate::common::wire::Wire;
use crate::common::{self, cluster};
use kafka_protocol::error::ResponseError::InvalidConfig;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use std::time::Duration;
use strandline_kafka::requests::text;
use strandline_testbed::block_on;
use tokio::time::Instant;

const COPY: &str = "replica.copy.bytes.per.second";
const BROKER: i8 = 4;
const SET: i8 = 0;
const DELETE: i8 = 1;

async fn alter(wire: &mut Wire, broker: &str, key: &str, operation: i8, value: Option<&str>) -> i16 {
    let config = AlterableConfig::default().with_name(text(key)).with_config_operation(operation);
    let config = config.with_value(value.map(text));
    let resource = AlterConfigsResource::default().with_resource_type(BROKER);
    let resource = resource.with_resource_name(text(broker)).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    wire.ask(1, &request).await.responses[0].error_code
}

/// Value, source and whether the key is read-only.
async fn describe(wire: &mut Wire, key: &str) -> (String, i8, bool) {
    let resource =
        DescribeConfigsResource::default().with_resource_type(BROKER).with_resource_name(text("1"));
    let resource = resource.with_configuration_keys(Some(vec![text(key)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let config = wire.ask(4, &request).await.results.remove(0).configs.remove(0);
    (config.value.unwrap_or_default().to_string(), config.config_source, config.read_only)
}

async fn until(wire: &mut Wire, value: &str, source: i8) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        let found = describe(wire, COPY).await;
        if found == (value.to_owned(), source, false) {
            return;
        }
        assert!(Instant::now() < deadline, "it stays {found:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn the_speed_of_copies_changes_without_a_restart_and_survives_one() {
    let mut nodes = cluster(1, 31);
    nodes[0].start();
    let usual = block_on(async {
        common::client(&nodes[0], 1).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        let usual = describe(&mut wire, COPY).await;
        assert_eq!((usual.1, usual.2), (5, false), "{usual:?}");
        assert!(describe(&mut wire, "node.id").await.2);
        assert_eq!(alter(&mut wire, "1", "node.id", SET, Some("3")).await, InvalidConfig.code());
        assert_eq!(alter(&mut wire, "", COPY, SET, Some("1000")).await, 0);
        until(&mut wire, "1000", 3).await;
        assert_eq!(alter(&mut wire, "1", COPY, SET, Some("2000")).await, 0);
        until(&mut wire, "2000", 2).await;
        // `kafka-reassign-partitions --verify` deletes keys that may never have been set.
        assert_eq!(alter(&mut wire, "1", "follower.replication.throttled.rate", DELETE, None).await, 0);
        // `kafka-configs` deletes only keys that the broker describes.
        let throttle = "leader.replication.throttled.rate";
        assert_eq!(alter(&mut wire, "1", throttle, SET, Some("3000")).await, 0);
        assert_eq!(describe(&mut wire, throttle).await, ("3000".to_owned(), 2, false));
        assert_eq!(alter(&mut wire, "", "replica.replace.after.ms", SET, Some("1h")).await, 0);
        assert_eq!(describe(&mut wire, "replica.replace.after.ms").await, ("3600000".to_owned(), 3, false));
        assert_eq!(alter(&mut wire, "1", "log.level", SET, Some("inof")).await, InvalidConfig.code());
        assert_eq!(alter(&mut wire, "1", COPY, DELETE, None).await, 0);
        until(&mut wire, "1000", 3).await;
        usual.0
    });
    nodes[0].kill();
    nodes[0].start();
    block_on(async {
        common::client(&nodes[0], 1).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        until(&mut wire, "1000", 3).await;
        assert_eq!(alter(&mut wire, "", COPY, DELETE, None).await, 0);
        until(&mut wire, &usual, 5).await;
    });
}

/// Returns a key's value, and each synonym with its value and source.
async fn sources(wire: &mut Wire, kind: i8, name: &str, key: &str) -> (String, Vec<(String, i8)>) {
    let resource = DescribeConfigsResource::default().with_resource_type(kind).with_resource_name(text(name));
    let resource = resource.with_configuration_keys(Some(vec![text(key)]));
    let request =
        DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true);
    let config = wire.ask(4, &request).await.results.remove(0).configs.remove(0);
    assert_eq!(config.config_source, config.synonyms[0].source);
    let synonyms = config
        .synonyms
        .iter()
        .map(|it| (format!("{}={}", &*it.name, it.value.as_deref().unwrap()), it.source));
    (config.value.as_deref().unwrap().to_owned(), synonyms.collect())
}

#[test]
fn a_default_of_topics_is_described_with_its_source_and_synonyms() {
    const TOPIC: i8 = 2;
    const KEY: &str = "log.retention.ms";
    let mut nodes = cluster(1, 32);
    nodes[0].start();
    block_on(async {
        common::client(&nodes[0], 1).await;
        let mut wire = Wire::introduced(&nodes[0]).await;
        assert_eq!(wire.create_topic("t", 1, &[]).await, 0);
        let built_in = (format!("{KEY}=604800000"), 5);
        let changed = (format!("{KEY}=86400000"), 3);
        assert_eq!(alter(&mut wire, "1", KEY, SET, Some("86400000")).await, InvalidConfig.code());
        assert_eq!(alter(&mut wire, "", KEY, SET, Some("86400000")).await, 0);
        let in_force = ("86400000".to_owned(), vec![changed.clone(), built_in.clone()]);
        assert_eq!(sources(&mut wire, TOPIC, "t", "retention.ms").await, in_force);
        assert_eq!(sources(&mut wire, BROKER, "1", KEY).await, in_force);
        assert_eq!(sources(&mut wire, BROKER, "", KEY).await.1, [changed]);
        assert!(!describe(&mut wire, KEY).await.2);
        assert_eq!(alter(&mut wire, "", KEY, DELETE, None).await, 0);
        assert_eq!(sources(&mut wire, TOPIC, "t", "retention.ms").await.1, [built_in]);
    });
}
