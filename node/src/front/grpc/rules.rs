//! The methods of the gRPC services, and the permission on the cluster that each needs.
//! [`LoginLayer`](super::LoginLayer) checks it before the request is read, and refuses a method without a row.
//! The row also names the method in the metrics and the audit log.
//!
//! Permissions on topics, groups and transactional ids depend on the request.
//! [`crate::service`] checks them, for both protocols.

use crate::service::cluster::{
    ALTER_ACCESS, ALTER_SETTINGS, LIST_MOVES, MOVE_PARTITIONS, READ_ACCESS, READ_SETTINGS,
};
use Requirement::{Cluster, Login, Open};
use strandline_metadata::AclOperation::{self, Alter, ClusterAction, Describe};

/// The permission that a client needs before its request is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Any client, also one without a login. The method limits its own rate.
    Open,
    /// Any client that the cluster admits.
    Login,
    /// The operation on the cluster.
    Cluster(AclOperation),
}

/// Methods and what they need. The comments name Kafka's request that needs the same permission.
const TABLE: &[(&str, &[(&str, Requirement)])] = &[
    (
        "strandline.v1.Strandline",
        &[
            ("Produce", Login),
            ("Fetch", Login),
            ("ListOffsets", Login),
            ("InitProducerId", Login),
            ("DeleteRecords", Login),
            ("Metadata", Login),
            ("CreateTopic", Login),
            ("DeleteTopic", Login),
            ("AddPartitions", Login),
            ("AlterTopic", Login),
            ("DescribeTopicConfigs", Login),
            ("ElectLeader", Cluster(MOVE_PARTITIONS)),
            ("Reassign", Cluster(MOVE_PARTITIONS)),
            // DescribeQuorum
            ("ClusterStatus", Cluster(Describe)),
            // UnregisterBroker
            ("RemoveNode", Cluster(Alter)),
            ("TransferLeadership", Cluster(Alter)),
            // UpdateFeatures
            ("Upgrade", Cluster(Alter)),
            ("RestoreRecords", Login),
            ("DescribeQuotas", Cluster(READ_SETTINGS)),
            ("AlterQuota", Cluster(ALTER_SETTINGS)),
            ("FindCoordinator", Login),
            ("JoinGroup", Login),
            ("SyncGroup", Login),
            ("Heartbeat", Login),
            ("LeaveGroup", Login),
            ("OffsetCommit", Login),
            ("OffsetFetch", Login),
            ("ListGroups", Login),
            ("DescribeGroup", Login),
            ("DeleteGroup", Login),
            ("DeleteOffsets", Login),
        ],
    ),
    (
        "strandline.v1.Operations",
        &[
            ("DescribeNodes", Cluster(Describe)),
            // The service shows only the topics, groups and clients that the caller may see.
            ("DescribeBottlenecks", Login),
            ("SetReplication", Cluster(MOVE_PARTITIONS)),
            ("DescribeReplication", Login),
            ("Rebalance", Cluster(MOVE_PARTITIONS)),
            ("ListMoves", Cluster(LIST_MOVES)),
            ("CancelMoves", Cluster(MOVE_PARTITIONS)),
            ("Elect", Cluster(MOVE_PARTITIONS)),
            ("DescribeElection", Cluster(Describe)),
            ("AcceptLoss", Cluster(MOVE_PARTITIONS)),
            ("Cordon", Cluster(Alter)),
            ("Drain", Cluster(Alter)),
            ("DrainProgress", Cluster(Describe)),
            ("ReplaceNode", Cluster(Alter)),
            ("ListSettings", Cluster(READ_SETTINGS)),
            ("AlterSettings", Cluster(ALTER_SETTINGS)),
            ("PreviewSettings", Cluster(ALTER_SETTINGS)),
            ("PreviewTopicConfigs", Login),
        ],
    ),
    (
        "strandline.v1.Access",
        &[
            ("WhoAmI", Login),
            ("ListUsers", Cluster(READ_ACCESS)),
            // The hashes allow offline guessing of passwords, so they go only to users who can set every password.
            ("ExportUsers", Cluster(ALTER_ACCESS)),
            ("PutUser", Cluster(ALTER_ACCESS)),
            ("DeleteUser", Cluster(ALTER_ACCESS)),
            ("ListRoles", Cluster(READ_ACCESS)),
            ("AlterRole", Cluster(ALTER_ACCESS)),
            ("DeleteRole", Cluster(ALTER_ACCESS)),
            ("BeginLogin", Open),
            ("FinishLogin", Open),
            ("EndLogin", Open),
            ("EndUserLogins", Cluster(ALTER_ACCESS)),
            ("ListAcls", Cluster(READ_ACCESS)),
            ("AddAcls", Cluster(ALTER_ACCESS)),
            ("RemoveAcls", Cluster(ALTER_ACCESS)),
            // For gateways: the request has the password and address of somebody else, so that anybody who
            // may ask could guess passwords without the delay after failures.
            ("CheckAccess", Cluster(ClusterAction)),
            ("CountTraffic", Cluster(ClusterAction)),
        ],
    ),
    (
        // The permissions depend on aliases, topics and references, so `crate::registry` checks them.
        "strandline.v1.Registry",
        &[
            ("GetSchema", Login),
            ("RegisterSchema", Login),
            ("CheckSchema", Login),
            ("ListRegistry", Login),
            ("DeleteSchemas", Login),
            ("Scope", Login),
        ],
    ),
    (
        "strandline.v1.Transactions",
        &[
            ("BeginProducer", Login),
            ("AddTransactionOffsets", Login),
            ("EndTransaction", Login),
            ("ListTransactions", Login),
            ("DescribeTransaction", Login),
            // The service checks Alter on the cluster, and names the id in the audit log.
            ("AbortTransaction", Login),
        ],
    ),
    (
        // The service checks the permission on the cluster, and names the order in the audit log.
        "strandline.v1.Links",
        &[
            ("CheckLink", Login),
            ("StartLink", Login),
            ("ChangeLink", Login),
            ("FinishLink", Login),
            ("Cutover", Login),
            ("GoBack", Login),
            ("StepMirror", Login),
            ("SkipBatch", Login),
            ("CopyAgain", Login),
            ("ReturnGroup", Login),
            ("LinkStatus", Login),
            ("VerifyLink", Login),
            ("ListLost", Login),
            ("ReadLost", Login),
            ("ReadStrays", Login),
            ("AddStrays", Login),
            ("CompareLink", Login),
            ("AcceptLosses", Login),
        ],
    ),
    (
        "strandline.v1.Queues",
        &[
            ("Receive", Login),
            ("Acknowledge", Login),
            ("SettleJob", Login),
            ("ListQueues", Login),
            ("DescribeQueues", Login),
            ("CreateQueue", Login),
            ("DeleteQueue", Login),
            ("ListGroupConfigs", Login),
            ("DescribeGroupConfigs", Login),
            ("AlterGroupConfigs", Login),
            ("ResetQueue", Login),
            ("DeleteQueueOffsets", Login),
            ("ExportQueue", Login),
            ("ImportQueue", Login),
        ],
    ),
];

