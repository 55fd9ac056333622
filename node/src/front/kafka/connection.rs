//! One Kafka connection. Requests are processed and answered in the order of their arrival.
//!
//! ```text
//! read ─▶ request ─┬─ Produce: appended at once, answered when durable ──┐
//!                  └─ others: one at a time, to their end ───────────────┴─▶ queue ─▶ write
//! ```
//!
//! While a request waits (long polling, a rebalance) the socket is watched, so that the work ends as soon as
//! the client disconnects.
//!
//! Where clients must log in, a client that has not is served only the requests of a login (`sasl`), all its
//! frames are small, and its time is limited.
//!
//! Limits: the size of a frame; a frame that has begun must keep arriving; the number of unanswered produce
//! requests; bytes of responses that the client has not read, above which no further request is processed. A
//! client that sends no request or reads nothing for `connections.max.idle.ms` is disconnected. That happens sooner only
//! before a login, and when connections or the memory for responses run out.

use super::KafkaFront;
use super::call::{Call, DeferredAnswer, Pending, Refusal};
use super::dispatch;
use super::frame::{self, FrameError, Frames};
use super::late::Connection;
use super::listener::Stranger;
use super::sasl::Login;
use crate::front::receiving;
use crate::net::ServedIo;
use crate::net::tls::Cause;
use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use strandline_limits::{CloseReason, Recipient};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Largest frame of a client that must log in and has not (CVE-2022-34917).
const MAX_LOGIN_FRAME: usize = 64 << 10;
/// Time for such a client to begin a request, and again for all of it to arrive.
const LOGIN_REQUEST: Duration = Duration::from_secs(10);
/// Maximum unanswered produce requests of one connection.
const QUEUE: usize = 64;
/// While the client has more unread bytes than this, no further request is processed.
const MAX_UNSENT: usize = 1 << 20;
/// Time for outstanding responses when the connection ends.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// Reason why a connection ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Refused(#[from] Refusal),
    #[error("{0}")]
    Late(CloseReason),
    #[error("a request with acks=0 failed")]
    Unanswerable,
    #[error("the responses could not be written: {0}")]
    Write(std::io::Error),
}

impl From<std::io::Error> for End {
    fn from(error: std::io::Error) -> Self {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            // The listener records the closes that it makes itself, which have another kind.
            Some(reason) if error.kind() == std::io::ErrorKind::TimedOut => End::Late(*reason),
            _ => End::Write(error),
        }
    }
}

impl End {
    /// The cause, if somebody must change something: the client's own log shows "disconnected" at best.
    fn cause(&self) -> Option<Cause> {
        let (kind, advice) = match self {
            End::Frame(FrameError::TooLarge { .. }) => {
                ("too large", "; requests may have kafka.max.request.bytes, and 64 KiB before a login")
            }
            End::Refused(refusal) => match refusal {
                Refusal::NotServed { .. } => ("not served", "; upgrade the client if it is too old"),
                Refusal::NotLoggedIn { .. } => ("no login", ""),
                Refusal::LoginEnded(_) => ("login ended", ""),
                Refusal::LoginUnverified(_) => ("login not verified", ""),
                Refusal::Header | Refusal::Shape { .. } | Refusal::Malformed { .. } => {
                    ("malformed", "; is it a Kafka client?")
                }
                // The audit log has it.
                Refusal::LoginFailed => return None,
                Refusal::Late => ("late", "; this is harmless unless it recurs with each transaction"),
                Refusal::Encode { .. } => ("answer", ""),
            },
            End::Frame(FrameError::Closed | FrameError::Io(_))
            | End::Late(_)
            | End::Unanswerable
            | End::Write(_) => return None,
        };
        Some(Cause::new(kind, format!("{self}{advice}")))
    }
}

/// Bytes of responses that wait for the client.
#[derive(Default)]
struct Unsent {
    bytes: AtomicUsize,
    taken: Notify,
    /// Time at which the last response was written.
    written: Mutex<Option<Instant>>,
}

impl Unsent {
    /// Returns what is left of `idle`, counted from the end of the last response.
    fn idle_left(&self, idle: Duration) -> Duration {
        if self.bytes.load(Ordering::Acquire) > 0 {
            return idle;
        }
        self.written.lock().map_or(Duration::ZERO, |written| idle.saturating_sub(written.elapsed()))
    }

