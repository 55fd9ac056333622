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
//! client that reads nothing for [`STALL`] is disconnected, and so is an idle one.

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
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Largest frame of a client that must log in and has not (CVE-2022-34917).
const MAX_LOGIN_FRAME: usize = 64 << 10;
/// Time for the first request to begin, and again for all of it to arrive. It is small.
const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// Time after which a client that reads nothing of a response is disconnected.
const STALL: Duration = Duration::from_secs(30);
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
    #[error("idle for too long")]
    Idle,
    #[error("no first request in time")]
    Silent,
    #[error("a request did not arrive whole in time")]
    TooSlow,
    #[error("a request with acks=0 failed")]
    Unanswerable,
    #[error("the answers could not be written: {0}")]
    Write(#[from] std::io::Error),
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
            | End::Idle
            | End::Silent
            | End::TooSlow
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
}

impl Unsent {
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
pub async fn serve(front: Arc<KafkaFront>, io: ServedIo, stranger: Option<Stranger>) {
    let remote = io.remote().clone();
    let subject = io.certificate_subject().cloned();
    let login = Login::new(&front, host_of(&remote), subject.as_deref(), stranger);
    let (reading, writing) = tokio::io::split(io);
    let (queue, pending) = mpsc::channel(QUEUE);
    let unsent = Arc::new(Unsent::default());
    // Kafka writes a client's address with a slash in front.
    let host: Arc<str> = format!("/{}", host_of(&remote)).into();
    let mut writer = pin!(write(writing, pending, unsent.clone()));
    let reader = pin!(read(front.clone(), reading, queue, unsent, host, login));
    let ended = tokio::select! {
        biased;
        ended = &mut writer => ended,
        ended = reader => {
            let _ = tokio::time::timeout(LAST_ANSWERS, writer).await;
            ended
        }
    };
    if let Err(end) = ended {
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
        let written = frame::write(&mut io, answer, STALL).await;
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
) -> Result<(), End> {
    let config = &front.context().config;
    let (max_request, idle) = (config.kafka_max_request_bytes as usize, config.connections_max_idle);
    // Many clients send ApiVersions on one connection only, so the first request of another may be large.
    let limit =
        |login: &Login| if login.is_complete() { max_request } else { MAX_LOGIN_FRAME.min(max_request) };
    let mut frames = Frames::new(io, limit(&login), front.receiving.clone());
    let connection =
        Arc::new(Connection::new(host, front.late_commits.accept(), front.context().image().index));
    let mut first = true;
    loop {
        match (first, login.time_left()) {
            (true, _) => arrive(&mut frames, FIRST_REQUEST, FIRST_REQUEST, End::Silent).await?,
            (false, Some(left)) => {
                let left = left.min(FIRST_REQUEST);
                arrive(&mut frames, left, left, End::Silent).await?;
            }
            (false, None) => arrive(&mut frames, idle, receiving::PATIENCE, End::Idle).await?,
        }
        first = false;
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
                    arrived = arrive(&mut frames, Duration::MAX, receiving::PATIENCE, End::Idle),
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
    silent: End,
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
            () = late => return Err(if is_inside { End::TooSlow } else { silent }),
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
            arrive(&mut frames, SOON, SOON, End::Idle).await
        })
    }

    #[test]
    fn a_client_that_sends_nothing_or_half_a_request_is_disconnected() {
        assert!(matches!(ended(&[]), Err(End::Idle)));
        assert!(matches!(ended(&[0, 0]), Err(End::TooSlow)));
        assert!(matches!(ended(&[0, 0, 0, 2, 1]), Err(End::TooSlow)));
        assert!(matches!(ended(&[0, 0, 0, 2, 1, 2]), Ok(())));
    }
}
