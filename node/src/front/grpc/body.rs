//! Limits for requests that are being received. tonic collects a message before any handler sees it, on each
//! of a connection's thousands of streams.
//!
//! Here large messages share memory, a message must keep arriving, and its lists and texts are counted.
//! The bytes themselves pass unchanged.

use super::rules::{self, Requirement};
use super::shape::{self, Shape, ShapeCheck};
use crate::front::receiving::{self, Budget, BudgetPart};
use crate::net;
use bytes::Bytes;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_limits::{ClientName, offload};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::metadata::MetadataValue;

/// Length of a message's prefix: a flag, and the length of the rest.
const PREFIX: usize = 5;
/// The services whose messages may exceed gRPC's default size.
const LARGE_SERVICES: [&str; 2] = ["/strandline.v1.Strandline/", "/strandline.v1.Transactions/"];
const SMALL_SERVICE_BYTES: usize = 4 << 20;
/// Largest message of a method that needs no login.
const OPEN_METHOD_BYTES: usize = 16 << 10;
/// Time in which the whole request of such a method must arrive.
const OPEN_METHOD_TIME: Duration = Duration::from_secs(10);
/// Longest time for which a request waits for memory.
const MEMORY_WAIT: Duration = Duration::from_secs(5);

/// Lets the reader of a produce stream return its memory before a long pause.
#[derive(Clone, Debug)]
pub struct Pause {
    is_asked: Arc<AtomicBool>,
    budget: Budget,
}

impl Pause {
    /// Waits until another request needs memory.
    pub async fn memory_wanted(&self) {
        self.budget.wanted().await;
    }

    /// Call it between two frames of `body`.
    pub async fn begin(&self, body: &mut Body) {
        self.is_asked.store(true, Ordering::Relaxed);
        drop(body.frame().await);
    }
}

/// Adds the limits to the body of a client's request.
pub fn limit(mut request: Request<Body>, budget: &Budget, client: ClientName) -> Request<Body> {
    let path = request.uri().path();
    let is_large = LARGE_SERVICES.iter().any(|service| path.starts_with(service));
    let is_open = !is_large && matches!(rules::find(path), Some((_, Requirement::Open)));
    let largest = if is_large {
        net::MAX_MESSAGE
    } else if is_open {
        OPEN_METHOD_BYTES
    } else {
        SMALL_SERVICE_BYTES
    };
    let follows_writes = path == strandline_wire::produce::PATH;
    let mut message = Message { shape: shape::of_method(path), follows_writes, ..Message::default() };
    if follows_writes {
        let pause = Pause { is_asked: Arc::default(), budget: budget.clone() };
        request.extensions_mut().insert(message.pause.insert(pause).clone());
    }
    if is_open {
        request = request.map(|body| with_deadline(body, Instant::now() + OPEN_METHOD_TIME));
    }
    request.map(|body| limited(body, message, largest, budget.part(Arc::new(client))))
}

/// Fails a body that has not ended in time. Otherwise a client without a login could keep thousands of streams open.
fn with_deadline(body: Body, deadline: Instant) -> Body {
    let frames = stream::unfold(body, move |mut body| async move {
        let frame = match tokio::time::timeout_at(deadline, body.frame()).await {
            Ok(frame) => frame?,
            Err(_) => Err(too_slow()),
        };
        Some((frame, body))
    });
    Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
}

fn too_slow() -> Status {
    Status::deadline_exceeded("the request did not arrive whole in time")
}

fn limited(body: Body, message: Message, largest: usize, held: BudgetPart) -> Body {
    let receiver = Receiver { body, message, largest, held, waited: Duration::ZERO };
    let frames = stream::unfold(Some(receiver), async |receiver| {
        let mut receiver = receiver?;
        match receiver.next().await? {
            Ok(frame) => Some((Ok(frame), Some(receiver))),
            Err(status) => Some((Err(status), None)),
        }
    });
    // tonic polls the body whenever a handler asks for a message, also after its end.
    Body::new(StreamBody::new(futures::StreamExt::fuse(frames)))
}

/// The message of which the last bytes have arrived.
#[derive(Debug, Default)]
struct Message {
    prefix: [u8; PREFIX],
    /// Bytes that have arrived, with the prefix; 0 between two messages.
    received: usize,
    /// `None` for an unknown method.
    shape: Option<&'static Shape>,
    shape_check: Option<ShapeCheck>,
    /// Whether a refusal also ends earlier requests of the stream, which may have had an effect.
    follows_writes: bool,
    /// Whether a costly message has arrived.
    is_costly: bool,
    pause: Option<Pause>,
}