    async fn has_room(&self) {
        loop {
            let taken = self.taken.notified();
            if self.bytes.load(Ordering::Acquire) <= MAX_UNSENT {
                return;
            }
            taken.await;
        }
    }
}

/// Serves a client until it disconnects or violates the protocol.
pub async fn serve(front: Arc<KafkaFront>, mut io: ServedIo, stranger: Option<Stranger>) {
    let remote = io.remote().clone();
    let subject = io.certificate_subject().cloned();
    let login = Login::new(&front, host_of(&remote), subject.as_deref(), stranger);
    let idle = front.context().config.connections_max_idle;
    io.expect_first_bytes(1, idle);
    let (closed, recipient) = (io.closed(), Recipient::new(io.disconnect()));
    let (reading, writing) = tokio::io::split(io);
    let (queue, pending) = mpsc::channel(QUEUE);
    let unsent = Arc::new(Unsent::default());
    // Kafka writes a client's address with a slash in front.
    let host: Arc<str> = format!("/{}", host_of(&remote)).into();
    let mut writer = pin!(write(writing, pending, unsent.clone(), idle));
    let reader = pin!(read(front.clone(), reading, queue, unsent, host, login, recipient));
    let ended = tokio::select! {
        biased;
        ended = &mut writer => ended,
        ended = reader => {
            let _ = tokio::time::timeout(LAST_ANSWERS, writer).await;
            ended
        }
    };
    if let Err(End::Late(reason)) = ended {
        closed.record(&remote, reason);
    } else if let Err(end) = ended {
        match end.cause() {
            Some(cause) => front.notices.log(&remote, &cause),
            None => tracing::debug!(%remote, error = %end, "a Kafka connection was closed"),
        }
    }
}

/// The host of an address with a port: `10.0.0.1` of `10.0.0.1:5000`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

async fn write(
    mut io: impl AsyncWrite + Unpin,
    mut pending: mpsc::Receiver<Pending>,
    unsent: Arc<Unsent>,
    idle: Duration,
) -> Result<(), End> {
    while let Some(next) = pending.recv().await {
        let (answer, counted) = match next {
            Pending::Ready(answer) => {
                let counted = answer.len();
                (answer, counted)
            }
            // Responses to produce requests are small, and the queue limits their number.
            Pending::Later(settled) => match settled.await {
                Ok(DeferredAnswer::Answer(answer)) => (answer, 0),
                Ok(DeferredAnswer::Nothing) => continue,
                Ok(DeferredAnswer::Close) | Err(_) => return Err(End::Unanswerable),
            },
        };
        let written = frame::write(&mut io, answer, idle).await;
        *unsent.written.lock() = Some(Instant::now());
        unsent.bytes.fetch_sub(counted, Ordering::AcqRel);
        unsent.taken.notify_one();
        written?;
    }
    Ok(())
}

