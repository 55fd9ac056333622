//! Roles and a token's groups: on open connections and streams, behind a gateway, and in Kafka's requests for ACLs.

use crate::common::wire::{Wire, batch};
use crate::common::{Node, channel, sdk};
use crate::kafka_access::{key_set, token};
use crate::secured::{ADMIN, add_rules, admin, begin, log_in, on_a_secured_node, try_send};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use kafka_protocol::error::ResponseError::{InvalidRequest, TopicAuthorizationFailed};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::AclOperation::{ClusterAction, Delete, Describe, Read, Write};
use strandline_client::ResourceType::{Subject, Topic};
use strandline_client::{
    AccessFilter, AccessRule, AclOperation, Admin, Client, Connector, Credentials, ErrorCode, Io, Permission,
    Role,
};
use strandline_kafka::acl::{ALL, ALLOW, ANY, DENY, LITERAL, READ, TOPIC, rule};
use strandline_kafka::requests::{fetch, metadata_of, produce, text};
use strandline_metadata::MetadataVersion;
use strandline_node::config::NodeConfig;
use strandline_storage::disk::Disk;
use strandline_testbed::{block_on, net, wall_clock_ms};
use strandline_wire::v1;
use strandline_wire::v1::strandline_client::StrandlineClient;
use tokio_stream::wrappers::ReceiverStream;

/// A node with the topic `t`, which accepts the tokens of `key`.
struct Company<'a> {
    node: &'a Node,
    key: EcdsaKeyPair,
    admin: Admin,
}

