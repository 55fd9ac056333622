//! Shares a partition's table of producers among its clients. The log counts the producers of each owner. This module
//! names the owners, and reports refusals.

use super::Partition;
use crate::access;
use crate::error::ServeError;
use strandline_limits::{AffectedClients, Bottleneck, ClientName, Limit, Owner};
use strandline_storage::{AppendError, ProducerOwner};

/// Returns the owner of a client's producers.
pub(super) fn owner_of(client: &ClientName) -> ProducerOwner {
    let ClientName { user, client_id, address } = access::owner_of(client);
    ProducerOwner { user, client_id, address }
}

impl Partition {
    /// Reports that a new producer was refused, with the owner that has filled the table. Returns the error for the
    /// client, which does not name that owner.
    pub(super) fn refuse_producer(&self, error: &AppendError) -> ServeError {
        let owner = match self.log.largest_producer_owner() {
            Some(ProducerOwner { user, client_id, address }) => {
                Owner::Client(ClientName { user, client_id, address })
            }
            None => Owner::Unknown,
        };
        let affected = AffectedClients::Partition(self.topic.clone(), self.tp.partition.0);
        self.context.bottlenecks.refused(Bottleneck { limit: Limit::Producers, owner, affected });
        self.context.meters.refused_producers.inc();
        ServeError::TooManyProducers(error.to_string())
    }
}