impl Message {
    /// Follows the messages through `data`.
    fn follow(&mut self, mut data: &[u8], largest: usize) -> Result<(), Status> {
        while let Some(first) = data.first() {
            let whole = if self.received < PREFIX {
                self.prefix[self.received] = *first;
                self.received += 1;
                data = &data[1..];
                if self.received < PREFIX {
                    continue;
                }
                let length = self.length();
                if length > largest {
                    let what = format!("a message of {length} bytes, at most {largest} are taken");
                    return Err(Status::out_of_range(what));
                }
                // The decoder refuses a compressed message.
                let is_counted = length > receiving::SMALL_REQUEST_BYTES && self.prefix[0] == 0;
                self.shape_check =
                    self.shape.filter(|_| is_counted).map(|shape| ShapeCheck::new(shape, length));
                PREFIX + length
            } else {
                let whole = PREFIX + self.length();
                let taken = data.len().min(whole - self.received);
                if let Some(shape_check) = &mut self.shape_check {
                    shape_check.read(&data[..taken])?;
                }
                self.received += taken;
                data = &data[taken..];
                whole
            };
            if self.received == whole {
                self.received = 0;
                self.is_costly |= self
                    .shape_check
                    .take()
                    .is_some_and(|shape_check| shape_check.cost.costly_bytes().is_some());
            }
        }
        Ok(())
    }

    fn length(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        u32::from_be_bytes(length) as usize
    }

    /// Bytes of the unfinished message once it is whole, as far as that is known.
    fn expected(&self) -> usize {
        if self.received < PREFIX { self.received } else { PREFIX + self.length() }
    }
}

struct Receiver {
    body: Body,
    message: Message,
    largest: usize,
    /// The memory for the messages that the reader has not decoded.
    held: BudgetPart,
    /// Time spent waiting for the rest of the message.
    waited: Duration,
}

