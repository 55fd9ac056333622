//! Limits that hold clients back, and the clients or nodes that have used them up.

use super::Admin;
use super::groups::GroupDescription;
use crate::call::Effect;
use crate::doctor::count;
use crate::error::{ErrorCode, Result};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;
use strandline_wire::{shell, v1};

/// A limit that has delayed or refused requests on one node within the last minute. Brief waits are not counted.
///
/// It is displayed as one sentence with the affected clients, the limit and its owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Bottleneck {
    /// Id of the node on which the requests were held back.
    pub node: u64,
    /// Stable name of the limit, such as `request-memory`. Later releases may add names.
    pub limit: String,
    /// The limit in words, with its configuration key.
    pub description: String,
    /// The party that has used the limit up, or for which the requests wait.
    pub owner: BottleneckOwner,
    /// The affected topic. Without a topic and a group, any client of the node may be affected.
    pub topic: Option<String>,
    /// The affected partition of the topic, if the limit is that of one partition.
    pub partition: Option<i32>,
    /// The affected group.
    pub group: Option<String>,
    /// Number of requests that have waited. It is 0 for an open transaction, whose readers are not counted.
    pub delayed: u64,
    /// Number of requests or connections that were refused.
    pub refused: u64,
    /// The longest wait of one request, or the age of an open transaction.
    pub longest_wait: Duration,
    /// Time since a request was last held back.
    pub quiet_for: Duration,
}

/// The party that causes a [`Bottleneck`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum BottleneckOwner {
    /// The client that uses most of the limit. A part that the node does not know is `None`.
    #[non_exhaustive]
    Client {
        /// Its principal, such as `User:alice`. That of the gateway in a node is `Node:ID`.
        principal: Option<String>,
        /// The id that it gives itself.
        client_id: Option<String>,
        /// Its IP address.
        address: Option<String>,
    },
    /// The node with this id, such as a follower that does not fetch.
    Node(u64),
    /// The open transaction of this transactional id.
    Transaction(String),
    /// Another client. Its names need the permission Describe on the cluster, or on its transactional id.
    Hidden,
    /// No party can be named.
    Unknown,
}

/// The bottlenecks of a cluster, a topic or a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BottleneckReport {
    /// At most 1000 bottlenecks, the worst first.
    pub bottlenecks: Vec<Bottleneck>,
    /// Ids of the nodes that are in service but have not responded, so that their bottlenecks are missing.
    pub silent_nodes: Vec<u64>,
}

impl Admin {
    /// Returns the bottlenecks of all nodes, as far as the user may describe their topics and groups. Nodes of an older
    /// release have none. A node that does not respond delays the call by 1.5 s.
    ///
    /// # Errors
    /// The last error if no node responds.
    pub async fn bottlenecks(&self) -> Result<BottleneckReport> {
        self.ask_bottlenecks(v1::DescribeBottlenecksRequest::default()).await
    }

    /// Like [`bottlenecks`](Self::bottlenecks), for the clients of one topic. It includes the bottlenecks that affect all
    /// clients of a node that leads one of its partitions.
    ///
    /// # Errors
    /// The last error if no node responds.
    pub async fn topic_bottlenecks(&self, topic: &str) -> Result<BottleneckReport> {
        self.ask_bottlenecks(v1::DescribeBottlenecksRequest { topics: vec![topic.to_owned()], group: None })
            .await
    }

    /// Like [`bottlenecks`](Self::bottlenecks), for the members of one group. It includes the bottlenecks that affect the
    /// readers of their topics.
    ///
    /// # Errors
    /// The last error if no node responds.
    pub async fn group_bottlenecks(&self, group: &GroupDescription) -> Result<BottleneckReport> {
        let assigned = group.members.iter().flat_map(|member| &member.partitions);
        let topics: BTreeSet<String> = assigned.map(|tp| tp.topic.to_string()).collect();
        let request = v1::DescribeBottlenecksRequest {
            topics: topics.into_iter().collect(),
            group: Some(group.group.clone()),
        };
        let mut report = self.ask_bottlenecks(request).await?;
        report.bottlenecks.retain(|it| !it.is_own_limit() || is_member(&it.owner, group));
        Ok(report)
    }

    async fn ask_bottlenecks(&self, request: v1::DescribeBottlenecksRequest) -> Result<BottleneckReport> {
        let what = "describe bottlenecks".to_owned();
        let response =
            self.operate(what, Effect::ReadOnly, |mut wire| wire.describe_bottlenecks(request.clone()));
        match response.await {
            Ok(response) => Ok(BottleneckReport {
                bottlenecks: response.bottlenecks.into_iter().map(Bottleneck::parse).collect(),
                silent_nodes: response.silent_nodes,
            }),
            Err(error) if error.code() == Some(ErrorCode::Rejected) => Ok(BottleneckReport::default()),
            Err(error) => Err(error),
        }
    }
}

/// Whether a client has the id of one of the group's members. A fetch does not name its group.
fn is_member(owner: &BottleneckOwner, group: &GroupDescription) -> bool {
    let BottleneckOwner::Client { client_id, .. } = owner else { return false };
    let client_id = client_id.as_deref().unwrap_or_default();
    group.members.iter().any(|member| member.client_id == client_id)
}

