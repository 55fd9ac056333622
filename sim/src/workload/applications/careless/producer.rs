//! A producer that sends valid records and records that are refused. It reads a few results, and drops or keeps the
//! other handles and its sinks (I64, I66).

use super::cancellation::maybe_cancel;
use super::{NOTES, Round, STOCK};
use crate::history::Attempt;
use crate::invariants::i64_reported_losses::Refusals;
use crate::invariants::i66_dropped_calls::Expected;
use crate::workload::applications::DELIVERY_TIMEOUT;
use futures::SinkExt;
use rand::RngExt;
use std::time::Duration;
use strandline_client::{DeliveryHandle, Producer, ProducerSink, Result};

/// Each producer does little, so that the report of one record rarely covers another.
const PRODUCERS_PER_ROUND: usize = 4;
const ACTIONS_MAX: usize = 6;

pub async fn run(round: &mut Round<'_>) -> Result<()> {
    for _ in 0..PRODUCERS_PER_ROUND {
        let linger = Duration::from_millis(round.process.rng.random_range(0..50));
        let builder = round.process.client.producer().linger(linger).delivery_timeout(DELIVERY_TIMEOUT);
        let mut sender = Sender {
            producer: builder.build()?,
            holders: Vec::new(),
            refusals: Refusals::default(),
            unread: Vec::new(),
        };
        for _ in 0..round.process.rng.random_range(1..=ACTIONS_MAX) {
            sender.act(round).await;
        }
        sender.close(round).await;
    }
    Ok(())
}

struct Sender {
    producer: Producer,
    holders: Vec<ResultHolder>,
    refusals: Refusals,
    /// Valid records whose handles were dropped, and that no error may have covered.
    unread: Vec<Attempt>,
}

/// A value from which the program could learn results.
enum ResultHolder {
    Valid(Attempt, DeliveryHandle),
    Refused(Attempt, DeliveryHandle),
    /// All records of a sink are refused.
    Sink(Vec<Attempt>, ProducerSink),
}

impl Sender {
    async fn act(&mut self, round: &mut Round<'_>) {
        match round.process.rng.random_range(0..10) {
            0..4 => self.send(round).await,
            4 => self.feed(round).await,
            5 => {
                if let Some(holder) = self.holders.pop() {
                    self.read(round, holder).await;
                }
            }
            6 => {
                if let Some(holder) = self.holders.pop() {
                    self.discard(round, holder);
                }
            }
            7 => round.process.pause(0..200).await,
            _ => self.flush_checked(round).await,
        }
    }

    async fn send(&mut self, round: &mut Round<'_>) {
        let is_refused = round.process.rng.random_bool(0.5);
        let topic = if is_refused { STOCK } else { NOTES };
        let (attempt, record) = round.record(topic, 40);
        let sent = maybe_cancel(&mut round.process.rng, self.producer.send(record)).await;
        round.process.note(format_args!("sends {attempt:?} to {topic}: {sent:?}"));
        match sent {
            Some(Ok(handle)) if is_refused => {
                self.refusals.send(attempt);
                self.holders.push(ResultHolder::Refused(attempt, handle));
            }
            Some(Ok(handle)) => self.holders.push(ResultHolder::Valid(attempt, handle)),
            Some(Err(_)) | None => {
                round.oracle.expect(&[attempt], Expected::None, "send has failed or was cancelled");
            }
        }
    }

    async fn feed(&mut self, round: &mut Round<'_>) {
        let mut sink = self.producer.sink();
        let mut fed = Vec::new();
        for _ in 0..round.process.rng.random_range(2..5) {
            let (attempt, record) = round.record(STOCK, 40);
            let result = sink.feed(record).await;
            round.process.note(format_args!("feeds {attempt:?} to a sink: {result:?}"));
            if result.is_err() {
                return;
            }
            fed.push(attempt);
        }
        // A sink that is dropped need not send its last record.
        fed.pop();
        for attempt in &fed {
            self.refusals.send(*attempt);
        }
        self.holders.push(ResultHolder::Sink(fed, sink));
    }

    /// Waits for the results, unless the wait is cancelled. That drops the holder.
    async fn read(&mut self, round: &mut Round<'_>, holder: ResultHolder) {
        let rng = &mut round.process.rng;
        let (attempts, succeeded) = match holder {
            ResultHolder::Valid(attempt, handle) => {
                if maybe_cancel(rng, handle).await.is_none() {
                    self.unread.push(attempt);
                }
                return;
            }
            ResultHolder::Refused(attempt, handle) => {
                (vec![attempt], maybe_cancel(rng, handle).await.map(|result| result.is_ok()))
            }
            ResultHolder::Sink(attempts, mut sink) => {
                (attempts, maybe_cancel(rng, sink.flush()).await.map(|result| result.is_ok()))
            }
        };
        round.process.note(format_args!("waits for {attempts:?}, with success: {succeeded:?}"));
        match succeeded {
            Some(succeeded) => round.oracle.judge(self.refusals.read(&attempts, succeeded)),
            None => self.refusals.drop_unread(&attempts),
        }
    }

    fn discard(&mut self, round: &Round<'_>, holder: ResultHolder) {
        let refused = match holder {
            ResultHolder::Valid(attempt, _) => return self.unread.push(attempt),
            ResultHolder::Refused(attempt, _) => vec![attempt],
            ResultHolder::Sink(attempts, _) => attempts,
        };
        round.process.note(format_args!("drops the handle or sink of {refused:?}"));
        self.refusals.drop_unread(&refused);
    }

    async fn flush_checked(&mut self, round: &mut Round<'_>) {
        let flushed = maybe_cancel(&mut round.process.rng, self.producer.flush_checked()).await;
        round.process.note(format_args!("calls flush_checked: {flushed:?}"));
        if let Some(result) = flushed {
            self.learn(round, "flush_checked", result.is_ok());
        }
    }

    /// Closes the producer, and reads the results that are still held afterwards.
    async fn close(mut self, round: &mut Round<'_>) {
        if round.process.rng.random_bool(0.5) {
            // The refusals arrive while their handles exist.
            maybe_cancel(&mut round.process.rng, self.producer.flush()).await;
        }
        let mut kept = Vec::new();
        for holder in std::mem::take(&mut self.holders) {
            if round.process.rng.random_bool(0.7) {
                self.discard(round, holder);
            } else {
                kept.push(holder);
            }
        }
        let closed = maybe_cancel(&mut round.process.rng, self.producer.clone().close()).await;
        round.process.note(format_args!("closes its producer: {closed:?}"));
        if let Some(result) = closed {
            self.learn(round, "close", result.is_ok());
        }
        for holder in kept {
            self.read(round, holder).await;
        }
    }

    /// Checks the result of a call that reports the failures of dropped handles.
    fn learn(&mut self, round: &Round<'_>, call: &str, succeeded: bool) {
        round.oracle.judge(self.refusals.check_all(call, succeeded));
        let unread = std::mem::take(&mut self.unread);
        if succeeded {
            round.oracle.expect(&unread, Expected::All, "flush_checked or close has succeeded");
        } else {
            // The error may be that of a record whose handle is dropped later.
            self.holders.retain(|holder| !matches!(holder, ResultHolder::Valid(..)));
        }
    }
}