impl Receiver {
    /// Returns the next frame. The reader asks for it once it has decoded all messages that are complete.
    async fn next(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        if self.message.pause.as_ref().is_some_and(|pause| pause.is_asked.swap(false, Ordering::Relaxed)) {
            self.held.shrink(0);
            return Some(Ok(Frame::data(Bytes::new())));
        }
        let unfinished = self.message.received;
        // Streams that kept the room of their last message while they wait for more would wait for each other.
        let expected = self.message.expected();
        self.held.shrink(if self.held.covers(expected) { expected } else { 0 });
        let frame = if unfinished == 0 {
            self.waited = Duration::ZERO;
            self.body.frame().await?
        } else {
            let began = Instant::now();
            let overdue = self.held.overdue(self.waited, receiving::RECEIVE_TIMEOUT, unfinished);
            let frame = tokio::select! {
                biased;
                frame = self.body.frame() => frame?,
                () = overdue => return Some(Err(too_slow())),
            };
            self.waited += began.elapsed();
            frame
        };
        let Some(data) = frame.as_ref().ok().and_then(Frame::data_ref) else { return Some(frame) };
        if let Err(mut status) = self.message.follow(data, self.largest) {
            if status.code() == tonic::Code::OutOfRange && !self.message.follows_writes {
                status
                    .metadata_mut()
                    .insert(strandline_wire::TOO_LARGE_HEADER, MetadataValue::from_static("true"));
            }
            return Some(Err(status));
        }
        if std::mem::take(&mut self.message.is_costly) {
            offload::begin().await;
        }
        if !self.held.is_empty() {
            // The room is for the message that this frame continues. The next one asks for its own.
            return Some(frame);
        }
        let arrived = unfinished + data.len();
        let room = self.held.grow(arrived, self.message.expected().max(arrived));
        if tokio::time::timeout(MEMORY_WAIT, room).await.is_err() {
            return Some(Err(Status::resource_exhausted(
                "this node is receiving too many large requests (queued.max.request.bytes)",
            )));
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;
    use tonic::Code;

    const MIB: usize = 1 << 20;

    /// A body that gets its frames from the sender.
    fn body(largest: usize, budget: &Budget) -> (mpsc::UnboundedSender<Bytes>, Body) {
        let (tx, rx) = mpsc::unbounded_channel::<Bytes>();
        let frames = stream::unfold(rx, async |mut rx| {
            let data = rx.recv().await?;
            Some((Ok::<_, Status>(Frame::data(data)), rx))
        });
        (
            tx,
            limited(
                Body::new(StreamBody::new(frames)),
                Message::default(),
                largest,
                budget.part(Arc::default()),
            ),
        )
    }

    fn message(length: usize) -> Vec<u8> {
        let mut message = vec![0];
        message.extend((length as u32).to_be_bytes());
        message.resize(PREFIX + length, 7);
        message
    }

    async fn next(body: &mut Body) -> Result<usize, Code> {
        match body.frame().await.expect("no end") {
            Ok(frame) => Ok(frame.into_data().expect("data").len()),
            Err(status) => Err(status.code()),
        }
    }

    #[tokio::test]
    async fn messages_pass_unchanged_however_they_are_cut() {
        let sent = [message(0), message(1), message(300), message(0), message(7)].concat();
        for size in [1, 2, 5, 6, 100, 1000] {
            let (tx, mut body) = body(300, &Budget::new(MIB, Default::default()));
            for data in sent.chunks(size) {
                tx.send(Bytes::copy_from_slice(data)).unwrap();
            }
            drop(tx);
            let mut received = Vec::new();
            while let Some(frame) = body.frame().await {
                received.extend_from_slice(&frame.unwrap().into_data().unwrap());
            }
            assert_eq!(received, sent, "in pieces of {size}");
        }
    }

    #[tokio::test]
    async fn a_message_that_is_too_large_is_refused_before_it_has_arrived() {
        let (tx, mut body) = body(300, &Budget::new(MIB, Default::default()));
        tx.send([message(300), message(301)[..4].to_vec()].concat().into()).unwrap();
        assert_eq!(next(&mut body).await, Ok(309));
        tx.send(message(301)[4..5].to_vec().into()).unwrap();
        assert_eq!(next(&mut body).await, Err(Code::OutOfRange));
        assert!(body.frame().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn large_messages_share_memory_and_small_ones_need_none() {
        let budget = Budget::new(MIB, Default::default());
        let (first_tx, mut first) = body(4 * MIB, &budget);
        first_tx.send(message(2 * MIB)[..MIB].to_vec().into()).unwrap();
        assert_eq!(next(&mut first).await, Ok(MIB));

        let (tx, mut refused) = body(4 * MIB, &budget);
        tx.send(message(MIB)[..MIB / 2].to_vec().into()).unwrap();
        let began = Instant::now();
        assert_eq!(next(&mut refused).await, Err(Code::ResourceExhausted));
        assert_eq!(began.elapsed().as_secs(), MEMORY_WAIT.as_secs());
        let (tx, mut small) = body(4 * MIB, &budget);
        tx.send(message(1000).into()).unwrap();
        assert_eq!(next(&mut small).await, Ok(1005));

        // The rest of the first one: it is larger than all of the memory, and nobody else has any.
        first_tx.send(message(2 * MIB)[MIB..].to_vec().into()).unwrap();
        assert_eq!(next(&mut first).await, Ok(MIB + PREFIX));
        let (tx, mut waits) = body(4 * MIB, &budget);
        tx.send(message(MIB).into()).unwrap();
        // The first reader has decoded its message when it asks for more.
        let (length, more) =
            tokio::join!(next(&mut waits), tokio::time::timeout(Duration::from_secs(1), first.frame()));
        assert!(length == Ok(MIB + PREFIX) && more.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn streams_whose_messages_grow_do_not_wait_for_each_other() {
        let budget = Budget::new(MIB, Default::default());
        let sent = [message(MIB / 2), message(MIB)].concat();
        let read = async || {
            let (tx, mut body) = body(4 * MIB, &budget);
            sent.chunks(100_000).for_each(|data| tx.send(Bytes::copy_from_slice(data)).unwrap());
            let mut received = 0;
            while received < sent.len() {
                received += next(&mut body).await?;
                tokio::task::yield_now().await;
            }
            Ok::<_, Code>(())
        };
        assert_eq!(tokio::join!(read(), read()), (Ok(()), Ok(())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_that_does_not_arrive_leaves_its_room_to_others() {
        let budget = Budget::new(MIB, Default::default());
        let (sender, mut stalled) = body(4 * MIB, &budget);
        sender.send(message(4 * MIB)[..MIB / 2].to_vec().into()).unwrap();
        assert_eq!(next(&mut stalled).await, Ok(MIB / 2));
        let (tx, mut waits) = body(4 * MIB, &budget);
        tx.send(message(MIB).into()).unwrap();
        let (stalled, received) = tokio::join!(async { next(&mut stalled).await }, next(&mut waits));
        assert_eq!((stalled, received), (Err(Code::DeadlineExceeded), Ok(MIB + PREFIX)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_must_keep_arriving_but_the_next_one_may_take_its_time() {
        let (tx, mut body) = body(4 * MIB, &Budget::new(MIB, Default::default()));
        tx.send([message(3), message(3)[..4].to_vec()].concat().into()).unwrap();
        assert_eq!(next(&mut body).await, Ok(12));
        // The reader's own time does not count.
        tokio::time::sleep(Duration::from_secs(100)).await;
        tx.send(message(3)[4..].to_vec().into()).unwrap();
        assert_eq!(next(&mut body).await, Ok(4));
        let idle = tokio::time::timeout(Duration::from_secs(100), body.frame());
        assert!(idle.await.is_err());
        tx.send(message(3)[..1].to_vec().into()).unwrap();
        assert_eq!(next(&mut body).await, Ok(1));
        let began = Instant::now();
        assert_eq!(next(&mut body).await, Err(Code::DeadlineExceeded));
        assert_eq!(began.elapsed(), receiving::RECEIVE_TIMEOUT);
    }
}