fn in_a_company(change: fn(&mut NodeConfig), test: impl AsyncFnOnce(&Company<'_>)) {
    let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let configure = |config: &mut NodeConfig| {
        config.sasl_oauthbearer_jwks_endpoint_url = Some("/keys.json".to_owned());
        config.sasl_oauthbearer_expected_issuer = Some("https://login.example".to_owned());
        config.sasl_oauthbearer_expected_audience = Some("strandline".to_owned());
        change(config);
    };
    on_a_secured_node(configure, async |node| {
        node.disk.write_file_atomically(Path::new("/keys.json"), key_set(&key).as_bytes()).unwrap();
        assert_eq!(admin(node).await.create_topic("t", 1, &[]).await, 0);
        // The node may have looked for the keys before, and does so again after ten seconds.
        tokio::time::sleep(Duration::from_secs(11)).await;
        let admin = client_with(node, Credentials::password("admin", ADMIN)).admin();
        test(&Company { node, key, admin }).await;
    });
}

/// Returns a client of the SDK that logs in.
pub fn client_with(node: &Node, credentials: Credentials) -> Client {
    let connector: Connector =
        Arc::new(|address| Box::pin(async move { Ok(Box::new(net::connect(&address)?) as Box<dyn Io>) }));
    let builder =
        Client::builder().bootstrap(node.grpc().as_str()).connector(connector).credentials(credentials);
    builder.clock(Arc::new(wall_clock_ms)).seed(1).build().unwrap()
}

/// A rule for a role on any host.
pub fn role_rule(role: &str, resource: i8, name: &str, operation: i8) -> AclCreation {
    rule("", resource, LITERAL, name, operation, ALLOW).with_principal(text(&format!("Role:{role}")))
}

impl Company<'_> {
    /// Returns a token of the user `carol` with these further claims.
    fn token(&self, mut claims: Value) -> String {
        claims["sub"] = json!("carol");
        claims["iss"] = json!("https://login.example");
        claims["aud"] = json!("strandline");
        claims["exp"] = json!(wall_clock_ms() / 1000 + 600);
        token(&self.key, r#"{"alg":"ES256","kid":"one"}"#, &claims.to_string())
    }

    fn carol(&self, claims: Value) -> Admin {
        client_with(self.node, Credentials::token(self.token(claims))).admin()
    }

    async fn authenticate(&self, wire: &mut Wire, groups: &[&str]) {
        begin(wire, "OAUTHBEARER").await;
        let message = format!("n,,\x01auth=Bearer {}\x01\x01", self.token(json!({"groups": groups})));
        assert_eq!(try_send(wire, message.as_bytes()).await.unwrap().error_code, 0);
    }

    /// Sets the role's members, and allows it an operation on the topic.
    async fn grant(&self, role: &Role, operation: AclOperation) {
        self.admin.put_role(role).await.unwrap();
        let rule = AccessRule::allow_role(&role.name, operation, Topic, "t");
        self.admin.add_access_rules(&[rule]).await.unwrap();
    }
}

async fn may_produce(wire: &mut Wire) -> bool {
    let response = wire.ask(9, &produce("t", 0, -1, batch(&["a value"]))).await;
    let code = response.responses[0].partition_responses[0].error_code;
    assert!([0, TopicAuthorizationFailed.code()].contains(&code), "{code}");
    code == 0
}

async fn has_permission(client: &Admin, permission: Permission) -> bool {
    client.missing_permissions(&[permission]).await.unwrap().unwrap().is_empty()
}

#[test]
fn a_changed_role_reaches_an_open_connection() {
    in_a_company(
        |_| {},
        async |company| {
            company.admin.add_user("ann", "secret").await.unwrap();
            let mut ann = log_in(company.node, "ann", "secret").await;
            let mut carol = Wire::introduced(company.node).await;
            // A group with the name of a role or of a super user is nothing special.
            company.authenticate(&mut carol, &["/eng", "writers", "admin"]).await;
            let role = || Role::new("writers");
            for (members, expected) in [
                (role(), [false, false]),
                (role().user("ann"), [true, false]),
                (role().provider_group("/eng").provider_group("ann"), [false, true]),
                (role().provider_group("/ENG").user("/eng"), [false, false]),
                (role().user("ann").user("carol"), [true, true]),
            ] {
                company.grant(&members, Write).await;
                assert_eq!(
                    [may_produce(&mut ann).await, may_produce(&mut carol).await],
                    expected,
                    "{members:?}"
                );
            }
            add_rules(&mut admin(company.node).await, vec![rule("ann", TOPIC, LITERAL, "t", ALL, DENY)])
                .await;
            assert!(!may_produce(&mut ann).await, "a user's deny wins");
            assert_eq!(company.admin.delete_role("writers", true).await.unwrap(), 0);
            assert!(!may_produce(&mut carol).await, "a rule without its role allows nothing");
            assert_eq!(company.admin.delete_role("writers", false).await.unwrap(), 1);
            assert!(company.admin.delete_role("writers", false).await.is_err());
        },
    );
}

#[test]
fn a_fetch_session_ends_its_access_with_the_role_or_with_the_groups_of_a_new_token() {
    in_a_company(
        |_| {},
        async |company| {
            let readers = Role::new("readers").provider_group("/eng");
            for authenticates_again in [false, true] {
                company.grant(&readers, Read).await;
                let mut carol = Wire::introduced(company.node).await;
                company.authenticate(&mut carol, &["/eng"]).await;
                let opened = carol.ask(12, &fetch("t", 0, 0).with_session_epoch(0)).await;
                assert_eq!(opened.responses[0].partitions[0].error_code, 0);
                assert_ne!(opened.session_id, 0);
                let next = fetch("t", 0, 0).with_topics(Vec::new()).with_session_id(opened.session_id);
                let unchanged = carol.ask(12, &next.clone().with_session_epoch(1)).await;
                assert!(unchanged.error_code == 0 && unchanged.responses.is_empty(), "{unchanged:?}");

                if authenticates_again {
                    company.authenticate(&mut carol, &["/sales"]).await;
                } else {
                    company.admin.remove_from_role(&readers).await.unwrap();
                }
                let denied = carol.ask(12, &next.with_session_epoch(2)).await;
                assert_eq!(denied.responses[0].partitions[0].error_code, TopicAuthorizationFailed.code());
            }
        },
    );
}

#[test]
fn each_authentication_replaces_the_groups_of_a_connection() {
    in_a_company(
        |_| {},
        async |company| {
            company.grant(&Role::new("writers").provider_group("/eng"), Write).await;
            let mut carol = Wire::introduced(company.node).await;
            for groups in [&["/eng"][..], &[], &["/eng", "/sales"], &["/sales"]] {
                company.authenticate(&mut carol, groups).await;
                assert_eq!(may_produce(&mut carol).await, groups.contains(&"/eng"), "{groups:?}");
            }
        },
    );
}

#[test]
fn a_changed_role_reaches_an_open_stream() {
    in_a_company(
        |_| {},
        async |company| {
            let described = admin(company.node).await.ask(12, &metadata_of("t")).await;
            let partition = v1::ProducePartition {
                topic_id: described.topics[0].topic_id.as_bytes().to_vec().into(),
                partition: 0,
                leader_epoch: -1,
                batches: batch(&["a value"]),
            };
            let acks = v1::Acks::All as i32;
            let write = v1::ProduceRequest {
                acks,
                timeout_ms: 20_000,
                partitions: vec![partition],
                ..Default::default()
            };
            let (requests, stream) = tokio::sync::mpsc::channel(1);
            let mut call = tonic::Request::new(ReceiverStream::new(stream));
            let header = format!("Bearer {}", company.token(json!({"groups": "/eng"})));
            call.metadata_mut().insert("authorization", header.parse().unwrap());
            let mut client = StrandlineClient::new(channel(&company.node.grpc()));
            let mut responses = client.produce(call).await.unwrap().into_inner();
            for (request_id, group) in (1..).zip(["/sales", "/eng", "/sales", "/eng"]) {
                company.grant(&Role::new("writers").provider_group(group), Write).await;
                requests.send(v1::ProduceRequest { request_id, ..write.clone() }).await.unwrap();
                let response = responses.message().await.unwrap().unwrap();
                let code = response.partitions[0].error.as_ref().map(v1::Error::code);
                assert_eq!(code, (group != "/eng").then_some(v1::ErrorCode::AccessDenied), "{request_id}");
            }
        },
    );
}

#[test]
fn a_client_learns_its_roles_and_why_it_is_refused() {
    let claims = |config: &mut NodeConfig| {
        config.sasl_oauthbearer_groups_claim_name = vec!["groups".to_owned(), "/realm/roles".to_owned()];
    };
    in_a_company(claims, async |company| {
        company.grant(&Role::new("readers").provider_group("viewer"), Read).await;
        company.admin.put_role(&Role::new("auditors").user("carol")).await.unwrap();
        let auditing = AccessRule::allow_cluster("", Describe).for_role("auditors");
        company.admin.add_access_rules(&[auditing]).await.unwrap();

        let carol = company.carol(json!({"groups": "a,viewer", "realm": {"roles": ["viewer"]}}));
        let me = carol.who_am_i().await.unwrap();
        assert_eq!(me.roles, ["auditors", "readers"]);
        assert_eq!((me.unmatched_groups, me.groups_problem), (vec!["a,viewer".to_owned()], None));
        assert!(has_permission(&carol, Permission::new(Describe, Subject, "t-value")).await);
        assert!(!carol.hidden_kinds().await.unwrap().unwrap().topics);
        assert_eq!(carol.list_roles().await.unwrap().len(), 2);
        let refused = carol.add_to_role(&Role::new("readers").user("eve")).await.unwrap_err();
        assert_eq!(refused.code(), Some(ErrorCode::AccessDenied));
        assert!(refused.message().ends_with("the user has the roles auditors, readers"), "{refused}");

        let overage = company.carol(json!({"_claim_names": {"groups": "src1"}}));
        let me = overage.who_am_i().await.unwrap();
        assert_eq!(me.roles, ["auditors"]);
        assert!(me.groups_problem.unwrap().contains("_claim_names"));
        assert!(overage.hidden_kinds().await.unwrap().unwrap().topics);
    });
}

#[test]
fn a_gateway_passes_on_the_groups_that_fit_and_gains_nothing_by_them() {
    in_a_company(
        |_| {},
        async |company| {
            company.grant(&Role::new("owners").provider_group("/eng"), AclOperation::All).await;
            company.admin.add_user("web", "secret").await.unwrap();
            let own =
                [AccessRule::allow_cluster("web", ClusterAction), AccessRule::allow("web", Read, Topic, "t")];
            company.admin.add_access_rules(&own).await.unwrap();
            let web = client_with(company.node, Credentials::password("web", "secret"));
            let header = format!("Bearer {}", company.token(json!({"groups": ["/eng", "/sales"]})));
            let caller = web.admin().check_access(&header, "10.0.0.7", &[]).await.unwrap();
            assert_eq!(caller.roles, ["owners"]);
            assert_eq!([caller.provider_groups, caller.unmatched_groups], [["/eng"], ["/sales"]]);

            let eng = vec!["/eng".to_owned()];
            let many: Vec<String> = (0..1000).map(|number| format!("{number:036}")).collect();
            for (principal, groups, may_read) in [
                ("User:carol", eng.clone(), true),
                ("User:carol", Vec::new(), false),
                ("Role:owners", Vec::new(), false),
                ("User:carol", [&eng[..], &many].concat(), true),
                ("User:carol", [&many[..], &eng].concat(), false),
            ] {
                let acting = web.on_behalf_of_member(principal, &groups, "10.0.0.7", "GET /", true).admin();
                assert_eq!(has_permission(&acting, Permission::new(Read, Topic, "t")).await, may_read);
                assert!(!has_permission(&acting, Permission::new(Delete, Topic, "t")).await);
            }
        },
    );
}

#[test]
fn the_last_rule_of_a_resource_outlasts_its_role_where_the_resource_would_be_open() {
    in_a_company(
        |config| config.allow_everyone_if_no_acl_found = true,
        async |company| {
            let carol = company.carol(json!({}));
            assert!(has_permission(&carol, Permission::new(Read, Topic, "t")).await);
            company.grant(&Role::new("readers"), Read).await;
            assert!(!has_permission(&carol, Permission::new(Read, Topic, "t")).await);
            assert_eq!(company.admin.delete_role("readers", false).await.unwrap(), 0);
            assert!(!has_permission(&carol, Permission::new(Read, Topic, "t")).await);
        },
    );
}

#[test]
fn a_removed_user_leaves_its_roles_unless_it_keeps_its_rules() {
    in_a_company(
        |_| {},
        async |company| {
            let admin = &company.admin;
            admin.put_role(&Role::new("readers").user("ann").user("bob").user("carol")).await.unwrap();
            for (user, keep_rules) in [("ann", false), ("bob", true)] {
                admin.add_user(user, "secret").await.unwrap();
                admin.remove_user(user, keep_rules).await.unwrap();
            }
            // A user of tokens has no password.
            admin.remove_user("carol", false).await.unwrap();
            assert_eq!(admin.list_roles().await.unwrap(), [Role::new("readers").user("bob")]);
            assert!(admin.remove_from_role(&Role::new("missing").user("bob")).await.is_err());
        },
    );
}

#[test]
fn kafka_tools_add_list_and_remove_the_rules_of_a_role_and_cannot_take_it_for_a_user() {
    in_a_company(
        |_| {},
        async |company| {
            let mut admin = admin(company.node).await;
            let for_user = |name| rule("Role:readers", TOPIC, LITERAL, name, READ, ALLOW);
            add_rules(&mut admin, vec![for_user("stored")]).await;
            company.admin.put_role(&Role::new("readers")).await.unwrap();
            let allowing = role_rule("readers", TOPIC, "t", READ);
            let creations = vec![
                allowing.clone(),
                allowing.with_permission_type(DENY),
                for_user("stored"),
                for_user("t"),
            ];
            let created = admin.ask(3, &CreateAclsRequest::default().with_creations(creations)).await;
            let codes: Vec<i16> = created.results.iter().map(|result| result.error_code).collect();
            assert_eq!(codes, [0, InvalidRequest.code(), 0, InvalidRequest.code()]);
            let mistaken = AccessRule::allow("Role:readers", Read, Topic, "t");
            let refused = company.admin.add_access_rules(&[mistaken]).await.unwrap_err();
            assert!(refused.message().contains("use the principal Role:readers"), "{refused}");

            let principal = Some(text("Role:readers"));
            let describe = DescribeAclsRequest::default()
                .with_resource_type_filter(ANY)
                .with_pattern_type_filter(ANY)
                .with_resource_name_filter(None)
                .with_principal_filter(principal.clone())
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY);
            let described = admin.ask(3, &describe).await.resources;
            assert_eq!((described.len(), described[0].resource_name.as_str()), (1, "t"));
            let filter = DeleteAclsFilter::default()
                .with_resource_type_filter(ANY)
                .with_pattern_type_filter(ANY)
                .with_resource_name_filter(None)
                .with_principal_filter(principal)
                .with_host_filter(None)
                .with_operation(ANY)
                .with_permission_type(ANY);
            let deleted = admin.ask(3, &DeleteAclsRequest::default().with_filters(vec![filter])).await;
            assert_eq!(deleted.filter_results[0].matching_acls.len(), 1);
            let left = company.admin.list_access_rules(&AccessFilter::default()).await.unwrap();
            assert_eq!(left, [AccessRule::allow("Role:readers", Read, Topic, "stored")]);
        },
    );
}

#[test]
fn roles_are_listed_in_pages() {
    crate::common::on_one_node(async |node| {
        let admin = sdk(&node.grpc()).admin();
        let mut roles = ["a", "b", "c"].map(Role::new);
        for role in &mut roles {
            role.users = (0..600).map(|number| format!("{number:01000}")).collect();
            admin.put_role(role).await.unwrap();
        }
        assert!(admin.list_roles().await.unwrap() == roles);
    });
}

#[test]
fn a_cluster_below_version_15_refuses_roles_and_their_rules() {
    let mut nodes = crate::common::cluster(1, 5);
    nodes[0].metadata_version_max = MetadataVersion::V14;
    nodes[0].start();
    block_on(async {
        let admin = sdk(&nodes[0].grpc()).admin();
        let rules = [AccessRule::allow_role("readers", Read, Topic, "t")];
        for refused in [admin.put_role(&Role::new("readers")).await, admin.add_access_rules(&rules).await] {
            let refused = refused.unwrap_err();
            assert!(refused.message().contains("need metadata version 15"), "{refused}");
        }
        assert_eq!(admin.list_roles().await.unwrap(), []);
    });
}
