//! The step before the appends of a transactional produce request: its partitions get into the transaction, and this
//! node's image shows it.
//!
//! The request's connection is not read meanwhile, which keeps its batches in order and bounds what waits.

use super::TransactionFlow;
use crate::context::Context;
use crate::error::ServeError;
use crate::partition::broker::Broker;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::transactions::{ProducerIdentity, TransactionRejection, check_transactional_id};
use strandline_metadata::version::TRANSACTIONS_SINCE;
use strandline_metadata::{Command, Rejection, Response};
use strandline_record::{BatchHeader, TopicPartition};

/// Longest time for which a request, and with it its connection, waits for Raft.
const DEADLINE: Duration = Duration::from_secs(3);

/// The transaction that a produce request names.
#[derive(Debug)]
pub struct Enlistment {
    pub(super) id: Arc<str>,
    pub(super) flow: TransactionFlow,
    /// The reason why the image may not show the request's partitions in the transaction.
    failure: Option<ServeError>,
    /// Partitions that were not asked about.
    skipped: Vec<TopicPartition>,
}

impl Enlistment {
    /// Waits until the image shows the partitions of these batches in their transaction, or will never do so.
    pub async fn new<'a>(
        broker: &Broker,
        flow: TransactionFlow,
        id: &str,
        batches: impl Iterator<Item = (TopicPartition, &'a Bytes)>,
    ) -> Self {
        let mut enlistment = Enlistment { id: id.into(), flow, failure: None, skipped: Vec::new() };
        if let Some((identity, partitions)) = enlistment.missing(broker, batches) {
            // Boxed, so that other requests do not carry this future.
            let agreeing = enlistment.agree(broker.context(), identity, partitions);
            let agreed = Box::pin(tokio::time::timeout(DEADLINE, agreeing)).await;
            let late = || {
                ServeError::TransactionUnverified("the metadata leader did not respond in time".to_owned())
            };
            enlistment.failure = agreed.unwrap_or_else(|_| Err(late())).err();
        }
        enlistment
    }

    /// Returns the producer, and its partitions that the image does not show in its transaction.
    fn missing<'a>(
        &mut self,
        broker: &Broker,
        batches: impl Iterator<Item = (TopicPartition, &'a Bytes)>,
    ) -> Option<(ProducerIdentity, Vec<TopicPartition>)> {
        let image = broker.context().image();
        let holder = image.transactions.get(&self.id);
        let mut missing: Option<(ProducerIdentity, Vec<TopicPartition>)> = None;
        for (tp, batch) in batches {
            let header = BatchHeader::parse(batch).ok().filter(BatchHeader::is_transactional);
            let Some(stamp) = header.and_then(|header| header.producer()) else { continue };
            let identity = ProducerIdentity { id: stamp.id, epoch: stamp.epoch };
            // Epochs only rise, so no newer image accepts an older one.
            let is_fenced =
                |present: ProducerIdentity| present.id == identity.id && present.epoch > identity.epoch;
            if holder
                .is_some_and(|holder| holder.open_in(identity, tp).is_some() || is_fenced(holder.identity))
            {
                continue;
            }
            let accepts = broker.partition(tp).is_some_and(|partition| partition.takes_transactions());
            let accepts = accepts && image.check_writable(tp.topic).is_ok();
            if accepts && missing.as_ref().is_none_or(|(first, _)| *first == identity) {
                missing.get_or_insert_with(|| (identity, Vec::new())).1.push(tp);
            } else {
                self.skipped.push(tp);
            }
        }
        self.skipped.sort_unstable();
        // A request may name a partition any number of times. This node's partitions bound the command.
        if let Some((_, partitions)) = &mut missing {
            partitions.sort_unstable();
            partitions.dedup();
        }
        missing
    }

    async fn agree(
        &self,
        context: &Context,
        identity: ProducerIdentity,
        partitions: Vec<TopicPartition>,
    ) -> Result<(), ServeError> {
        check_transactional_id(&self.id).map_err(ServeError::InvalidRequest)?;
        let unverified = |error: ServeError| ServeError::TransactionUnverified(error.to_string());
        let is_available = || context.image().metadata_version >= TRANSACTIONS_SINCE;
        // An older client has added the partitions at another node, whose image may be ahead of this one.
        if self.flow == TransactionFlow::Explicit || !is_available() {
            context.metadata.linearize().await.map_err(unverified)?;
        }
        if !is_available() {
            return Err(ServeError::TransactionsUnavailable);
        }
        if self.flow == TransactionFlow::Explicit {
            return Ok(());
        }
        let id = self.id.clone();
        let flow = self.flow;
        let wall_ms = context.clock.wall_ms();
        let command = Command::AddToTransaction { id, identity, flow, partitions, seen: 0, now_ms: wall_ms };
        match context.metadata.propose(command, DEADLINE).await {
            Ok(Response::Transaction(reply)) => {
                context.metadata.images().wait_applied(reply.index).await;
                Ok(())
            }
            Ok(other) => Err(ServeError::TransactionUnverified(format!("unexpected response {other:?}"))),
            Err(ServeError::Rejected(Rejection::Transaction(rejection))) => {
                Err(self.error(identity, rejection))
            }
            // A topic that was deleted must not fail the batches of the others for good.
            Err(error) => Err(unverified(error)),
        }
    }

    /// The error for a batch that the image refuses. The refusal is final only if the image has caught up.
    pub(super) fn refusal(
        &self,
        tp: TopicPartition,
        identity: ProducerIdentity,
        rejection: TransactionRejection,
    ) -> ServeError {
        match &self.failure {
            _ if self.skipped.binary_search(&tp).is_ok() => {
                ServeError::TransactionUnverified("the partition was not added to it".to_owned())
            }
            Some(failure) => failure.clone(),
            None => self.error(identity, rejection),
        }
    }

    fn error(&self, identity: ProducerIdentity, rejection: TransactionRejection) -> ServeError {
        use TransactionRejection::*;
        match rejection {
            UnknownProducer => {
                ServeError::WrongProducerId { id: self.id.clone(), producer: identity.id.get() }
            }
            Fenced | Aborted(_) => ServeError::ProducerFenced(rejection.to_string()),
            NotOpen | OtherOutcome(_) => ServeError::NotInTransaction(format!(
                "the partition is not in an open transaction of '{}'; abort the transaction and begin another one",
                self.id
            )),
            MarkersPending { .. } | LateRequest { .. } | Full => {
                ServeError::TransactionUnverified(rejection.to_string())
            }
        }
    }
}
