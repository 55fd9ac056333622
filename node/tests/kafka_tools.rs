//! Responses that Kafka's administration tools show, compare or compute with.

use crate::common::wire::Wire;
use crate::common::{self, cluster, on_one_node};
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::describe_quorum_response::{PartitionData, ReplicaState};
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_kafka::requests::{text, topic_name};
use strandline_testbed::block_on;
use tokio::time::Instant;

/// Resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const GROUP: i8 = 32;
/// Sources of a value.
const OF_TOPIC: i8 = 1;
const OF_NODE: i8 = 4;
const BUILT_IN: i8 = 5;

async fn describe(wire: &mut Wire, kind: i8, name: &str) -> Vec<DescribeConfigsResourceResult> {
    let resource = DescribeConfigsResource::default().with_resource_type(kind);
    let resource = resource.with_resource_name(text(name)).with_configuration_keys(None);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = wire.ask(4, &request.with_include_synonyms(true)).await.results.remove(0);
    assert_eq!(result.error_code, 0, "{result:?}");
    result.configs
}

fn find<'a>(configs: &'a [DescribeConfigsResourceResult], key: &str) -> &'a DescribeConfigsResourceResult {
    configs.iter().find(|config| &*config.name == key).unwrap_or_else(|| panic!("{key} is not listed"))
}

fn value<'a>(configs: &'a [DescribeConfigsResourceResult], key: &str) -> (&'a str, i8) {
    let config = find(configs, key);
    (config.value.as_deref().unwrap_or_default(), config.config_source)
}

#[test]
fn a_broker_describes_itself_and_groups_with_kafkas_keys() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let broker = describe(&mut wire, BROKER, "1").await;
        let listener = format!("PLAINTEXT://{}", node.kafka());
        for key in ["listeners", "advertised.listeners"] {
            assert_eq!(value(&broker, key), (&*listener, OF_NODE));
        }
        assert_eq!(value(&broker, "log.dirs"), ("/data", OF_NODE));
        assert_eq!(value(&broker, "process.roles"), ("broker,controller", OF_NODE));
        assert_eq!(value(&broker, "log.cleanup.policy"), ("delete", BUILT_IN));
        assert_eq!(value(&broker, "unclean.leader.election.enable"), ("false", BUILT_IN));
        assert!(describe(&mut wire, BROKER_LOGGER, "1").await.is_empty());
        let group = describe(&mut wire, GROUP, "g").await;
        assert_eq!(value(&group, "share.auto.offset.reset"), ("latest", BUILT_IN));
    });
}

#[test]
fn a_topic_accepts_the_newest_keys_of_kafka_and_names_the_brokers_keys_as_synonyms() {
    on_one_node(async |node| {
        let mut wire = Wire::introduced(node).await;
        let own = [
            ("cleanup.policy", "delete"),
            ("errors.deadletterqueue.group.enable", "true"),
            ("max.decompressed.message.bytes", "5000"),
            ("remote.copy.lag.bytes", "5"),
            ("remote.copy.lag.ms", "5"),
        ];
        assert_eq!(wire.create_topic("t", 1, &own).await, 0);
        let configs = describe(&mut wire, TOPIC, "t").await;
        for (key, set) in own {
            assert_eq!(value(&configs, key), (set, OF_TOPIC));
        }
        let synonyms = |key| -> Vec<(&str, i8)> {
            find(&configs, key).synonyms.iter().map(|synonym| (&*synonym.name, synonym.source)).collect()
        };
        assert_eq!(
            synonyms("cleanup.policy"),
            [("cleanup.policy", OF_TOPIC), ("log.cleanup.policy", BUILT_IN)]
        );
        assert_eq!(synonyms("segment.ms"), [("log.roll.ms", BUILT_IN)]);
        assert_eq!(synonyms("flush"), [("log.flush.mode", BUILT_IN)]);
        // Any timestamp is accepted, so no limit is shown.
        assert_eq!(value(&configs, "message.timestamp.after.max.ms").0, i64::MAX.to_string());

        // Scripts search the output of kafka-topics for Kafka's words.
        let again = CreatableTopic::default().with_name(topic_name("t"));
        let again = again.with_num_partitions(-1).with_replication_factor(-1);
        let refused =
            wire.ask(7, &CreateTopicsRequest::default().with_topics(vec![again])).await.topics.remove(0);
        assert_eq!(
            (refused.error_code, refused.error_message.as_deref()),
            (TopicAlreadyExists.code(), Some("Topic 't' already exists."))
        );
    });
}

/// Repeats DescribeQuorum until the response meets the condition. No response may give a voter a negative lag.
async fn quorum(wire: &mut Wire, is_so: impl Fn(&PartitionData) -> bool) -> PartitionData {
    use describe_quorum_request::{PartitionData as Asked, TopicData};
    let of = TopicData::default().with_topic_name(topic_name("__cluster_metadata"));
    let request =
        DescribeQuorumRequest::default().with_topics(vec![of.with_partitions(vec![Asked::default()])]);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let response = wire.ask(2, &request).await;
        if response.error_code != NotLeaderOrFollower.code() {
            let found = &response.topics[0].partitions[0];
            let end = voter(found, found.leader_id).log_end_offset;
            assert!(end > 0 && found.current_voters.iter().all(|v| v.log_end_offset <= end), "{found:?}");
            if is_so(found) {
                return found.clone();
            }
        }
        assert!(Instant::now() < deadline, "it stays {response:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn voter(quorum: &PartitionData, id: BrokerId) -> &ReplicaState {
    quorum.current_voters.iter().find(|voter| voter.replica_id == id).expect("a voter")
}

#[test]
fn every_node_shows_a_dead_voter_of_the_metadata_as_behind() {
    let mut nodes = cluster(3, 12);
    nodes.iter_mut().for_each(|node| node.start());
    let dead = block_on(async {
        common::client(&nodes[0], 3).await;
        let is_caught_up = |voter: &ReplicaState| {
            voter.log_end_offset > 0 && voter.last_fetch_timestamp > 0 && voter.last_caught_up_timestamp > 0
        };
        let mut leader = BrokerId(0);
        for node in &nodes {
            let mut wire = Wire::introduced(node).await;
            let all =
                |found: &PartitionData| found.current_voters.iter().filter(|v| is_caught_up(v)).count() == 3;
            leader = quorum(&mut wire, all).await.leader_id;
        }
        BrokerId(leader.0 % 3 + 1)
    });
    let mut gone = nodes.remove(dead.0 as usize - 1);
    gone.kill();
    block_on(async {
        let mut wire = Wire::introduced(&nodes[0]).await;
        // The log grows without the dead voter.
        let deadline = Instant::now() + Duration::from_secs(60);
        while ![0, TopicAlreadyExists.code()].contains(&wire.create_topic("t", 1, &[]).await) {
            assert!(Instant::now() < deadline, "the topic is not created");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let is_behind = |found: &PartitionData| {
            let silent = voter(found, dead);
            let mut others = found.current_voters.iter().filter(|voter| voter.replica_id != dead);
            others.all(|live| {
                silent.log_end_offset < live.log_end_offset
                    && silent.last_fetch_timestamp + 500 < live.last_fetch_timestamp
                    && silent.last_caught_up_timestamp + 500 < live.last_caught_up_timestamp
            })
        };
        for node in &nodes {
            quorum(&mut Wire::introduced(node).await, &is_behind).await;
        }
    });
}
