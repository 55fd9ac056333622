//! Invariants of transactions, which a snapshot and the state store must satisfy. `apply` does not run these checks,
//! because they walk all ids.

use super::{
    ClosingTransaction, EndReason, MAX_PRODUCER_EPOCH, TransactionalProducer, check_transactional_id,
};
use crate::image::Image;
use std::sync::Arc;
use strandline_record::{TopicPartition, TransactionOutcome};

impl Image {
    pub(crate) fn check_transactions(&self) -> Result<(), String> {
        for (id, producer) in self.transactions.iter() {
            self.check_producer(id, producer).map_err(|broken| format!("transactional id {id}: {broken}"))?;
        }
        for (tp, closing) in self.transactions.all_closing() {
            self.check_closing(tp, closing)
                .map_err(|broken| format!("a marker of {} in {tp}: {broken}", closing.transactional_id))?;
        }
        Ok(())
    }

    fn check_producer(&self, id: &Arc<str>, producer: &TransactionalProducer) -> Result<(), String> {
        check_transactional_id(id)?;
        let identity = producer.identity;
        require(
            (0..self.next_producer_id).contains(&identity.id.0)
                && (0..=MAX_PRODUCER_EPOCH.0).contains(&identity.epoch.0),
            "its identity was never allotted",
        )?;
        require(
            self.transactions.by_producer(identity.id).is_some_and(|(holder, _)| holder == id),
            "another id has its producer id",
        )?;
        require(producer.previous != Some(identity), "its previous identity is the present one")?;
        require(producer.used().max(producer.begun) <= self.index, "it changed after the image's index")?;
        require(
            producer.last.is_none_or(|last| {
                last.reason == EndReason::Client || last.outcome == TransactionOutcome::Aborted
            }),
            "somebody other than its producer committed",
        )?;
        let Some(open) = &producer.open else { return Ok(()) };
        require(open.number == producer.next_number(), "the open transaction does not follow the last one")?;
        require(
            open.partitions.iter().all(|tp| !self.transactions.awaits_marker(*tp, identity)),
            "a partition is open and closing with one identity",
        )?;
        let mut partitions = open.partitions.iter().chain(open.offsets.keys().map(|(_, tp)| tp));
        require(partitions.all(|tp| self.partitions.contains_key(tp)), "a partition does not exist")
    }

    fn check_closing(&self, tp: TopicPartition, closing: &ClosingTransaction) -> Result<(), String> {
        require(self.partitions.contains_key(&tp), "the partition does not exist")?;
        let producer = self.transactions.get(&closing.transactional_id);
        require(producer.is_some_and(|producer| producer.last.is_some()), "the id has ended nothing")?;
        let raised = i32::from(closing.marker_epoch.0) - i32::from(closing.identity.epoch.0);
        require((0..=1).contains(&raised), "its epoch is neither that of the batches nor the next one")
    }
}

fn require(holds: bool, broken: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(broken.to_owned()) }
}
