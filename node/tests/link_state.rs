//! The state around the records across switches, promotions and cutovers.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters, on_two_clusters_with, topic_in};
use crate::common::{Node, channel, sdk};
use crate::link_catalog::{await_setting, delete, set, wire};
use crate::roles::role_rule;
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use kafka_protocol::error::ResponseError::{ClusterAuthorizationFailed, PolicyViolation};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::*;
use std::time::Duration;
use strandline_client::{AccessFilter, Role};
use strandline_kafka::acl::{ALLOW, ANY, CLUSTER, DENY, LITERAL, READ, TOPIC, rule};
use strandline_kafka::requests::text;
use strandline_metadata::MetadataVersion;
use strandline_wire::v1::LinkTopicState::{Closing, Copying, Open, Returning};
use strandline_wire::v1::registry_client::RegistryClient;
use strandline_wire::v1::{self, LinkTopicState};
use tokio::time::sleep;

/// More than the interval between two thorough rounds of the catalog.
const ROUND: Duration = Duration::from_secs(13);

/// Makes `local` a mirror of `remote`, with the topics `a` and `b`.
async fn mirror(local: &Side, remote: &Side) {
    for topic in ["a", "b"] {
        remote.create_topic(topic, 1, &[]).await;
    }
    for (side, other, is_primary) in [(remote, local, true), (local, remote, false)] {
        let settings = v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..other.as_source() };
        let request = v1::StartLinkRequest { settings: Some(settings), is_primary, ..Default::default() };
        assert_eq!(side.links().await.start_link(request).await.unwrap().into_inner().error, None);
    }
    local.await_partitions("b", |partition| partition.joined).await;
    sleep(Duration::from_secs(3)).await;
}

async fn step(side: &Side, topic: &str, state: LinkTopicState, promoted: bool) {
    eventually(async || {
        let version = side.await_partitions(topic, |_| true).await.version;
        let step = v1::MirrorStep {
            topic: topic.to_owned(),
            version,
            state: state.into(),
            promoted,
            ..Default::default()
        };
        let request = v1::StepMirrorRequest { link: LINK.to_owned(), steps: vec![step] };
        side.links().await.step_mirror(request).await.unwrap().into_inner().error.map_or(Ok(()), Err)
    })
    .await;
}

async fn switch(to: &Side, from: &Side, topic: &str) {
    for (side, state) in [(to, Closing), (from, Returning), (to, Open), (from, Copying)] {
        step(side, topic, state, false).await;
    }
}

async fn cut_over(local: &Side, topic: &str) {
    let request = v1::CutoverRequest { quiet_ms: Some(0), ..Default::default() };
    assert_eq!(local.links().await.cutover(request).await.unwrap().into_inner().error, None);
    local.await_state(topic, Open).await;
}

async fn users(side: &Side) -> Vec<String> {
    let request = DescribeUserScramCredentialsRequest::default().with_users(None);
    wire(side).await.ask(0, &request).await.results.iter().map(|one| one.user.to_string()).collect()
}

async fn remove_user(side: &Side, name: &str) {
    for mechanism in [1, 2] {
        let deletion = ScramCredentialDeletion::default().with_name(text(name)).with_mechanism(mechanism);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
        assert_eq!(wire(side).await.ask(0, &request).await.results[0].error_code, 0);
    }
}

/// Registers an Avro type under its own name, and returns its id.
async fn register(side: &Side, name: &str) -> Option<u32> {
    let content = Some(v1::SchemaContent { text: format!("{name:?}"), ..Default::default() });
    let request = v1::RegisterSchemaRequest { subject: name.to_owned(), content, ..Default::default() };
    let response = RegistryClient::new(channel(&side.node().grpc())).register_schema(request).await;
    response.unwrap().into_inner().schema.map(|schema| schema.id)
}

