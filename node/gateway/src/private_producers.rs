//! Producers that serve one request at a time.
//!
//! A node refuses a batch as a whole. The shared producer gathers the records of all callers into batches, so one
//! caller's wrong schema id would fail the records of others.

use crate::http::problem::Problem;
use axum::http::StatusCode;
use parking_lot::Mutex;
use std::time::Duration;
use strandline_client::{Producer, ProducerBuilder, TopicDescription};
use tokio::sync::Semaphore;

/// Most requests that have their own producer at one time.
const PRODUCERS_MAX: usize = 32;

/// Whether a topic refuses records whose schema id is wrong.
pub(crate) fn checks_schema_ids(topic: &TopicDescription) -> bool {
    let is_set = |key: &str| topic.configs.get(key).is_some_and(|value| value == "true");
    is_set("confluent.value.schema.validation") || is_set("confluent.key.schema.validation")
}

#[derive(Debug)]
pub(crate) struct PrivateProducers {
    builder: ProducerBuilder,
    /// Longest wait for a producer.
    patience: Duration,
    free: Semaphore,
    idle: Mutex<Vec<Producer>>,
}

impl PrivateProducers {
    /// Producers are built when they are first needed.
    pub(crate) fn new(builder: ProducerBuilder, patience: Duration) -> Self {
        PrivateProducers { builder, patience, free: Semaphore::new(PRODUCERS_MAX), idle: Mutex::default() }
    }

    /// Lends a producer to `write`, which must wait for the results of all its records.
    ///
    /// # Errors
    /// 503 if no producer becomes free in time. `write` has not run then.
    pub(crate) async fn lend<F: Future>(
        &self,
        write: impl FnOnce(Producer) -> F,
    ) -> Result<F::Output, Problem> {
        let Ok(Ok(_permit)) = tokio::time::timeout(self.patience, self.free.acquire()).await else {
            let detail = "too many writes to topics that check schema ids wait for the cluster";
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "cluster-not-ready", detail)
                .hint("nothing was written; try again in a moment")
                .may_have_happened(false));
        };
        let idle = self.idle.lock().pop();
        let producer = idle.map_or_else(|| self.builder.clone().build(), Ok)?;
        // If the request is cancelled here, the producer may still hold records. It delivers them and ends.
        let written = write(producer.clone()).await;
        self.idle.lock().push(producer);
        Ok(written)
    }
}
