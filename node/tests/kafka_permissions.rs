//! Every request of the Kafka listener, once without permissions and once with them.

#[path = "common/each_request.rs"]
mod each_request;

use crate::common::wire::{Wire, batch};
use crate::secured::{add_rules, admin, log_in, on_a_secured_node, set_password};
use each_request::try_request;
use kafka_protocol::error::ResponseError::*;
use kafka_protocol::messages::*;
use strandline_kafka::acl::{ALLOW, CLUSTER, GROUP, LITERAL, READ, rule};
use strandline_kafka::requests::{produce, text};

#[test]
fn every_request_is_refused_without_permissions_and_served_with_them() {
    on_a_secured_node(
        |_| {},
        async |node| {
            let mut admin = admin(node).await;
            assert_eq!(admin.create_topic("t", 1, &[]).await, 0);
            admin.produce_until_taken(9, &produce("t", 0, -1, batch(&["first"]))).await;
            set_password(&mut admin, "eve", "secret").await;
            let mut eve = log_in(node, "eve", "secret").await;
            let hello = ApiVersionsRequest::default().with_client_software_name(text("x"));
            let served = admin.ask(3, &hello.with_client_software_version(text("1"))).await.api_keys;
            let refusals = [
                TopicAuthorizationFailed.code(),
                GroupAuthorizationFailed.code(),
                ClusterAuthorizationFailed.code(),
                TransactionalIdAuthorizationFailed.code(),
            ];
            let mut tried = 0;
            for key in served.iter().map(|served| ApiKey::try_from(served.api_key).unwrap()) {
                if matches!(key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate) {
                    continue;
                }
                tried += 1;
                let (codes, listed) = try_request(&mut eve, key).await;
                match key {
                    // The response lists only what the client may see, which is nothing.
                    ApiKey::ListGroups | ApiKey::DescribeCluster | ApiKey::ListTransactions => {
                        assert_eq!((codes, listed), (vec![0], 0))
                    }
                    _ => assert!(
                        !codes.is_empty() && codes.iter().all(|code| refusals.contains(code)),
                        "{key:?} is answered with {codes:?} to a user without rights"
                    ),
                }
                let (codes, _) = try_request(&mut admin, key).await;
                assert!(!codes.iter().any(|code| refusals.contains(code)), "{key:?}: {codes:?}");
            }
            assert!(tried >= 55, "only {tried} requests were tried");
            // Group permissions name groups, and do not reach the cluster.
            add_rules(&mut admin, vec![rule("eve", GROUP, LITERAL, "a-group", READ, ALLOW)]).await;
            assert!(!refusals.contains(&try_request(&mut eve, ApiKey::Heartbeat).await.0[0]));
            assert!(refusals.contains(&try_request(&mut eve, ApiKey::DescribeQuorum).await.0[0]));
            let wrong = rule("eve", CLUSTER, LITERAL, "another", READ, ALLOW);
            let response = admin.ask(3, &CreateAclsRequest::default().with_creations(vec![wrong])).await;
            assert_eq!(response.results[0].error_code, InvalidRequest.code());
        },
    );
}