#[test]
fn a_switch_in_two_parts_keeps_the_changes_made_just_before_each() {
    on_two_clusters(3, 1, async |local, remote| {
        for name in ["ann", "bob", "eve"] {
            set_password(&mut wire(remote).await, name, "secret").await;
        }
        mirror(local, remote).await;
        set(remote, "a", "retention.ms", "-1").await;
        switch(local, remote, "a").await;
        remove_user(remote, "eve").await;
        sleep(ROUND).await;
        assert_eq!(users(local).await, ["ann", "bob"]);
        remove_user(remote, "bob").await;
        switch(local, remote, "b").await;
        sleep(ROUND).await;
        for side in [&*local, &*remote] {
            assert_eq!(users(side).await, ["ann"]);
            await_setting(side, "a", "retention.ms", "-1").await;
        }
    });
}

#[test]
fn a_switch_keeps_the_newest_changes_at_metadata_version_7_too() {
    let old = |node: &mut Node| node.metadata_version_max = MetadataVersion::V7;
    on_two_clusters_with(1, 1, old, async |local, remote| {
        set_password(&mut wire(remote).await, "eve", "secret").await;
        mirror(local, remote).await;
        assert_eq!(users(local).await, ["eve"]);
        remove_user(remote, "eve").await;
        switch(local, remote, "a").await;
        switch(local, remote, "b").await;
        set_password(&mut wire(local).await, "ann", "secret").await;
        sleep(ROUND).await;
        assert_eq!([users(local).await, users(remote).await], [["ann"]; 2]);
    });
}

#[test]
fn a_former_primary_with_a_topic_left_open_gives_out_no_schema_id() {
    on_two_clusters(1, 1, async |local, remote| {
        mirror(local, remote).await;
        sleep(ROUND).await;
        step(local, "a", Open, true).await;
        delete(local, "b").await;
        assert_eq!(register(local, "int").await, Some(10_001), "the last copy is gone");
        step(remote, "a", Returning, false).await;
        step(remote, "a", Copying, false).await;
        assert_eq!(register(remote, "long").await, None);
    });
}

#[test]
fn a_promoted_mirror_has_the_schemas_of_its_records_and_gives_no_id_twice() {
    on_two_clusters(1, 1, async |local, remote| {
        mirror(local, remote).await;
        assert_eq!((register(local, "int").await, register(remote, "long").await), (None, Some(1)));
        step(remote, "b", Returning, false).await;
        assert_eq!(register(remote, "bytes").await, None, "a switch would lose it");
        remote.write("a", 0, &["42"]).await;
        local.await_records("a", 0, &[(0, "42")]).await;
        for topic in ["a", "b"] {
            step(local, topic, Open, true).await;
        }
        assert_eq!((register(local, "int").await, register(local, "long").await), (Some(10_002), Some(1)));
    });
}

#[test]
fn a_former_primary_follows_the_removals_after_a_promotion() {
    on_two_clusters(1, 1, async |local, remote| {
        set_password(&mut wire(remote).await, "eve", "secret").await;
        for (side, password) in [(&*local, "one"), (&*remote, "another")] {
            set_password(&mut wire(side).await, "own", password).await;
        }
        mirror(local, remote).await;
        for topic in ["a", "b"] {
            step(local, topic, Open, true).await;
        }
        remove_user(local, "eve").await;
        remove_user(local, "own").await;
        delete(local, "b").await;
        sleep(ROUND).await;
        assert_eq!(users(remote).await, ["eve", "own"], "the promotion may still be undone");
        step(remote, "a", Copying, false).await;
        remote.await_state("b", Copying).await;
        assert_eq!(users(remote).await, ["own"]);
        assert!(topic_in(&local.await_status(|_| true).await, "b").is_none());
    });
}

#[test]
fn an_open_topic_stays_deleted_until_it_is_asked_for() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("a", 1, &[]).await;
        local.start_link(remote.as_source()).await;
        cut_over(local, "a").await;
        delete(local, "a").await;
        sleep(ROUND).await;
        assert_eq!(local.await_status(|_| true).await.topics, []);
        let request = v1::CopyAgainRequest { link: LINK.to_owned(), topics: vec!["a".to_owned()] };
        assert_eq!(local.links().await.copy_again(request).await.unwrap().into_inner().error, None);
        local.await_state("a", Copying).await;
    });
}