impl Bottleneck {
    pub(crate) fn parse(report: v1::Bottleneck) -> Bottleneck {
        Bottleneck {
            node: report.node_id,
            limit: report.limit,
            description: report.description,
            owner: report.owner.map_or(BottleneckOwner::Unknown, BottleneckOwner::parse),
            topic: report.topic,
            partition: report.partition,
            group: report.group,
            delayed: report.delayed,
            refused: report.refused,
            longest_wait: Duration::from_millis(report.longest_wait_ms),
            quiet_for: Duration::from_millis(report.quiet_ms),
        }
    }

    /// Whether the limit applies to its owner alone, as a quota does.
    pub(crate) fn is_own_limit(&self) -> bool {
        matches!(self.limit.as_str(), "produce-quota" | "consume-quota" | "address-connections" | "http-rate")
    }

    /// Names the topic, partition or group. Returns `None` if any client of the node may be affected.
    pub(crate) fn subject(&self) -> Option<String> {
        match (&self.group, &self.topic, self.partition) {
            (Some(group), ..) => Some(format!("group {}", shell::word(group))),
            (None, Some(topic), Some(partition)) => {
                Some(format!("partition {}-{partition}", shell::word(topic)))
            }
            (None, Some(topic), None) => Some(format!("topic {}", shell::word(topic))),
            (None, None, _) => None,
        }
    }

    /// Says in words who is held back `at` which topics and nodes, by which limit, and who causes that.
    pub(crate) fn sentence(&self, at: &str) -> String {
        let seconds = self.longest_wait.as_secs_f64();
        let mut effects = Vec::new();
        if self.delayed > 0 {
            effects.push(format!(
                "{} delayed for up to {seconds:.1} s",
                count(self.delayed as usize, "request")
            ));
        }
        if self.refused > 0 {
            effects.push(format!("{} refused", count(self.refused as usize, "request")));
        }
        let held_back = if effects.is_empty() {
            format!("committed readers{at} have been held back by {} for {seconds:.0} s", self.description)
        } else {
            format!("clients{at} were held back by {}: {}", self.description, effects.join(", and "))
        };
        match &self.owner {
            BottleneckOwner::Unknown => held_back,
            BottleneckOwner::Node(leader) if self.limit == "journal" && *leader != self.node => {
                format!("{held_back}; most of it is used by replication from node {leader}")
            }
            owner => format!("{held_back}; the cause is {owner}"),
        }
    }
}

impl fmt::Display for Bottleneck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = self.subject().map(|subject| format!(" of {subject}")).unwrap_or_default();
        f.write_str(&self.sentence(&format!("{subject} on node {}", self.node)))
    }
}

impl BottleneckOwner {
    fn parse(owner: v1::BottleneckOwner) -> BottleneckOwner {
        if owner.hidden {
            return BottleneckOwner::Hidden;
        }
        if let Some(node) = owner.node_id {
            return BottleneckOwner::Node(node);
        }
        if !owner.transactional_id.is_empty() {
            return BottleneckOwner::Transaction(owner.transactional_id);
        }
        let [principal, client_id, address] = [owner.principal, owner.client_id, owner.address]
            .map(|text| Some(text).filter(|text| !text.is_empty()));
        if principal.is_none() && client_id.is_none() && address.is_none() {
            return BottleneckOwner::Unknown;
        }
        BottleneckOwner::Client { principal, client_id, address }
    }

    /// Returns the stable name of the variant for scripts: `client`, `node`, `transaction`, `hidden` or `unknown`.
    pub fn kind(&self) -> &'static str {
        match self {
            BottleneckOwner::Client { .. } => "client",
            BottleneckOwner::Node(_) => "node",
            BottleneckOwner::Transaction(_) => "transaction",
            BottleneckOwner::Hidden => "hidden",
            BottleneckOwner::Unknown => "unknown",
        }
    }
}

/// Formats words such as `client backfill of user alice at 10.0.0.7`. Names are quoted, because clients choose them.
impl fmt::Display for BottleneckOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            BottleneckOwner::Client { principal, client_id, address } => {
                match client_id {
                    Some(client_id) => write!(f, "client {}", shell::word(client_id))?,
                    None => f.write_str("a client")?,
                }
                if let Some(principal) = principal {
                    match principal.strip_prefix("Node:") {
                        Some(node) => write!(f, " of node {}", shell::word(node))?,
                        None => write!(f, " of user {}", shell::word(user_name(principal)))?,
                    }
                }
                match address {
                    Some(address) => write!(f, " at {}", shell::word(address)),
                    None => Ok(()),
                }
            }
            BottleneckOwner::Node(node) => write!(f, "node {node}"),
            BottleneckOwner::Transaction(id) => write!(f, "the transaction of {}", shell::word(id)),
            BottleneckOwner::Hidden => f.write_str("another client, which this user may not describe"),
            BottleneckOwner::Unknown => f.write_str("not known"),
        }
    }
}

/// Returns the name of a user without `User:`.
pub(crate) fn user_name(principal: &str) -> &str {
    principal.strip_prefix("User:").unwrap_or(principal)
}
