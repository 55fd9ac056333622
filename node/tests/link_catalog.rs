//! The check of another cluster, and how a link follows its topics and settings.

use crate::common::linked::{Side, eventually, on_two_clusters, topic_in};
use crate::common::wire::Wire;
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use kafka_protocol::error::ResponseError::ClusterAuthorizationFailed;
use kafka_protocol::messages::*;
use strandline_kafka::acl::{ALLOW, CLUSTER, LITERAL, rule};
use strandline_kafka::requests::{text, topic_name};
use strandline_wire::v1;

const TOPIC: i8 = 2;
const DELETE_RETENTION: &str = "delete.retention.ms";

pub async fn wire(side: &Side) -> Wire {
    Wire::introduced(side.node()).await
}

pub async fn await_setting(side: &Side, topic: &str, key: &str, expected: &str) {
    let resource = describe_configs_request::DescribeConfigsResource::default().with_resource_type(TOPIC);
    let resource = resource.with_resource_name(text(topic)).with_configuration_keys(Some(vec![text(key)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    eventually(async || {
        let result = wire(side).await.ask(4, &request).await.results.remove(0);
        let value = result.configs.first().and_then(|config| config.value.as_deref());
        if value == Some(expected) { Ok(()) } else { Err(format!("{key} of {topic} is {value:?}")) }
    })
    .await;
}

pub async fn set(side: &Side, topic: &str, key: &str, value: &str) {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let config = AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default().with_resource_type(TOPIC).with_resource_name(text(topic));
    let request =
        IncrementalAlterConfigsRequest::default().with_resources(vec![resource.with_configs(vec![config])]);
    assert_eq!(wire(side).await.ask(1, &request).await.responses[0].error_code, 0);
}

pub async fn delete(side: &Side, topic: &str) {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(topic)]);
    assert_eq!(wire(side).await.ask(5, &request).await.responses[0].error_code, 0);
}

async fn check(local: &Side, settings: v1::LinkSettings) -> v1::LinkCheck {
    let request = v1::CheckLinkRequest { settings: Some(settings) };
    local.links().await.check_link(request).await.unwrap().into_inner().check.expect("a result")
}

#[test]
fn the_check_counts_records_and_names_a_topic_that_exists_on_both_sides() {
    on_two_clusters(1, 1, async |local, remote| {
        for (side, topic) in [(&*remote, "orders"), (remote, "taken"), (local, "taken")] {
            side.create_topic(topic, 2, &[]).await;
        }
        remote.write("orders", 0, &["a"]).await;
        remote.write("orders", 1, &["b", "c"]).await;
        let result = check(local, remote.as_source()).await;
        let topics: Vec<_> =
            result.topics.iter().map(|topic| (&*topic.name, topic.partitions, topic.records)).collect();
        assert_eq!(topics, [("orders", 2, 3)], "{result:?}");
        let obstacles: Vec<_> = result.findings.iter().filter(|it| it.blocks).map(|it| &*it.kind).collect();
        assert_eq!(obstacles, ["name-exists"], "{result:?}");
        assert!(result.bytes > 0 && result.nodes[0].needed_bytes == result.bytes, "{result:?}");

        local.start_link(remote.as_source()).await;
        let status =
            local.await_status(|status| status.problems.iter().any(|it| it.contains("(taken)"))).await;
        assert!(topic_in(&status, "taken").is_none());
    });
}

#[test]
fn copies_follow_new_partitions_settings_and_deletions() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("orders", 1, &[("retention.ms", "-1")]).await;
        remote.create_topic("gone", 1, &[]).await;
        local.start_link(v1::LinkSettings { follow_deletes: true, ..remote.as_source() }).await;
        await_setting(local, "orders", "retention.ms", "-1").await;
        local.await_status(|status| topic_in(status, "gone").is_some()).await;

        delete(remote, "gone").await;
        set(remote, "orders", "segment.ms", "3600000").await;
        let more =
            create_partitions_request::CreatePartitionsTopic::default().with_name(topic_name("orders"));
        let more =
            CreatePartitionsRequest::default().with_topics(vec![more.with_count(2).with_assignments(None)]);
        assert_eq!(wire(remote).await.ask(3, &more).await.results[0].error_code, 0);
        remote.write("orders", 1, &["a"]).await;
        local.await_records("orders", 1, &[(0, "a")]).await;
        await_setting(local, "orders", "segment.ms", "3600000").await;
        local.await_status(|status| topic_in(status, "gone").is_none()).await;
    });
}

#[test]
fn remote_deletions_are_held_until_the_first_pass_is_over() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("users", 1, &[(DELETE_RETENTION, "5000")]).await;
        let value = "x".repeat(500_000);
        for _ in 0..20 {
            remote.write("users", 0, &[&value]).await;
        }
        // The records have no keys, which a compacted topic would refuse.
        set(remote, "users", "cleanup.policy", "compact").await;
        let slow = v1::LinkSettings { hold_deletes: true, bytes_per_second: 1000, ..remote.as_source() };
        local.start_link(slow).await;
        await_setting(remote, "users", DELETE_RETENTION, "31536000000").await;
        await_setting(local, "users", DELETE_RETENTION, "5000").await;
        local.start_link(v1::LinkSettings { hold_deletes: true, ..remote.as_source() }).await;
        await_setting(remote, "users", DELETE_RETENTION, "5000").await;
    });
}

#[test]
fn the_keys_of_users_are_given_only_on_request_and_with_permission_to_alter() {
    const KEYS_TAG: i32 = 21_332;
    const DESCRIBE: i8 = 8;
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            set_password(&mut admin, "eve", "secret").await;
            add_rules(&mut admin, vec![rule("eve", CLUSTER, LITERAL, "kafka-cluster", DESCRIBE, ALLOW)])
                .await;
            let plain = DescribeUserScramCredentialsRequest::default().with_users(None);
            let tagged = plain.clone().with_unknown_tagged_field(KEYS_TAG, Default::default());
            let has_keys = |response: DescribeUserScramCredentialsResponse| {
                !response.results[0].credential_infos[0].unknown_tagged_fields.is_empty()
            };
            let mut eve = log_in(node, "eve", "secret").await;
            assert!(has_keys(admin.ask(0, &tagged).await) && !has_keys(eve.ask(0, &plain).await));
            let refused = eve.ask(0, &tagged).await;
            assert_eq!((refused.error_code, refused.results.len()), (ClusterAuthorizationFailed.code(), 0));
        },
    );
}

#[test]
fn a_copy_gets_the_dedup_key_and_goes_on_copying() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("orders", 1, &[("dedup.key", "header:id")]).await;
        local.start_link(remote.as_source()).await;
        await_setting(local, "orders", "dedup.key", "header:id").await;
        remote.write("orders", 0, &["a", "a"]).await;
        local.await_records("orders", 0, &[(0, "a"), (1, "a")]).await;
    });
}
