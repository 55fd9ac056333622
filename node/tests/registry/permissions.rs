//! Permissions on subjects: by their own rules, by topics, and behind a gateway.

use super::*;
use crate::secured::{ADMIN, admin, on_a_secured_node, set_password};
use AclOperation::{Alter, AlterConfigs, ClusterAction, Delete, Describe, DescribeConfigs, Read, Write};
use AclPermission::{Allow, Deny};
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{DeleteAclsRequest, DescribeAclsRequest};
use strandline_kafka::acl::ANY;
use strandline_node::config::{NodeConfig, TopicRights};
use strandline_wire::v1::access_client::AccessClient;

const SUBJECT: &str = "orders-value";

type Rule = (AclPermission, AclOperation, AclResource, &'static str);

const fn on_topic(operation: AclOperation) -> Rule {
    (Allow, operation, AclResource::Topic, "orders")
}

const fn on_subject(operation: AclOperation) -> Rule {
    (Allow, operation, AclResource::Subject, SUBJECT)
}

const fn on_cluster(operation: AclOperation) -> Rule {
    (Allow, operation, AclResource::Cluster, "kafka-cluster")
}

fn as_user(node: &Node, user: &str) -> Client {
    let password = if user == "admin" { ADMIN } else { "secret" };
    Client { authorization: Some(basic(user, password)), ..Client::of(node) }
}

/// Makes these the only rules, all for `User:ann`.
async fn set_rules(admin: &Client, rules: &[Rule]) {
    let mut access = AccessClient::new(admin.channel.clone());
    let filters =
        vec![AclRule::default(), AclRule { resource: AclResource::Subject as i32, ..Default::default() }];
    let removed = access.remove_acls(admin.request(RemoveAclsRequest { filters, dry_run: false })).await;
    assert_eq!(removed.unwrap().into_inner().error, None);
    let rules = rules.iter().map(|(permission, operation, resource, name)| AclRule {
        resource: *resource as i32,
        pattern: AclPattern::Literal as i32,
        name: Some((*name).to_owned()),
        principal: Some("User:ann".to_owned()),
        host: Some("*".to_owned()),
        operation: *operation as i32,
        permission: *permission as i32,
    });
    let added = access.add_acls(admin.request(AddAclsRequest { rules: rules.collect() })).await;
    assert_eq!(added.unwrap().into_inner().error, None);
}

/// Tries every kind of request without changing anything, and names those that are allowed.
async fn allowed(client: &Client) -> String {
    fn passed<T>(result: Result<T, u32>) -> bool {
        result.err() != Some(40301)
    }
    let by_id = client.find("", By::Id(2)).await;
    assert!(matches!(by_id, Ok(1) | Err(40403)), "{by_id:?}");
    let reads = [
        by_id.is_ok(),
        passed(client.find(SUBJECT, By::Version(-1)).await),
        passed(client.find(SUBJECT, By::Content(record("x"))).await),
        passed(client.is_compatible(SUBJECT, record("x"), 0).await),
        passed(client.list(RegistryRows::Versions, SUBJECT, Some(Of::WholeName(true))).await),
        client.list(RegistryRows::Subjects, "orders", None).await.unwrap() == [SUBJECT],
        // The version that the subject's schema refers to.
        client.find("", By::Id(1)).await.is_ok(),
        passed(client.find("base", By::Version(1)).await),
    ];
    assert!(reads.iter().all(|read| *read == reads[0]), "{reads:?}");
    let tried = [
        ("read", reads[0]),
        ("register", passed(client.register(SUBJECT, text("{")).await)),
        ("delete", passed(client.delete(SUBJECT, 9, false).await)),
        ("settings", passed(client.scope(SUBJECT, None).await)),
        ("alter", passed(client.alter(SUBJECT, level("WRONG")).await)),
        ("context", passed(client.scope("", None).await)),
        ("alter-context", passed(client.alter("", level("WRONG")).await)),
        ("import", passed(client.import(SUBJECT, record("x"), 9, 0).await)),
    ];
    tried.iter().filter(|(_, passed)| *passed).map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
}

fn with_schemas(change: impl FnOnce(&mut NodeConfig), test: impl AsyncFnOnce(&Node, &Client, &Client)) {
    on_a_secured_node(change, async |node| {
        set_password(&mut admin(node).await, "ann", "secret").await;
        let admin = as_user(node, "admin");
        admin.register("base", record("a")).await.unwrap();
        admin.register(SUBJECT, referring("Order", "R", "base", 1)).await.unwrap();
        admin.register("base", record("a secret?")).await.unwrap();
        test(node, &admin, &as_user(node, "ann")).await;
    });
}

#[test]
fn each_rule_allows_its_requests_and_no_others() {
    let table: [(&[Rule], &str); 14] = [
        (&[], ""),
        (&[on_subject(Describe)], "read"),
        (&[on_subject(Write)], "read register"),
        (&[on_subject(Delete)], "read delete"),
        (&[on_subject(DescribeConfigs)], "settings"),
        (&[on_subject(AlterConfigs)], "settings alter"),
        (&[on_topic(Describe)], ""),
        (&[on_topic(Read)], "read"),
        (&[on_topic(Write)], "read register"),
        (&[on_topic(AclOperation::All)], "read register"),
        (&[on_topic(Write), (Deny, Write, AclResource::Subject, "*")], "read"),
        (&[(Allow, Write, AclResource::Topic, "order")], ""),
        (&[on_cluster(DescribeConfigs)], "context"),
        (&[on_cluster(Alter)], "context alter-context import"),
    ];
    with_schemas(
        |_| {},
        async |node, admin, ann| {
            let behind = |authorization| RegistryCaller {
                authorization,
                host: "127.0.0.1".into(),
                ..Default::default()
            };
            let gateway = Client { behind: Some(behind(basic("ann", "secret"))), ..admin.clone() };
            for (rules, expected) in table {
                set_rules(admin, rules).await;
                assert_eq!([allowed(ann).await, allowed(&gateway).await], [expected; 2], "{rules:?}");
            }
            // Neither a reference nor an alias opens another subject.
            set_rules(admin, &[on_subject(AclOperation::All)]).await;
            assert_eq!(ann.find("base", By::Version(2)).await, Err(40301));
            assert_eq!(ann.register(SUBJECT, referring("Order", "R", "base", 2)).await, Err(40301));
            assert_eq!(ann.register(SUBJECT, referring("Order", "R", "base", 1)).await, Ok(1));
            let alias =
                Change::SetSettings(RegistrySettings { alias: Some("base".into()), ..Default::default() });
            let own = on_subject(AclOperation::All);
            let on_base = |operation| (Allow, operation, AclResource::Subject, "base");
            for (rules, expected) in [
                (vec![own], Err(40301)),
                (vec![own, on_base(Describe)], Err(40301)),
                (vec![own, on_base(AlterConfigs)], Err(40301)),
                (vec![own, on_base(Describe), on_base(AlterConfigs)], Ok(())),
                // The alias is no longer new.
                (vec![own], Ok(())),
            ] {
                set_rules(admin, &rules).await;
                assert_eq!(ann.alter(SUBJECT, alias.clone()).await, expected, "{rules:?}");
            }
            assert_eq!(ann.find(SUBJECT, By::Version(-1)).await, Err(40301));
            assert_eq!(ann.delete(SUBJECT, 2, false).await, Err(42205));

            // Only a gateway may name a caller.
            let posing = Client { behind: Some(behind(basic("admin", ADMIN))), ..ann.clone() };
            assert_eq!(posing.find("", By::Id(1)).await, Err(0));
            set_rules(admin, &[on_cluster(ClusterAction), on_subject(Write)]).await;
            assert_eq!(posing.find("", By::Id(3)).await, Ok(2));
            for authorization in [String::new(), basic("ann", "wrong")] {
                let stranger = Client { behind: Some(behind(authorization)), ..admin.clone() };
                assert_eq!(stranger.find("", By::Id(1)).await, Err(40101));
            }

            // Kafka's tools neither see nor remove the rule for the subject.
            let mut kafka = crate::secured::admin(node).await;
            let all =
                DescribeAclsRequest::default().with_resource_type_filter(ANY).with_pattern_type_filter(ANY);
            let all = all.with_resource_name_filter(None).with_principal_filter(None).with_host_filter(None);
            let shown = kafka.ask(3, &all.with_operation(ANY).with_permission_type(ANY)).await;
            assert_eq!(shown.resources.len(), 1, "{shown:?}");
            let all =
                DeleteAclsFilter::default().with_resource_type_filter(ANY).with_pattern_type_filter(ANY);
            let all = all.with_resource_name_filter(None).with_principal_filter(None).with_host_filter(None);
            let filters = vec![all.with_operation(ANY).with_permission_type(ANY)];
            let removed = kafka.ask(3, &DeleteAclsRequest::default().with_filters(filters)).await;
            assert_eq!(removed.filter_results[0].matching_acls.len(), 1, "{removed:?}");
            assert_eq!(ann.find("", By::Id(2)).await, Ok(1));
        },
    );
}

#[test]
fn the_key_decides_what_follows_from_the_permission_to_write_to_a_topic() {
    for (rights, expected) in [(TopicRights::Read, "read"), (TopicRights::None, "")] {
        with_schemas(
            |config| config.registry_topic_rights = rights,
            async |_, admin, ann| {
                set_rules(admin, &[on_topic(Write)]).await;
                assert_eq!(allowed(ann).await, expected);
            },
        );
    }
}

#[test]
fn where_everything_without_a_rule_is_open_the_subjects_of_a_protected_topic_are_not() {
    with_schemas(
        |config| config.allow_everyone_if_no_acl_found = true,
        async |_, admin, ann| {
            assert_eq!(ann.register(SUBJECT, text("{")).await, Err(42201));
            set_rules(admin, &[on_topic(Read)]).await;
            assert_eq!(ann.register(SUBJECT, text("{")).await, Err(40301));
            assert_eq!(ann.find(SUBJECT, By::Version(-1)).await, Ok(1));
        },
    );
}
