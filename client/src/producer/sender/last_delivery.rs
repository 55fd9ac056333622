//! The end of the producer's task. However it ends, each record's handle gets a result, and losses are
//! reported.
//!
//! A program that drops its producer at the end of `main` also ends the runtime, and with it this task, a
//! moment later. Records that are not acknowledged by then are delivered by a new runtime on its own
//! thread, and the end of the old runtime waits for that thread.
//!
//! Nothing can be awaited in `drop`, and blocking there would stop a current-thread runtime. The separate thread is not
//! used with an application's own connector, which may need its runtime, as the simulation's does.

use super::Sender;
use crate::error::Error;
use crate::producer::exchange::BatchResponse;
use crate::producer::window::Verdict;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Time for which the end of a program waits for the last records.
const LAST_DELIVERY: Duration = Duration::from_secs(5);

impl Drop for Sender {
    fn drop(&mut self) {
        self.shared.closing.store(true, Ordering::Release);
        self.shared.open_results.lock().log_at_once();
        if !self.shared.accumulator.lock().is_idle() {
            self.deliver_last();
        }
        for slot in 0..self.queues.len() {
            for (batch, verdict) in self.queues[slot].window.drain() {
                let error = match verdict {
                    Verdict::Indeterminate => {
                        Error::indeterminate("the producer ended before the broker responded")
                    }
                    _ => Error::closed("producer"),
                };
                self.ended.push((batch, Err(error)));
            }
        }
        let unsent = self.shared.accumulator.lock().drain();
        for pending in unsent {
            self.fail_pending(pending, Error::closed("producer"));
        }
        match self.options.transaction {
            Some(_) => self.discard_failed_transaction(),
            None => self.log_losses(),
        }
        self.report();
        self.shared.memory.close();
        self.shared.ended.store(true, Ordering::Release);
        self.shared.settled.notify_waiters();
    }
}

impl Sender {
    /// Continues in a new runtime. This is possible only with real TCP, because a custom connector may need
    /// the old runtime.
    fn deliver_last(&mut self) {
        let abandoned = self.shared.abandoned.load(Ordering::Acquire);
        // The records of a transaction are of no use without its commit.
        if self.is_last || abandoned || self.options.transaction.is_some() || std::thread::panicking() {
            return;
        }
        let Some(client) = self.client.for_new_runtime() else { return };
        let now = Instant::now();
        let error = Error::indeterminate("the runtime ended before the broker responded");
        for stream in std::mem::take(&mut self.streams).into_values() {
            for sent in stream.into_outstanding().iter().flatten() {
                self.settle(sent, BatchResponse::Lost(&error), now);
            }
        }
        let mut last = Sender::new(client, self.shared.clone(), self.options.clone());
        last.is_last = true;
        last.identity.adopt(self.identity.current());
        last.queues = std::mem::take(&mut self.queues);
        last.active = std::mem::take(&mut self.active);
        last.ended = std::mem::take(&mut self.ended);
        last.queues.iter_mut().for_each(|queue| queue.retry_at = None);
        // If `last` is dropped on the way, its own `Drop` settles the records.
        let deliver = move || {
            if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
                let _ = runtime.block_on(async { tokio::time::timeout(LAST_DELIVERY, last.run()).await });
            }
        };
        if let Ok(thread) = std::thread::Builder::new().name("strandline-producer".to_owned()).spawn(deliver)
        {
            let _ = thread.join();
        }
    }

    /// Reports unacknowledged records, because nobody may be left to look at their handles.
    fn log_losses(&self) {
        let lost: Vec<_> = self.ended.iter().filter(|(_, result)| result.is_err()).collect();
        if lost.is_empty() || self.shared.abandoned.load(Ordering::Acquire) {
            return;
        }
        let count = |batches: &mut dyn Iterator<Item = &super::Batch>| {
            batches.map(|batch| batch.records).sum::<u32>()
        };
        let records = count(&mut lost.iter().map(|(batch, _)| batch));
        let unknown = count(
            &mut lost.iter().filter(|(_, r)| r.as_ref().is_err_and(Error::may_have_happened)).map(|(b, _)| b),
        );
        let message = format!(
            "a producer ended before {records} of its records were acknowledged; {unknown} of them may be in the log. \
             Await Producer::close before the program ends"
        );
        tracing::error!("{message}");
        if self.is_last && !tracing::dispatcher::has_been_set() {
            // Without a subscriber, the log message is lost.
            eprintln!("strandline: {message}");
        }
    }
}