#[test]
fn a_start_time_drops_no_record_of_a_compacted_topic() {
    on_two_clusters(1, 1, async |local, remote| {
        remote.create_topic("table", 1, &[]).await;
        remote.write("table", 0, &["old"]).await;
        set(remote, "table", "cleanup.policy", "compact").await;
        local.start_link(v1::LinkSettings { since_ms: Some(1 << 50), ..remote.as_source() }).await;
        local.await_records("table", 0, &[(0, "old")]).await;
    });
}

#[test]
fn a_rule_from_just_before_the_cutover_outlasts_a_second_wave() {
    let with_rules = |node: &mut Node| {
        node.config.authorizer_enable = true;
        node.config.super_users.0.extend(["User:ANONYMOUS".into()]);
    };
    on_two_clusters_with(1, 1, with_rules, async |local, remote| {
        let start = async |topic: &str| {
            remote.create_topic(topic, 1, &[]).await;
            let topics = Some(v1::LinkFilter { include: vec![topic.to_owned()], exclude: Vec::new() });
            local.start_link(v1::LinkSettings { topics, ..remote.as_source() }).await;
            sleep(ROUND).await;
        };
        start("a").await;
        add_rules(&mut wire(remote).await, vec![rule("eve", TOPIC, LITERAL, "a", READ, DENY)]).await;
        cut_over(local, "a").await;
        let all = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        assert_eq!(wire(local).await.ask(3, &all).await.resources.len(), 1);
        start("b").await;
        assert_eq!(wire(local).await.ask(3, &all).await.resources.len(), 1);
    });
}

#[test]
fn a_request_of_another_cluster_needs_permission_to_alter() {
    const DESCRIBE_CONFIGS: i8 = 10;
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            set_password(&mut admin, "eve", "secret").await;
            add_rules(
                &mut admin,
                vec![rule("eve", CLUSTER, LITERAL, "kafka-cluster", DESCRIBE_CONFIGS, ALLOW)],
            )
            .await;
            let ask = |question: &'static [u8]| {
                DescribeConfigsRequest::default().with_unknown_tagged_field(21_340, question.into())
            };
            let users = ask(&[0, 0, 1]);
            let unknown = ask(&[0, 99]);
            let response = admin.ask(4, &users).await.unknown_tagged_fields.remove(&21_340).unwrap();
            let response = String::from_utf8_lossy(&response);
            assert!(response.contains("eve") && !response.contains("__cluster_secret"));
            assert!(admin.ask(4, &unknown).await.unknown_tagged_fields.is_empty());
            let refused = log_in(node, "eve", "secret").await.ask(4, &users).await;
            assert_eq!(
                (refused.results[0].error_code, refused.unknown_tagged_fields.len()),
                (ClusterAuthorizationFailed.code(), 0)
            );
        },
    );
}

#[test]
fn a_closed_primary_refuses_the_changes_that_the_switch_would_undo() {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    on_two_clusters(1, 1, async |local, remote| {
        set_password(&mut wire(remote).await, "eve", "secret").await;
        mirror(local, remote).await;
        step(local, "a", Closing, false).await;
        step(remote, "a", Returning, false).await;
        step(local, "a", Open, false).await;

        let deletion = ScramCredentialDeletion::default().with_name(text("eve")).with_mechanism(1);
        let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
        assert_eq!(wire(remote).await.ask(0, &request).await.results[0].error_code, PolicyViolation.code());
        let config = AlterableConfig::default().with_name(text("retention.ms")).with_value(Some(text("-1")));
        let topic = AlterConfigsResource::default().with_resource_type(2).with_resource_name(text("a"));
        let request =
            IncrementalAlterConfigsRequest::default().with_resources(vec![topic.with_configs(vec![config])]);
        assert_eq!(wire(remote).await.ask(1, &request).await.responses[0].error_code, PolicyViolation.code());
        set(remote, "b", "retention.ms", "-1").await;

        step(remote, "a", Copying, false).await;
        remove_user(remote, "eve").await;
    });
}

