//! The operations of clients, the same for both protocols. A front decodes a request, calls a method of
//! [`Caller`] and encodes the result; rights, checks, quotas and the choice of error are here.
//!
//! ```text
//! front/kafka ─┐                                             ┌─▶ partition (Broker)
//!              ├─▶ Caller: records, topics, groups, cluster ─┼─▶ group
//! front/grpc  ─┘           transactions                      └─▶ controller, metadata
//! ```
//!
//! Invariants
//! - A right on a topic is checked on the topic that is then served. An id that the image does not have is an
//!   error, because a newer image may have it.
//! - A client without the right gets the same error whether or not a topic of that name exists.
//!
//! `ops/docs/internals/design/clients.md` lists where the protocols differ on purpose.

mod caller;
pub mod cluster;
mod groups;
mod links;
mod records;
mod topics;
pub mod transactions;

pub use caller::{Caller, TopicRef};
pub use groups::{OffsetChange, OffsetToCommit};
pub use records::{Appends, FetchWait, Replicas};

use crate::context::Context;
use crate::controller::Controller;
use crate::error::ServeError;
use crate::group::Groups;
use crate::link::Links;
use crate::partition::broker::Broker;
use std::sync::Arc;
use strandline_metadata::Image;

/// The parts of a node that serve clients.
pub struct Service {
    pub broker: Arc<Broker>,
    pub groups: Arc<Groups>,
    pub controller: Arc<Controller>,
    pub links: Arc<Links>,
}

impl Service {
    pub fn context(&self) -> &Arc<Context> {
        self.broker.context()
    }

    /// Whether everybody may do everything, so that clients need no identity.
    pub fn is_open(&self) -> bool {
        let access = &self.context().access;
        !access.login_required() && !access.rules_apply()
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
