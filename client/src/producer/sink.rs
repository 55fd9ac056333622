//! A producer as a [`Sink`].

use super::{DeliveryHandle, Producer};
use crate::error::{Error, Result};
use crate::types::Record;
use futures::future::BoxFuture;
use futures::{FutureExt, Sink};
use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

/// Maximum number of records whose results a sink has not seen. Usually the producer's buffer is full earlier.
const UNSETTLED_MAX: usize = 1 << 20;

/// A [sink] of records, which fails if one of them fails. Created by [`Producer::sink`].
///
/// [sink]: https://docs.rs/futures/0.3/futures/sink/trait.Sink.html
///
/// `flush` and `close` return when all records of this sink are acknowledged. They leave the producer open. `send`
/// flushes after each record, so use `feed`, `send_all` or `forward` for many. After an error, the sink can go on with
/// the next record; later records may have been written already.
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
    /// The call for the last record, until that is in a batch.
    sending: Option<BoxFuture<'static, Result<DeliveryHandle>>>,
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
            self.unsettled.push_back(sent?);
            self.may_linger = true;
        }
        Poll::Ready(Ok(()))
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
        ready!(this.poll_sent(cx))?;
        this.poll_settled(cx, UNSETTLED_MAX - 1)
    }

    fn start_send(self: Pin<&mut Self>, record: Record) -> Result<()> {
        let this = self.get_mut();
        if this.sending.is_some() {
            return Err(Error::invalid("the sink is not ready for a record; call poll_ready first"));
        }
        let producer = this.producer.clone();
        this.sending = Some(Box::pin(async move { producer.send(record).await }));
        // The record must not wait for the next call, which may come much later. That call polls again if need be.
        match this.poll_sent(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(result) => result,
            Poll::Pending => Ok(()),
        }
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
