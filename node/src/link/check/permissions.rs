//! The permissions of the link's user on the remote cluster, as its brokers report them (KIP-430, from Kafka 2.3 on).
//! There is one test for each row of the table in `ops/docs/operate/migrating.md` that no other request of the check
//! covers.

use super::{BROKERS_AT_ONCE, Survey};
use crate::link::catalog::some_of;
use crate::link::remote::{Remote, RemoteError, Target};
use futures::StreamExt;
use kafka_protocol::error::ResponseError::GroupAuthorizationFailed;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeGroupsRequest, GroupId, MetadataRequest, MetadataResponse};
use std::collections::BTreeMap;
use strandline_kafka::acl::{CLUSTER_ACTION, READ, WRITE};
use strandline_kafka::requests::{text, topic_name};
use strandline_metadata::links::LinkKind;

/// Kafka's numbers of further operations.
const CREATE: i8 = 5;
const ALTER: i8 = 7;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;
/// Most groups in one request.
const GROUPS_PER_REQUEST: usize = 500;

/// The operations that the link's user may do on the cluster and on some topics.
pub struct Permissions(MetadataResponse);

impl Permissions {
    /// Returns `None` if the brokers do not tell.
    pub async fn ask(remote: &Remote, topics: &[&str]) -> Result<Option<Self>, RemoteError> {
        let topics =
            topics.iter().map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
        let request = MetadataRequest::default()
            .with_topics(Some(topics.collect()))
            .with_allow_auto_topic_creation(false)
            .with_include_cluster_authorized_operations(true)
            .with_include_topic_authorized_operations(true);
        // Later versions lack the operations on the cluster.
        match remote.call(Target::Any, 8..=10, &request).await {
            Err(RemoteError::Unsupported(_)) => Ok(None),
            response => Ok(Some(Permissions(response?))),
        }
    }

    /// The topics on which the user may not do an operation.
    pub fn topics_without(&self, operation: i8) -> Vec<&str> {
        let known = self.0.topics.iter().filter(|topic| topic.error_code == 0);
        let denied = known.filter(|topic| lacks(topic.topic_authorized_operations, operation));
        denied.filter_map(|topic| Some(topic.name.as_ref()?.as_str())).collect()
    }

    fn cluster_lacks(&self, operation: i8) -> bool {
        lacks(self.0.cluster_authorized_operations, operation)
    }
}

/// A negative set of operations means that they are unknown.
fn lacks(operations: i32, operation: i8) -> bool {
    operations >= 0 && operations & (1 << operation) == 0
}

impl Survey<'_> {
    /// Tests the permissions for `--hold-deletes` and reverse replication.
    pub(super) async fn judge_changes(
        &mut self,
        names: &[&str],
        compacted: &[&str],
    ) -> Result<(), RemoteError> {
        let Some(permissions) = Permissions::ask(self.remote, names).await? else {
            let message = "the brokers do not tell the permissions of the link's user, so those for reverse replication are not checked";
            self.remark("unknown-rights", message, "rehearse a rollback on a topic of its own");
            return Ok(());
        };
        let mut unheld = permissions.topics_without(ALTER_CONFIGS);
        unheld.retain(|name| self.link.hold_deletes && compacted.contains(name));
        self.lacks_permission("AlterConfigs", &unheld);
        if self.link.kind != LinkKind::Kafka {
            return Ok(());
        }
        let on_cluster =
            |operation| Vec::from_iter(permissions.cluster_lacks(operation).then_some("the cluster"));
        self.hinders_reverse_replication("Write", &permissions.topics_without(WRITE), "records");
        self.hinders_reverse_replication("Alter", &permissions.topics_without(ALTER), "new partitions");
        if permissions.cluster_lacks(CREATE) {
            self.hinders_reverse_replication(
                "Create",
                &permissions.topics_without(CREATE),
                "new topics with such names",
            );
        }
        // Topic ids came with Kafka 2.8, which no longer asks for this permission.
        if self.remote_metadata.topics.values().all(|topic| topic.id.is_none()) {
            self.hinders_reverse_replication("IdempotentWrite", &on_cluster(IDEMPOTENT_WRITE), "records");
        }
        self.hinders_reverse_replication(
            "ClusterAction",
            &on_cluster(CLUSTER_ACTION),
            "transactions, unless it has Write on the transactional ids that begin with 'strandline-link-'",
        );
        Ok(())
    }

    /// Tests the permissions on groups, which come by their coordinator. A user who may describe the cluster gets all
    /// listed.
    pub(super) async fn judge_groups(
        &mut self,
        groups: &BTreeMap<i32, Vec<String>>,
    ) -> Result<(), RemoteError> {
        let mut calls = Vec::new();
        for (broker, names) in groups {
            for some in names.chunks(GROUPS_PER_REQUEST) {
                let ids = some.iter().map(|name| GroupId(text(name))).collect();
                let request = DescribeGroupsRequest::default().with_groups(ids);
                let request = move |version: i16| request.with_include_authorized_operations(version >= 3);
                calls.push(self.remote.call_with(Target::Broker(*broker), 0..=5, request));
            }
        }
        let mut hidden = Vec::new();
        let mut read_only = Vec::new();
        for response in futures::stream::iter(calls).buffered(BROKERS_AT_ONCE).collect::<Vec<_>>().await {
            for group in response?.1.groups {
                let name = format!("group {}", group.group_id.escape_debug());
                if group.error_code == GroupAuthorizationFailed.code() {
                    hidden.push(name);
                } else if self.link.kind == LinkKind::Kafka && lacks(group.authorized_operations, READ) {
                    read_only.push(name);
                }
            }
        }
        self.lacks_permission("Describe", &hidden);
        self.hinders_reverse_replication("Read", &read_only, "offsets");
        Ok(())
    }

    pub(super) fn lacks_permission(&mut self, permission: &str, names: &[impl std::fmt::Display]) {
        if !names.is_empty() {
            let message = format!("the link's user lacks {permission} on {}", some_of(names));
            self.obstacle("missing-right", message, "grant it on the other cluster, or exclude the names");
        }
    }

    fn hinders_reverse_replication(&mut self, permission: &str, names: &[impl std::fmt::Display], of: &str) {
        if !names.is_empty() {
            let message = format!(
                "the link's user lacks {permission} on {}, so there is no reverse replication for {of}",
                some_of(names)
            );
            self.remark(
                "no-way-back",
                message,
                "grant it before the cutover, or cut over with --no-way-back",
            );
        }
    }
}
