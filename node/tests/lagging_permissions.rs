//! Permissions on a topic that a lagging node does not know yet.

use crate::common::{channel, client, cluster};
use std::time::Duration;
use strandline_testbed::block_on;
use strandline_wire::v1::access_client::AccessClient;
use strandline_wire::v1::*;

fn rule(permission: AclPermission, operation: AclOperation) -> AclRule {
    AclRule {
        resource: AclResource::Topic as i32,
        pattern: AclPattern::Literal as i32,
        name: Some("secret".to_owned()),
        principal: Some("User:*".to_owned()),
        host: Some("*".to_owned()),
        operation: operation as i32,
        permission: permission as i32,
    }
}

#[test]
fn a_node_that_learns_of_a_topic_during_a_request_checks_the_permissions_on_it() {
    let mut nodes = cluster(3, 41);
    for node in &mut nodes {
        node.config.authorizer_enable = true;
        node.config.allow_everyone_if_no_acl_found = true;
        node.start();
    }
    block_on(async {
        let mut clients = Vec::new();
        for node in &nodes {
            clients.push(client(node, 3).await);
        }
        // Everybody may commit offsets of the topic (Read), and nobody may fetch them (Describe).
        let rules = vec![
            rule(AclPermission::Allow, AclOperation::All),
            rule(AclPermission::Deny, AclOperation::Describe),
        ];
        // Through each node, so that each knows the rules.
        for node in &nodes {
            let mut access = AccessClient::new(channel(&node.grpc()));
            let added = access.add_acls(AddAclsRequest { rules: rules.clone() }).await.unwrap();
            assert_eq!(added.into_inner().error, None);
        }
        let group = || "g".to_owned();
        let found = clients[0].find_coordinator(FindCoordinatorRequest { group: group() }).await.unwrap();
        let coordinator = found.into_inner().broker_id;
        let leader =
            clients[0].cluster_status(ClusterStatusRequest {}).await.unwrap().into_inner().raft_leader;
        let lagging = (1..=3).find(|id| *id != coordinator && Some(*id) != leader).unwrap() as usize - 1;

        // Shorter than the session timeout, so that the coordinator stays the same.
        nodes[lagging].hang(Duration::from_secs(1));
        let other = &mut clients[coordinator as usize - 1];
        let create = CreateTopicRequest { name: "secret".to_owned(), partitions: 1, ..Default::default() };
        let topic_id = other.create_topic(create).await.unwrap().into_inner().topic_id;
        let partitions =
            vec![OffsetCommitPartition { topic_id: topic_id.clone(), offset: 7, ..Default::default() }];
        let commit = OffsetCommitRequest { group: group(), generation: -1, partitions, ..Default::default() };
        let committed = other.offset_commit(commit).await.unwrap().into_inner();
        assert_eq!((&committed.error, &committed.partitions[0].error), (&None, &None));

        // Both requests wait in the node's socket, and start before it has applied the new topic.
        let fetch = |topics, all| {
            let mut client = clients[lagging].clone();
            let request = OffsetFetchRequest { group: group(), topics, all, ..Default::default() };
            async move { client.offset_fetch(request).await.unwrap().into_inner() }
        };
        let named = vec![TopicPartitions { topic_id, partitions: vec![0] }];
        let (named, all) = tokio::join!(fetch(named, false), fetch(Vec::new(), true));
        assert_eq!(named.error.map(|error| error.code()), Some(ErrorCode::AccessDenied));
        assert_eq!((all.error, all.offsets), (None, Vec::new()));
    });
}
