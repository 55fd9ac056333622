//! The operations of clients, the same for both protocols. A front decodes a request, calls a method of
//! [`Caller`] and encodes the result; permissions, checks, quotas and the choice of error are here.
//!
//! ```text
//! front/kafka ─┐                                             ┌─▶ partition (Broker)
//!              ├─▶ Caller: records, topics, groups, cluster ─┼─▶ group, share
//! front/grpc  ─┘           transactions, shares              └─▶ controller, metadata
//! ```
//!
//! Invariants
//! - A permission on a topic is checked on the topic that is then served. An id that the image does not have is an
//!   error, because a newer image may have it.
//! - A client without the permission gets the same error whether or not a topic of that name exists.
//!
//! Two checks start in the fronts. A permission on the cluster is checked once for a request. Produce and fetch
//! remember their decisions for each connection or stream until the ACLs change.
//!
//! The protocols differ on purpose in these points, which stay in the fronts:
//!
//! | Operation | Kafka | gRPC |
//! |---|---|---|
//! | Quotas | throttles after the response; refuses at a debt of 30 s | waits before the request; refuses at a debt of 8 s; a fetch returns at most one second's bytes |
//! | Fetch | checks permissions before each read, and for a whole session when the rules change | checks permissions when the request arrives |
//! | List offsets | reports the leader epoch of the record | reports the current leader epoch |
//! | Delete records | refused for topics that are only compacted | allowed, because restoring a backup needs it |
//! | Commit a negative offset | stored and returned | refused; a stored one counts as none |
//! | Delete offsets | reports an error for each partition | fails as a whole |
//! | List groups | only those that this node coordinates | all groups |
//! | List users, ACLs, quotas | from the node's own metadata | from the newest metadata |
//! | User names with a colon, rules that deny a super user something | accepted | refused |
//! | Rules without `authorizer.enable` | `SECURITY_DISABLED` | can be changed |

mod appends;
mod bottlenecks;
mod caller;
pub mod cluster;
mod groups;
mod links;
mod overdraft;
mod own_permissions;
mod preview;
mod records;
pub mod roles;
pub mod share_admin;
mod shares;
mod topics;
pub mod transactions;

pub use appends::Appends;
pub use caller::{Caller, TopicRef};
pub use groups::{OffsetChange, OffsetToCommit};
pub use overdraft::Overdraft;
pub use records::{FetchWait, Replicas};

use crate::config::{Listener, ListenerProtocol};
use crate::context::Context;
use crate::controller::Controller;
use crate::error::ServeError;
use crate::group::Groups;
use crate::link::Links;
use crate::net::addresses::Addresses;
use crate::net::introduction::Introducer;
use crate::net::{Acceptor, Limits};
use crate::partition::broker::Broker;
use crate::share::Shares;
use std::sync::Arc;
use strandline_metadata::Image;

/// The parts of a node that serve the clients of one listener.
#[derive(Clone)]
pub struct Service {
    pub broker: Arc<Broker>,
    pub groups: Arc<Groups>,
    pub shares: Arc<Shares>,
    pub controller: Arc<Controller>,
    pub links: Arc<Links>,
    pub addresses: Arc<Addresses>,
    pub listener: Listener,
}

impl Service {
    pub fn context(&self) -> &Arc<Context> {
        self.broker.context()
    }

    /// Returns the same parts for the clients of another listener.
    pub fn for_listener(&self, listener: Listener) -> Arc<Self> {
        Arc::new(Service { listener, ..self.clone() })
    }

    /// Returns an acceptor with the listener's TLS and limits, and adds it to the metrics.
    pub fn acceptor(&self, socket: Box<dyn crate::env::Listener>) -> Acceptor {
        let context = self.context();
        let listener = &self.listener;
        let metadata = context.metadata.clone();
        let cluster = Arc::new(move || metadata.image().cluster_id);
        let acceptor = Acceptor::new(listener.label(), socket, Limits::new(listener.max_connections))
            .with_fair_slots(context.bottlenecks.clone())
            .with_protocol(listener.protocol.into())
            .with_tls(context.tls.listener(&listener.name))
            .with_introducer(Introducer { node: context.id, listener: listener.name.clone(), cluster });
        context.meters.add_listener(acceptor.connections());
        acceptor
    }

    /// Returns the address at which the clients of this listener reach a broker; `None` if they cannot.
    pub fn address_of(&self, image: &Image, broker: &strandline_metadata::Broker) -> Option<Arc<str>> {
        self.addresses.of(&self.listener, image, broker)
    }

    /// Whether the caller of a gateway must log in. `is_demanded` is what the gateway says. Only a gateway inside a node
    /// may waive the login, and only if this node has an HTTP listener without logins too.
    pub fn caller_must_log_in(&self, is_demanded: bool) -> bool {
        let is_open =
            |listener: &Listener| listener.protocol == ListenerProtocol::Http && !listener.login_required;
        let may_waive = self.listener.is_internal() && self.addresses.listeners().iter().any(is_open);
        is_demanded || (self.listener.login_required && !may_waive)
    }

    /// Whether everybody may do everything, so that clients need no identity.
    pub fn is_open(&self) -> bool {
        !self.listener.login_required && !self.context().access.rules_apply()
    }

    /// Returns an error until this process is registered, because its image may date from before the restart.
    pub fn ready(&self) -> Result<(), ServeError> {
        match self.context().broker_epoch() {
            Some(_) => Ok(()),
            None => Err(ServeError::ClusterNotReady("this node is still starting".to_owned())),
        }
    }

    /// Returns an image with every change that any node has acknowledged before this call.
    pub async fn newest_image(&self) -> Result<Arc<Image>, ServeError> {
        self.context().metadata.linearize().await?;
        Ok(self.context().image())
    }
}