/// Returns the name of the method at `path`, such as `/strandline.v1.Strandline/Fetch`, and what it needs.
pub fn find(path: &str) -> Option<(&'static str, Requirement)> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let (_, methods) = TABLE.iter().find(|(name, _)| *name == service)?;
    methods.iter().find(|(name, _)| *name == method).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const PROTOCOLS: [&str; 7] = [
        include_str!("../../../../client/wire/proto/strandline.proto"),
        include_str!("../../../../client/wire/proto/operations.proto"),
        include_str!("../../../../client/wire/proto/access.proto"),
        include_str!("../../../../client/wire/proto/registry.proto"),
        include_str!("../../../../client/wire/proto/transactions.proto"),
        include_str!("../../../../client/wire/proto/links.proto"),
        include_str!("../../../../client/wire/proto/queues.proto"),
    ];

    /// Paths of all methods in a protocol file.
    fn methods(text: &str) -> Vec<String> {
        let mut service = "";
        let mut found = Vec::new();
        for line in text.lines().map(str::trim) {
            if let Some(rest) = line.strip_prefix("service ") {
                service = rest.split([' ', '{']).next().unwrap();
            }
            if let Some(rest) = line.strip_prefix("rpc ") {
                found.push(format!("/strandline.v1.{service}/{}", rest.split('(').next().unwrap().trim()));
            }
        }
        found
    }

    #[test]
    fn every_method_of_every_service_has_a_rule() {
        let methods: BTreeSet<String> = PROTOCOLS.into_iter().flat_map(methods).collect();
        assert!(methods.len() > 45, "{}", methods.len());
        let missing: Vec<_> = methods.iter().filter(|path| find(path).is_none()).collect();
        assert!(missing.is_empty(), "add rows to TABLE in rules.rs for {missing:?}");
        let rows = TABLE
            .iter()
            .flat_map(|(service, rows)| rows.iter().map(move |(method, _)| format!("/{service}/{method}")));
        let outdated: Vec<_> = rows.filter(|path| !methods.contains(path)).collect();
        assert!(outdated.is_empty(), "these methods do not exist: {outdated:?}");
    }

    #[test]
    fn an_unknown_method_has_no_rule() {
        for path in ["", "/", "/strandline.v1.Strandline/", "/strandline.v1.Strandline/Fetch/x", "Fetch"] {
            assert_eq!(find(path), None, "{path}");
        }
    }
}
