//! Tells the node in this process which limits hold callers back, so that the doctor can name them and their owners.

use crate::app::OwnNode;
use std::net::IpAddr;
use std::sync::Arc;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, ClientName, Limit, Owner};

/// Reports to the gateway's own node. A gateway without one reports nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reporter(Option<Arc<dyn OwnNode>>);

impl Reporter {
    pub(crate) fn new(node: Option<Arc<dyn OwnNode>>) -> Self {
        Reporter(node)
    }

    /// Records that a request or a connection was refused.
    pub(crate) fn refused(&self, describe: impl FnOnce() -> Bottleneck) {
        if let Some(bottlenecks) = self.bottlenecks() {
            bottlenecks.refused(describe());
        }
    }

    /// Records that a request has waited, unless the wait was brief.
    pub(crate) fn waited(&self, wait: std::time::Duration, describe: impl FnOnce() -> Bottleneck) {
        if let Some(bottlenecks) = self.bottlenecks() {
            bottlenecks.waited(wait, describe);
        }
    }

    fn bottlenecks(&self) -> Option<&Bottlenecks> {
        self.0.as_ref()?.bottlenecks()
    }
}

/// Describes a limit whose use is not counted by caller.
pub(crate) fn without_owner(limit: Limit) -> Bottleneck {
    Bottleneck { limit, owner: Owner::Unknown, affected: AffectedClients::Node }
}

/// Names a caller. `user` is empty where callers do not log in.
pub(crate) fn caller(user: &Arc<str>, address: Option<IpAddr>) -> Owner {
    if user.is_empty() && address.is_none() {
        return Owner::Unknown;
    }
    let address = address.map(|address| address.to_string()).unwrap_or_default();
    Owner::Client(ClientName { user: user.clone(), client_id: Arc::default(), address: address.into() })
}
