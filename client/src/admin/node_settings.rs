//! Settings of nodes that change without a restart, and the suspension of automatic replacement and balancing.

use super::Admin;
use crate::call::Effect;
use crate::error::Result;
use strandline_wire::v1;

const SUSPENDED: &str = "replica.replace.suspended";
const BALANCE_PAUSED: &str = "auto.balance.paused";
/// Kafka's tools set these for the time of a move.
const THROTTLES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

/// A setting that overrides the configuration of nodes. Returned by [`Admin::node_settings`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeSetting {
    /// The node to which it applies; `None`: every node without its own value.
    pub node: Option<u64>,
    /// Name of the key.
    pub key: String,
    /// The value, as it was given. Sizes and times among the defaults of topics are plain numbers.
    pub value: String,
}

impl NodeSetting {
    /// Whether it is the work of [`Admin::suspend_replacement`].
    pub fn suspends_replacement(&self) -> bool {
        self.key == SUSPENDED
    }

    /// Whether it is the work of [`Admin::pause_balancing`].
    pub fn pauses_balancing(&self) -> bool {
        self.key == BALANCE_PAUSED
    }

    /// Whether it is meant to end with some work: a suspended replacement, paused balancing, or the limit of a Kafka tool
    /// for its moves.
    pub fn is_temporary(&self) -> bool {
        self.suspends_replacement() || self.pauses_balancing() || THROTTLES.contains(&self.key.as_str())
    }
}

impl Admin {
    /// Returns the settings that were changed while the nodes run: those for all nodes first, then by node and key.
    ///
    /// # Errors
    /// `REJECTED` if all nodes run a release without this call.
    pub async fn node_settings(&self) -> Result<Vec<NodeSetting>> {
        let response = self
            .operate("list settings".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_settings(v1::ListSettingsRequest {})
            })
            .await?;
        let setting =
            |wire: v1::NodeSetting| NodeSetting { node: wire.node_id, key: wire.key, value: wire.value };
        Ok(response.settings.into_iter().map(setting).collect())
    }

    /// Changes settings of one node, or of all nodes (`None`), without a restart: `replica.copy.bytes.per.second`,
    /// `replica.replace.after.ms` and `log.level`. Either all changes are made or none.
    ///
    /// `auto.balance.enable` can be changed for all nodes.
    ///
    /// The defaults of topics, such as `log.retention.ms`, `message.max.bytes`, `min.insync.replicas` and
    /// `num.partitions`, can be changed for all nodes. Existing topics without their own value follow at once, so a
    /// shorter retention deletes their older records.
    ///
    /// A value for one node counts first, then one for all nodes, then the node's own configuration. It lasts over
    /// restarts, until its key is in `unset` for the same `node`. Keys in `unset` that were not set are ignored.
    ///
    /// # Errors
    /// `INVALID_CONFIG` for another key or an invalid value; `NODE_NOT_FOUND`; `INVALID_REQUEST` before the cluster
    /// uses metadata version 4, or 9 for the defaults of topics ([`Admin::upgrade`]).
    pub async fn alter_node_settings(
        &self,
        node: Option<u64>,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<()> {
        let request = v1::AlterSettingsRequest {
            node_id: node,
            set: set.into_iter().collect(),
            unset: unset.into_iter().collect(),
        };
        let whose = node.map_or_else(|| "all nodes".to_owned(), |node| format!("node {node}"));
        self.operate(format!("change settings of {whose}"), Effect::Idempotent, |mut wire| {
            wire.alter_settings(request.clone())
        })
        .await
        .map(drop)
    }

    /// Pauses [automatic balancing](Self::balancing), and cancels its unfinished copies. Lost replicas are still restored,
    /// and everything that a person orders continues.
    ///
    /// # Errors
    /// Those of [`alter_node_settings`](Self::alter_node_settings).
    pub async fn pause_balancing(&self) -> Result<()> {
        self.alter_node_settings(None, [(BALANCE_PAUSED.to_owned(), "true".to_owned())], []).await
    }

    /// Ends [`pause_balancing`](Self::pause_balancing). Balancing that is off stays off.
    ///
    /// # Errors
    /// Those of [`alter_node_settings`](Self::alter_node_settings).
    pub async fn resume_balancing(&self) -> Result<()> {
        self.alter_node_settings(None, [], [BALANCE_PAUSED.to_owned()]).await
    }

    /// Lets a node, or every node (`None`), keep its replicas however long it is down. Copies in progress continue,
    /// and so does everything that a person orders.
    ///
    /// # Errors
    /// Those of [`alter_node_settings`](Self::alter_node_settings).
    pub async fn suspend_replacement(&self, node: Option<u64>) -> Result<()> {
        self.alter_node_settings(node, [(SUSPENDED.to_owned(), "true".to_owned())], []).await
    }

    /// Ends the suspension for one node, or every suspension (`None`). One for all nodes does not end for a single
    /// node. The replicas of a node that has been down for long enough are replaced at once.
    pub async fn resume_replacement(&self, node: Option<u64>) -> Result<()> {
        for setting in self.node_settings().await? {
            if setting.suspends_replacement() && (node.is_none() || setting.node == node) {
                self.alter_node_settings(setting.node, [], [setting.key]).await?;
            }
        }
        Ok(())
    }
}
