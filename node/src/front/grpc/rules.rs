//! The rights that each method of the gRPC services needs: the same operation on the same resource as Kafka's
//! request for the same thing. A method without a row is refused.
//!
//! [`Front`](super::login::Front) checks rights on the cluster before it reads the request. Rights on topics
//! and groups are checked by the method, which knows their names, through [`Caller`](super::login::Caller);
//! the caller takes the operation from this table.

use Needs::{Cluster, Group, GroupAndTopics, GroupOrCluster, Login, Produce, Topic, TopicOrCluster};
use strandline_metadata::AclOperation::{
    self, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, IdempotentWrite,
    Read, Write,
};

/// Rights that a method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Any client that the cluster lets in.
    Login,
    /// The operation on the cluster.
    Cluster(AclOperation),
    /// The operation on each topic that the request names.
    Topic(AclOperation),
    /// The operation on the topic or on the cluster.
    TopicOrCluster(AclOperation),
    /// The operation on the group.
    Group(AclOperation),
    /// The operation on the group or on the cluster.
    GroupOrCluster(AclOperation),
    /// The first operation on the group, the second on each topic.
    GroupAndTopics(AclOperation, AclOperation),
    /// The operation on the cluster, or `Write` on any topic.
    Produce(AclOperation),
}

impl Needs {
    /// The operation on the cluster without which the request is not even read.
    pub fn cluster(self) -> Option<AclOperation> {
        match self {
            Cluster(operation) => Some(operation),
            _ => None,
        }
    }

    pub fn topic(self) -> Option<AclOperation> {
        match self {
            Topic(operation) | TopicOrCluster(operation) | GroupAndTopics(_, operation) => Some(operation),
            Produce(_) => Some(Write),
            Login | Cluster(_) | Group(_) | GroupOrCluster(_) => None,
        }
    }

    pub fn group(self) -> Option<AclOperation> {
        match self {
            Group(operation) | GroupOrCluster(operation) | GroupAndTopics(operation, _) => Some(operation),
            Login | Cluster(_) | Topic(_) | TopicOrCluster(_) | Produce(_) => None,
        }
    }

    /// Whether the method transfers records, which count for the client's quota.
    pub fn transfers_records(self) -> bool {
        matches!(self, Topic(Read | Write))
    }

    /// The operation on the cluster that stands in for the right on a topic or group.
    pub fn instead(self) -> Option<AclOperation> {
        match self {
            TopicOrCluster(operation) | GroupOrCluster(operation) | Produce(operation) => Some(operation),
            _ => None,
        }
    }
}

/// Methods and what they need. The comments name Kafka's request where it differs from the method.
const TABLE: &[(&str, &[(&str, Needs)])] = &[
    (
        "strandline.v1.Strandline",
        &[
            ("Produce", Topic(Write)),
            ("Fetch", Topic(Read)),
            ("ListOffsets", Topic(Describe)),
            ("InitProducerId", Produce(IdempotentWrite)),
            ("DeleteRecords", Topic(Delete)),
            ("Metadata", Topic(Describe)),
            ("CreateTopic", TopicOrCluster(Create)),
            ("DeleteTopic", Topic(Delete)),
            // CreatePartitions
            ("AddPartitions", Topic(Alter)),
            // IncrementalAlterConfigs
            ("AlterTopic", Topic(AlterConfigs)),
            // DescribeConfigs
            ("DescribeTopicConfigs", Topic(DescribeConfigs)),
            // ElectLeaders
            ("ElectLeader", Cluster(Alter)),
            // AlterPartitionReassignments
            ("Reassign", Cluster(Alter)),
            // DescribeQuorum
            ("ClusterStatus", Cluster(Describe)),
            // UnregisterBroker
            ("RemoveNode", Cluster(Alter)),
            ("TransferLeadership", Cluster(Alter)),
            // UpdateFeatures
            ("Upgrade", Cluster(Alter)),
            // Produce, with offsets that the client chooses
            ("RestoreRecords", Topic(Write)),
            // DescribeClientQuotas
            ("DescribeQuotas", Cluster(DescribeConfigs)),
            // AlterClientQuotas
            ("AlterQuota", Cluster(AlterConfigs)),
            ("FindCoordinator", Group(Describe)),
            ("JoinGroup", Group(Read)),
            ("SyncGroup", Group(Read)),
            ("Heartbeat", Group(Read)),
            ("LeaveGroup", Group(Read)),
            ("OffsetCommit", GroupAndTopics(Read, Read)),
            ("OffsetFetch", GroupAndTopics(Describe, Describe)),
            ("ListGroups", GroupOrCluster(Describe)),
            ("DescribeGroup", Group(Describe)),
            ("DeleteGroup", Group(Delete)),
            // OffsetDelete
            ("DeleteOffsets", GroupAndTopics(Delete, Read)),
        ],
    ),
    (
        "strandline.v1.Operations",
        &[
            ("DescribeNodes", Cluster(Describe)),
            ("SetReplication", Cluster(Alter)),
            ("DescribeReplication", TopicOrCluster(Describe)),
            ("Rebalance", Cluster(Alter)),
            ("ListMoves", Cluster(Describe)),
            ("CancelMoves", Cluster(Alter)),
            ("Elect", Cluster(Alter)),
            ("DescribeElection", Cluster(Describe)),
            ("Cordon", Cluster(Alter)),
            ("Drain", Cluster(Alter)),
            ("DrainProgress", Cluster(Describe)),
            ("ReplaceNode", Cluster(Alter)),
            // DescribeConfigs
            ("ListSettings", Cluster(DescribeConfigs)),
            // IncrementalAlterConfigs
            ("AlterSettings", Cluster(AlterConfigs)),
        ],
    ),
    (
        "strandline.v1.Access",
        &[
            ("WhoAmI", Login),
            // DescribeUserScramCredentials
            ("ListUsers", Cluster(Describe)),
            // The hashes allow to guess passwords at leisure, so only those get them who can set every password.
            ("ExportUsers", Cluster(Alter)),
            // AlterUserScramCredentials
            ("PutUser", Cluster(Alter)),
            ("DeleteUser", Cluster(Alter)),
            // DescribeAcls
            ("ListAcls", Cluster(Describe)),
            // CreateAcls
            ("AddAcls", Cluster(Alter)),
            // DeleteAcls
            ("RemoveAcls", Cluster(Alter)),
            // For gateways: the request has the password and address of somebody else, so that anybody who
            // may ask could guess passwords without the delay after failures.
            ("CheckAccess", Cluster(ClusterAction)),
            ("CountTraffic", Cluster(ClusterAction)),
        ],
    ),
    (
        // The rights depend on aliases, topics and references, so `crate::registry` checks them.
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
];

/// Returns what the method at `path` needs, such as `/strandline.v1.Strandline/Fetch`.
pub fn needs(path: &str) -> Option<Needs> {
    find(path).map(|(_, needs)| needs)
}

/// Returns the name of the method at `path`, and what it needs.
pub fn find(path: &str) -> Option<(&'static str, Needs)> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let (_, methods) = TABLE.iter().find(|(name, _)| *name == service)?;
    methods.iter().find(|(name, _)| *name == method).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const PROTOCOLS: [&str; 4] = [
        include_str!("../../../../client/wire/proto/strandline.proto"),
        include_str!("../../../../client/wire/proto/operations.proto"),
        include_str!("../../../../client/wire/proto/access.proto"),
        include_str!("../../../../client/wire/proto/registry.proto"),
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
        let missing: Vec<_> = methods.iter().filter(|path| needs(path).is_none()).collect();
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
            assert_eq!(needs(path), None, "{path}");
        }
    }
}