async fn read(
    front: Arc<KafkaFront>,
    io: impl AsyncRead + Unpin,
    queue: mpsc::Sender<Pending>,
    unsent: Arc<Unsent>,
    host: Arc<str>,
    mut login: Login,
    recipient: Recipient,
) -> Result<(), End> {
    let config = &front.context().config;
    let (max_request, idle) = (config.kafka_max_request_bytes as usize, config.connections_max_idle);
    // Many clients send ApiVersions on one connection only, so the first request of another may be large.
    let limit =
        |login: &Login| if login.is_complete() { max_request } else { MAX_LOGIN_FRAME.min(max_request) };
    let mut frames = Frames::new(io, limit(&login), front.receiving.clone());
    let connection = Arc::new(Connection::new(
        host,
        front.late_commits.accept(),
        front.context().image().index,
        recipient,
    ));
    loop {
        if let Some(left) = login.time_left() {
            let left = left.min(LOGIN_REQUEST);
            arrive(&mut frames, left, left, CloseReason::Login).await?;
        } else {
            // A client that reads a long response is not idle. The writer has its own limit.
            let mut left = idle;
            while let Err(end) = arrive(&mut frames, left, receiving::PATIENCE, CloseReason::Idle).await {
                left = unsent.idle_left(idle);
                if left.is_zero() || !matches!(end, End::Late(CloseReason::Idle)) {
                    return Err(end);
                }
            }
        }
        // The frame's part of the budget is returned once the request has been started or answered.
        let Some((frame, held)) = frames.take() else { continue };
        unsent.has_room().await;
        if login.is_raw() {
            let answer = Box::pin(login.handle_raw(frame)).await?;
            unsent.bytes.fetch_add(answer.len(), Ordering::AcqRel);
            if queue.send(Pending::Ready(answer)).await.is_err() {
                return Ok(());
            }
            frames.set_limit(limit(&login));
            continue;
        }
        let call = Call::parse(&front, &connection, login.rights(), frame)?;
        login.admit(call.key())?;
        connection.used(call.key(), &front.takeovers);
        let (pending, throttled) = if call.key() == Some(ApiKey::Produce) {
            Box::pin(dispatch::produce(call)).await?
        } else {
            // Boxed, so that an idle connection needs no memory for its largest request.
            let mut handling: BoxFuture<'_, _> = match login.handles(call.key()) {
                true => Box::pin(login.handle(call)),
                false => Box::pin(dispatch::handle(call)),
            };
            let (answer, throttled) = loop {
                tokio::select! {
                    biased;
                    handled = &mut handling => break handled?,
                    // Meanwhile, reads at most one further request, or notices the end of the connection.
                    arrived = arrive(&mut frames, Duration::MAX, receiving::PATIENCE, CloseReason::Idle),
                        if !frames.is_ready() => arrived?,
                }
            };
            unsent.bytes.fetch_add(answer.len(), Ordering::AcqRel);
            (Pending::Ready(answer), throttled)
        };
        drop(held);
        frames.set_limit(limit(&login));
        if queue.send(pending).await.is_err() {
            return Ok(()); // The writer has ended and reports the reason.
        }
        if login.has_failed() {
            return Err(Refusal::LoginFailed.into());
        }
        if !throttled.is_zero() {
            tokio::time::sleep(throttled).await;
        }
    }
}

/// Waits for a whole frame: `idle` for its first byte, then `whole`, plus time for every byte received at the
/// minimum rate. Time in which this node has no room for the frame does not count.
async fn arrive<R: AsyncRead + Unpin>(
    frames: &mut Frames<R>,
    idle: Duration,
    whole: Duration,
    silent: CloseReason,
) -> Result<(), End> {
    let mut waited = Duration::ZERO;
    loop {
        frames.make_room().await;
        let began = Instant::now();
        let is_inside = frames.is_inside();
        let overdue = frames.overdue(waited, whole);
        let late = async {
            match is_inside {
                true => overdue.await,
                false => tokio::time::sleep(idle).await,
            }
        };
        tokio::select! {
            biased;
            read = frames.read_some() => {
                if read? {
                    return Ok(());
                }
            }
            () = late => return Err(End::Late(if is_inside { CloseReason::SlowRequest } else { silent })),
        }
        if is_inside {
            waited += began.elapsed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::receiving::Budget;
    use tokio::io::AsyncWriteExt;

    /// Returns how the connection ends for a client that sends these bytes, then nothing more, and stays
    /// connected.
    fn ended(sent: &[u8]) -> Result<(), End> {
        const SOON: Duration = Duration::from_millis(20);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let (mut client, server) = tokio::io::duplex(64);
            client.write_all(sent).await.unwrap();
            let mut frames = Frames::new(server, 100, Budget::new(1 << 20));
            arrive(&mut frames, SOON, SOON, CloseReason::Idle).await
        })
    }

    #[test]
    fn a_client_that_sends_nothing_or_half_a_request_is_disconnected() {
        assert!(matches!(ended(&[]), Err(End::Late(CloseReason::Idle))));
        assert!(matches!(ended(&[0, 0]), Err(End::Late(CloseReason::SlowRequest))));
        assert!(matches!(ended(&[0, 0, 0, 2, 1]), Err(End::Late(CloseReason::SlowRequest))));
        assert!(matches!(ended(&[0, 0, 0, 2, 1, 2]), Ok(())));
    }
}