fn with_authorizer(node: &mut Node) {
    node.config.authorizer_enable = true;
    node.config.super_users.0.extend(["User:ANONYMOUS".into()]);
}

/// Adds the role `readers`, a rule for it, and one for the user `ann`.
async fn add_readers(side: &Side) -> Role {
    let readers = Role::new("readers").user("bob").provider_group("/eng");
    sdk(&side.node().grpc()).admin().put_role(&readers).await.unwrap();
    let rules = vec![role_rule("readers", TOPIC, "a", READ), rule("ann", TOPIC, LITERAL, "a", READ, ALLOW)];
    add_rules(&mut wire(side).await, rules).await;
    readers
}

/// Returns the roles, and the principals of the rules.
async fn roles_and_principals(side: &Side) -> (Vec<Role>, Vec<String>) {
    let admin = sdk(&side.node().grpc()).admin();
    let rules = admin.list_access_rules(&AccessFilter::default()).await.unwrap();
    (admin.list_roles().await.unwrap(), rules.into_iter().map(|rule| rule.principal).collect())
}

/// Returns the messages about the state in which the clusters differ.
async fn state_differences(side: &Side) -> Vec<String> {
    let request = v1::CompareLinkRequest { link: LINK.to_owned(), topics: Vec::new() };
    let lacks = side.links().await.compare_link(request).await.unwrap().into_inner().lacks;
    lacks
        .into_iter()
        .filter(|lack| lack.kind() == v1::link_lack::Kind::State)
        .map(|lack| lack.message)
        .collect()
}

#[test]
fn a_mirror_follows_the_roles_and_their_rules_in_both_directions() {
    on_two_clusters_with(1, 1, with_authorizer, async |local, remote| {
        let readers = add_readers(remote).await;
        mirror(local, remote).await;
        let principals = vec!["Role:readers".to_owned(), "User:ann".to_owned()];
        assert_eq!(roles_and_principals(local).await, (vec![readers], principals.clone()));
        assert_eq!([state_differences(local).await, state_differences(remote).await], [[""; 0]; 2]);

        let reduced = Role::new("readers").provider_group("/eng");
        sdk(&remote.node().grpc()).admin().put_role(&reduced).await.unwrap();
        switch(local, remote, "a").await;
        switch(local, remote, "b").await;
        assert_eq!(roles_and_principals(local).await, (vec![reduced], principals));

        sdk(&local.node().grpc()).admin().delete_role("readers", false).await.unwrap();
        sleep(ROUND).await;
        assert_eq!(roles_and_principals(remote).await, (Vec::new(), vec!["User:ann".to_owned()]));
    });
}

#[test]
fn a_mirror_below_version_15_copies_the_other_rules_and_both_sides_say_what_it_lacks() {
    let mut sides = [11, 12].map(|seed| Side { nodes: crate::common::steady_cluster(1, seed) });
    sides[0].nodes[0].metadata_version_max = MetadataVersion::V14;
    for side in &mut sides {
        with_authorizer(&mut side.nodes[0]);
        side.nodes[0].start();
    }
    let [local, remote] = &sides;
    strandline_testbed::block_on(async {
        for side in [local, remote] {
            crate::common::client(side.node(), 1).await;
        }
        add_readers(remote).await;
        mirror(local, remote).await;
        assert_eq!(roles_and_principals(local).await, (Vec::new(), vec!["User:ann".to_owned()]));
        for side in [local, remote] {
            let differences = state_differences(side).await;
            assert!(differences.iter().any(|text| text.contains("roles are not copied")), "{differences:?}");
        }
    });
}

#[test]
fn a_migration_copies_no_rule_for_a_role() {
    on_two_clusters_with(1, 1, with_authorizer, async |local, remote| {
        remote.create_topic("a", 1, &[]).await;
        add_readers(remote).await;
        local.start_link(remote.as_source()).await;
        sleep(ROUND).await;
        assert_eq!(roles_and_principals(local).await, (Vec::new(), vec!["User:ann".to_owned()]));
    });
}
