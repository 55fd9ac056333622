//! The objects that running applications may use, which `--prune` spares without `--yes`. The cluster knows the members
//! of groups. Workers that use the SDK or HTTP are no members, so every queue may be in use.

use super::REQUESTS_AT_ONCE;
use super::acls::{EVERYBODY, applies_to};
use super::roles::{self, Roles};
use super::state::ClusterState;
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{AccessRule, AclOperation, Admin, Error, ErrorCode, ResourceType};

/// The groups that may be in use. The default has none.
#[derive(Default)]
pub struct Usage {
    /// The topics of each queue, and of each group with members.
    topics: BTreeMap<String, BTreeSet<String>>,
    /// For each group or queue with members, the principals whom an ACL lets join it. A permission that the file
    /// revokes must not stay for a queue that merely exists.
    principals: BTreeMap<String, BTreeSet<String>>,
}

impl Usage {
    /// Reads the groups that the user may describe. `roles` have the members that the run gives them.
    pub async fn read(admin: &Admin, cluster: &ClusterState, roles: &Roles) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        for (name, queue) in &cluster.queues {
            usage.topics.insert(name.clone(), queue.topics.iter().cloned().collect());
        }
        let mut groups = admin.list_groups().await?;
        groups.retain(|group| !matches!(group.state.as_str(), "Empty" | "Dead"));
        let calls = stream::iter(groups).map(|listed| async move {
            let topics = topics_of(admin, &listed.group).await;
            (listed.group, topics)
        });
        let mut calls = calls.buffered(REQUESTS_AT_ONCE);
        while let Some((group, topics)) = calls.next().await {
            let topics = match topics {
                Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => continue,
                Err(error) if error.is_access_denied() => BTreeSet::new(),
                topics => topics?,
            };
            usage.topics.insert(group, topics);
        }
        for group in usage.topics.keys() {
            if cluster.queues.get(group).is_some_and(|queue| queue.members == 0) {
                continue;
            }
            let rules = cluster.acls.iter().filter(|rule| lets_read(rule, ResourceType::Group, group));
            let admitted = rules.map(|rule| rule.principal.clone()).collect();
            usage.principals.insert(group.clone(), roles::with_related(roles, admitted));
        }
        Ok(usage)
    }

    /// Whether a group or a queue may be in use.
    pub fn is_in_use(&self, group: &str) -> bool {
        self.topics.contains_key(group)
    }

    /// Returns a group or a queue in use that reads the topic.
    pub fn reader_of(&self, topic: &str) -> Option<&String> {
        self.topics.iter().find(|(_, topics)| topics.contains(topic)).map(|(group, _)| group)
    }

    /// Returns a group whose members may have logged in as this principal.
    pub fn group_of(&self, principal: &str) -> Option<&String> {
        self.principals.iter().find(|(_, principals)| principals.contains(principal)).map(|(group, _)| group)
    }

    /// Returns a group whose members may depend on the rule: it lets them join, or read one of their topics.
    pub fn dependent_of(&self, rule: &AccessRule) -> Option<&String> {
        for (group, principals) in &self.principals {
            let topics = &self.topics[group];
            let is_for_members = rule.principal == EVERYBODY
                || principals.contains(&rule.principal)
                || principals.contains(EVERYBODY);
            let is_for_topic = topics.iter().any(|topic| lets_read(rule, ResourceType::Topic, topic));
            if is_for_members && (is_for_topic || lets_read(rule, ResourceType::Group, group)) {
                return Some(group);
            }
        }
        None
    }
}

/// Returns the topics of a consumer group. During a rebalance, only its offsets name them.
async fn topics_of(admin: &Admin, group: &str) -> Result<BTreeSet<String>, Error> {
    let members = admin.describe_group(group).await?.members;
    let offsets = admin.group_offsets(group).await?;
    let assigned = members.iter().flat_map(|member| &member.partitions);
    Ok(assigned.chain(offsets.keys()).map(|partition| partition.topic.to_string()).collect())
}

fn lets_read(rule: &AccessRule, resource: ResourceType, name: &str) -> bool {
    rule.allow
        && matches!(rule.operation, AclOperation::Read | AclOperation::All)
        && applies_to(rule, resource, name)
}
