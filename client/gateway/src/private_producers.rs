//! Producers that serve one request at a time.
//!
//! A request needs one if its records cannot share batches with those of others ([`crate::writing`]), or if it is
//! atomic: a producer has one transaction at a time.
//!
//! The transactional ids of these producers are random, because gateways may share a name and would then fence each
//! other. So a restarted gateway cannot abort the transactions of its last run, and their timeout is that of a request.

use crate::http::problem::Problem;
use crate::producer_slots::{ProducerSlots, Topics};
use crate::reporter::Reporter;
use axum::http::StatusCode;
use parking_lot::Mutex;
use std::time::Duration;
use strandline_client::{Client, ErrorKind, Producer, ProducerBuilder, Transaction};
use strandline_operations::RecordDraft;

/// Longest time for which the transaction of a gateway that has died holds up consumers.
const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) fn topics_of(records: &[RecordDraft]) -> Topics {
    records.chunk_by(|one, next| one.topic == next.topic).map(|run| run[0].topic.clone()).collect()
}

#[derive(Debug)]
pub(crate) struct PrivateProducers {
    builder: ProducerBuilder,
    /// Longest wait for a producer.
    max_wait: Duration,
    slots: ProducerSlots,
    idle: Mutex<Vec<Producer>>,
}

impl PrivateProducers {
    /// Producers are built when they are first needed.
    pub(crate) fn new(builder: ProducerBuilder, max_wait: Duration, reporter: Reporter) -> Self {
        PrivateProducers { builder, max_wait, slots: ProducerSlots::new(reporter), idle: Mutex::default() }
    }

    /// Lends a producer to `write`, which must wait for the results of all its records.
    ///
    /// # Errors
    /// 503 if no producer becomes free in time. `write` has not run then.
    pub(crate) async fn lend<F: Future>(
        &self,
        topics: Topics,
        write: impl FnOnce(Producer) -> F,
    ) -> Result<F::Output, Problem> {
        let lent = self.slots.run(topics, self.max_wait, Box::pin(self.lend_now(write))).await;
        lent.ok_or_else(|| {
            not_ready("too many large or refused writes to these topics wait for the cluster")
        })?
    }

    async fn lend_now<F: Future>(&self, write: impl FnOnce(Producer) -> F) -> Result<F::Output, Problem> {
        let idle = self.idle.lock().pop();
        let producer = idle.map_or_else(|| self.builder.clone().build(), Ok)?;
        let written = write(producer.clone()).await;
        self.idle.lock().push(producer);
        Ok(written)
    }

    /// Begins a transaction for `write`. A pool that is used for this lends no plain producers.
    ///
    /// # Errors
    /// 503 if no transaction begins in time, or the refusal of the cluster. `write` has not run then.
    pub(crate) async fn transact<F: Future>(
        &self,
        client: &Client,
        topics: Topics,
        write: impl FnOnce(Transaction) -> F,
    ) -> Result<F::Output, Problem> {
        let ended = self.slots.run(topics, self.max_wait, Box::pin(self.transact_now(client, write))).await;
        ended.ok_or_else(|| not_ready("too many atomic writes to these topics wait for the cluster"))?
    }

    async fn transact_now<F: Future>(
        &self,
        client: &Client,
        write: impl FnOnce(Transaction) -> F,
    ) -> Result<F::Output, Problem> {
        // Random, because gateways that share a name would fence each other.
        let build = || {
            let id = format!("strandline-gateway-{:016x}", client.fork_seed());
            let timeout = self.max_wait.min(TRANSACTION_TIMEOUT_MAX);
            self.builder.clone().transactional_id(id).transaction_timeout(timeout).build()
        };
        let idle = self.idle.lock().pop();
        let mut borrowed = BorrowedProducer { pool: self, producer: idle.map_or_else(build, Ok)? };
        let begin = async {
            match borrowed.producer.begin().await {
                Err(error) if *error.kind() == ErrorKind::Fenced => {
                    borrowed.producer = build()?;
                    borrowed.producer.begin().await
                }
                begun => begun,
            }
        };
        let transaction = match tokio::time::timeout(self.max_wait, begin).await {
            Ok(Ok(transaction)) => transaction,
            Ok(Err(error)) if !error.may_have_happened() => return Err(error.into()),
            // The doubt is about the transaction of an earlier request.
            Ok(Err(_)) | Err(_) => return Err(not_ready("the cluster did not begin a transaction in time")),
        };
        Ok(write(transaction).await)
    }
}

/// Returns a transactional producer to its pool, also if the request is cancelled: the cluster remembers each id for
/// days.
struct BorrowedProducer<'a> {
    pool: &'a PrivateProducers,
    producer: Producer,
}

impl Drop for BorrowedProducer<'_> {
    fn drop(&mut self) {
        self.pool.idle.lock().push(self.producer.clone());
    }
}

fn not_ready(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-not-ready", detail)
        .hint("nothing was written; try again in a moment")
        .may_have_happened(false)
}
