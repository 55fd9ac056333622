//! A producer as a [`Sink`].

use super::shared::BackgroundSend;
use super::{DeliveryHandle, Producer};
use crate::error::{Error, Result};
use crate::types::Record;
use futures::{FutureExt, Sink};
use std::collections::VecDeque;
use std::fmt;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::task::{JoinHandle, coop};

/// Maximum number of records whose results a sink has not seen. Usually the producer's buffer is full earlier.
const UNSETTLED_MAX: usize = 1 << 20;

/// A [sink] of records, which fails if one of them fails. Created by [`Producer::sink`].
///
/// [sink]: https://docs.rs/futures/0.3/futures/sink/trait.Sink.html
///
/// `flush` and `close` return when all records of this sink are acknowledged. They leave the producer open. `send`
/// flushes after each record, so use `feed`, `send_all` or `forward` for many. After an error, the sink can go on with
/// the next record; later records may have been written already. [`Producer::flush_checked`] and [`Producer::close`]
/// wait for the records of a sink too, and report the failures that it has not returned, even after it was dropped.
///
/// If a record has to wait for a lookup or for room in the buffer, a background task adds it to its batch. An idle
/// sink therefore delays neither its own record nor other producers.
///
/// ```no_run
/// use futures::{StreamExt, stream};
/// use strandline_client::{Producer, Record};
/// # async fn run(producer: Producer) -> strandline_client::Result<()> {
/// let records = stream::iter(0..1000).map(|n| Ok(Record::to("orders").value(format!("order {n}"))));
/// records.forward(producer.sink()).await?;
/// # Ok(()) }
/// ```
#[must_use = "a sink sends nothing by itself"]
pub struct ProducerSink {
    producer: Producer,
    /// The task that adds the last record to a batch, if that has to wait for a lookup or for memory.
    sending: Option<JoinHandle<DeliveryHandle>>,
    unsettled: VecDeque<DeliveryHandle>,
    /// Whether a record may be in a batch that lingers.
    may_linger: bool,
}

impl Producer {
    /// Returns a sink that sends records with this producer.
    // `Producer` itself is no sink: on a `&mut Producer`, `send` and `flush` of `SinkExt` would hide its own, and
    // existing programs would stop compiling or wait for each record.
    pub fn sink(&self) -> ProducerSink {
        ProducerSink { producer: self.clone(), sending: None, unsettled: VecDeque::new(), may_linger: false }
    }
}

impl ProducerSink {
    fn poll_sent(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(sending) = &mut self.sending {
            let sent = ready!(sending.poll_unpin(cx));
            self.sending = None;
            // The task itself fails if the producer's runtime has ended.
            let handle = sent.map_err(|_| Error::closed("producer"))?;
            match handle.try_result() {
                Some(result) => drop(result?),
                None => self.add_unsettled(handle),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn add_unsettled(&mut self, handle: DeliveryHandle) {
        self.unsettled.push_back(handle);
        self.may_linger = true;
    }

    /// Waits until at most `left` records are not settled. Returns the first failure.
    fn poll_settled(&mut self, cx: &mut Context<'_>, left: usize) -> Poll<Result<()>> {
        loop {
            let must_wait = self.unsettled.len() > left;
            let Some(oldest) = self.unsettled.front_mut() else { return Poll::Ready(Ok(())) };
            let result = if must_wait { Some(ready!(oldest.poll_unpin(cx))) } else { oldest.try_result() };
            let Some(result) = result else { return Poll::Ready(Ok(())) };
            self.unsettled.pop_front();
            result?;
        }
    }
}

impl Sink<Record> for ProducerSink {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        // A loop that only feeds must yield now and then, which `start_send` cannot do.
        ready!(pin!(coop::consume_budget()).poll(cx));
        ready!(this.poll_sent(cx))?;
        this.poll_settled(cx, UNSETTLED_MAX - 1)
    }

    fn start_send(self: Pin<&mut Self>, record: Record) -> Result<()> {
        let this = self.get_mut();
        if this.sending.is_some() {
            return Err(Error::invalid("the sink is not ready for a record; call poll_ready first"));
        }
        let producer = this.producer.clone();
        let mut sending = Box::pin(coop::unconstrained(async move { producer.send(record).await }));
        match (&mut sending).now_or_never() {
            Some(sent) => this.add_unsettled(sent?.for_sink()),
            // The next call may come much later. Until then, the record would use up its delivery timeout.
            None => {
                let background = BackgroundSend::begin(&this.producer.inner.shared);
                #[allow(clippy::async_yields_async, reason = "the sink awaits the handle, and not this task")]
                let sending = async move { background.end(sending.await) };
                this.sending = Some(this.producer.inner.runtime.spawn(sending));
            }
        }
        Ok(())
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_sent(cx))?;
        if std::mem::take(&mut this.may_linger) {
            this.producer.inner.shared.accumulator.lock().flush();
            this.producer.inner.shared.signal();
        }
        this.poll_settled(cx, 0)
    }

    fn poll_close(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        self.poll_flush(cx)
    }
}

impl fmt::Debug for ProducerSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProducerSink").field("unsettled", &self.unsettled.len()).finish_non_exhaustive()
    }
}
