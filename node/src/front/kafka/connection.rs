//! One Kafka connection. Requests are processed, and get their responses, in the order of their arrival.
//!
//! ```text
//! read ─▶ request ─┬─ Produce: appended at once, response when durable ──┐
//!                  └─ others: one at a time, to their end ───────────────┴─▶ queue ─▶ write
//! ```
//!
//! While a request waits (long polling, a rebalance) the socket is watched, so that the work ends as soon as
//! the client disconnects.
//!
//! Where clients must log in, an unauthenticated client is served only the requests of a login (`sasl`), all its
//! frames are small, and its time is limited.
//!
//! Limits: the size of a frame; a frame that has begun must keep arriving; the number of outstanding produce
//! requests; bytes of responses that the client has not read, above which no further request is processed. A
//! client that sends no request or reads nothing for `connections.max.idle.ms` is disconnected. That happens sooner only
//! before a login, and when connections or the memory for responses run out.

use super::KafkaFront;
use super::api::produce;
use super::call::{Call, Pause, PendingResponse, Refusal};
use super::dispatch;
use super::frame::{FrameError, Frames};
use super::late_requests::Connection;
use super::listener::UnauthenticatedConnection;
use super::refused_batches::RefusedBatches;
use super::responses::{Responses, WriteError};
use super::sasl::Login;
use super::shape::ShapeError;
use crate::env::{DeferReads, WritePinned};
use crate::front::receiving::{self, BudgetPart, SMALL_REQUEST_BYTES};
use crate::net::ServedIo;
use crate::net::tls::Cause;
use crate::service::Overdraft;
use futures::FutureExt;
use futures::future::BoxFuture;
use kafka_protocol::messages::ApiKey;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{ClientName, CloseReason, Recipient, offload};
use tokio::io::AsyncRead;
use tokio::time::{Instant, Sleep};

/// Largest frame of a client before its required login (CVE-2022-34917).
const MAX_LOGIN_FRAME: usize = 64 << 10;
/// Time for such a client to begin a request, and again for all of it to arrive.
const LOGIN_REQUEST: Duration = Duration::from_secs(10);
/// Time for outstanding responses when the connection ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a long poll keeps memory that other requests wait for. It is the default of `fetch.max.wait.ms`. A
/// consumer whose polls ended at once would repeat them without a pause.
const SHORTEST_POLL: Duration = Duration::from_millis(500);
/// Size from which a response is written only after other tasks have run.
const LARGE_RESPONSE_BYTES: usize = 128 << 10;

/// Reason why a connection ended.
#[derive(Debug, thiserror::Error)]
enum End {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Refused(#[from] Refusal),
    #[error("{0}")]
    Late(CloseReason),
    #[error("{0}")]
    Write(WriteError),
    #[error("this node is cut off from the cluster")]
    CutOff,
    #[error("it keeps asking this node for partitions or groups of other nodes")]
    Misdirected,
}

impl From<WriteError> for End {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Stalled => End::Late(CloseReason::Unread),
            error => End::Write(error),
        }
    }
}

impl End {
    /// The cause, if somebody must change something: the client's own log shows "disconnected" at best.
    fn cause(&self) -> Option<Cause> {
        let (kind, advice) = match self {
            End::Frame(FrameError::TooLarge { .. }) => {
                ("too large", "; requests may have kafka.max.request.bytes, and 64 KiB before authentication")
            }
            End::Misdirected => {
                ("misdirected", "; if this recurs, check that each advertised address leads to its own node")
            }
            End::Refused(refusal) => match refusal {
                Refusal::NotServed { .. } => ("not served", "; upgrade the client if it is too old"),
                Refusal::NotLoggedIn { .. } => ("no login", ""),
                Refusal::LoginEnded(_) => ("login ended", ""),
                Refusal::LoginUnverified(_) => ("login not verified", ""),
                Refusal::Shape { error: ShapeError::Excess(_), .. } => ("too large", ""),
                Refusal::Header | Refusal::Shape { .. } | Refusal::Malformed { .. } => {
                    ("malformed", "; is it a Kafka client?")
                }
                // The audit log has it.
                Refusal::LoginFailed => return None,
                Refusal::LeaderReturned => return None,
                Refusal::Late => ("late", "; this is harmless unless it recurs with each transaction"),
                Refusal::Encode { .. } => ("answer", ""),
            },
            End::Frame(FrameError::Closed | FrameError::Io(_))
            | End::Late(_)
            | End::Write(_)
            | End::CutOff => return None,
        };
        Some(Cause::new(kind, format!("{self}{advice}")))
    }
}

/// Serves a client until it disconnects or violates the protocol.
pub async fn serve(
    front: Arc<KafkaFront>,
    mut io: ServedIo,
    unauthenticated: Option<UnauthenticatedConnection>,
) {
    let remote = io.remote().clone();
    let subject = io.certificate_subject().cloned();
    let mut login = Login::new(&front, host_of(&remote), subject.as_deref(), unauthenticated);
    let session_ended = login.watch_session();
    let idle = front.context().config.connections_max_idle;
    io.expect_first_bytes(1, idle);
    let closed = io.closed();
    let recipient = Recipient::new(io.disconnect());
    let is_plain = io.is_plain();
    let (reading, writing) = io.split();
    let mut responses = Responses::new(writing, idle);
    // Kafka writes a client's address with a slash in front.
    let host: Arc<str> = format!("/{}", host_of(&remote)).into();
    let number = front.late_commits.accept();
    let connection =
        Arc::new(Connection::new(host, number, front.context().image().index, recipient, is_plain));
    let Err(end) = tokio::select! {
        biased;
        ended = converse(&front, &remote, reading, &mut responses, connection, login) => ended,
        // A request that waits for the metadata would keep the client here.
        () = front.context().contacts.next_left_behind() => Err(End::CutOff),
        refusal = session_ended => Err(End::Refused(refusal)),
    };
    front.share_sessions.disconnect(number, &front.service.shares);
    if !matches!(end, End::Write(_) | End::Late(CloseReason::Unread)) {
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, responses.finish()).await;
    }
    if let End::Late(reason) = end {
        return closed.record(&remote, reason);
    }
    match end.cause() {
        Some(cause) => front.notices.log(&remote, &cause),
        None => tracing::debug!(%remote, error = %end, "a Kafka connection was closed"),
    }
}

/// The host of an address with a port: `10.0.0.1` of `10.0.0.1:5000`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Resets the connection of a share session if it ends because the node stops. franz-go does not watch an idle
/// connection, and uses it again when a partition returns. It repeats a request that it cannot write, but after a
/// failed read it gives up its session, and the acknowledgements of its running jobs.
struct ResetAtStop<'a> {
    front: &'a Arc<KafkaFront>,
    remote: &'a Arc<str>,
}

impl Drop for ResetAtStop<'_> {
    fn drop(&mut self) {
        let context = self.front.context();
        if context.stopping.is_cancelled() {
            context.env.reset_at_close(self.remote.clone());
        }
    }
}

/// Reads and handles requests until the connection ends.
async fn converse<R: AsyncRead + DeferReads + Unpin, W: WritePinned>(
    front: &Arc<KafkaFront>,
    remote: &Arc<str>,
    io: R,
    responses: &mut Responses<W>,
    connection: Arc<Connection>,
    mut login: Login,
) -> Result<Infallible, End> {
    let config = &front.context().config;
    let max_request = config.kafka_max_request_bytes as usize;
    let idle = config.connections_max_idle;
    // Many clients send ApiVersions on one connection only, so the first request of another may be large.
    let limit =
        |login: &Login| if login.is_complete() { max_request } else { MAX_LOGIN_FRAME.min(max_request) };
    let mut frames = Frames::new(io, limit(&login), front.receiving.clone());
    frames.set_client(ClientName::of_address(login.permissions().identity().host.clone()));
    let mut has_produced = false;
    let mut overdraft = Overdraft::default();
    let mut refusals = RefusedBatches::default();
    let mut reset: Option<ResetAtStop<'_>> = None;
    let mut quiet_poll = None;
    let mut idle_check = pin!(tokio::time::sleep(idle));
    loop {
        responses.until_few_are_outstanding().await?;
        // Before the next frame takes room, which it would keep for as long as the client does not read.
        responses.until_little_is_unsent().await?;
        if let Some(left) = login.time_left() {
            let left = left.min(LOGIN_REQUEST);
            let mut silence = pin!(tokio::time::sleep(left));
            if !responses.during(pin!(arrive(&mut frames, silence.as_mut(), left))).await?? {
                return Err(End::Late(CloseReason::Login));
            }
        } else {
            arrive_unless_idle(&mut frames, responses, idle_check.as_mut(), idle).await?;
        }
        // The frame's part of the budget is returned once the request has been started or has its response.
        let Some((frame, held)) = frames.take() else { continue };
        // A quiet poll keeps its request outside the budget, and does not end when others wait for memory.
        let is_small = frame.len() <= SMALL_REQUEST_BYTES;
        let last_poll = quiet_poll.take().filter(|_| is_small);
        if login.is_raw() {
            let response = responses.during(Box::pin(login.handle_raw(frame)).as_mut()).await??;
            responses.push(PendingResponse::Ready(response));
            frames.set_limit(limit(&login));
            continue;
        }
        let frame_bytes = frame.len();
        let call = Call::parse(front, &connection, login.permissions(), frame)?;
        login.admit(call.key())?;
        let client = call.name();
        if **frames.client() != client {
            connection.recipient.set_client(client.clone());
            frames.set_client(client);
        }
        if reset.is_none() && call.key() == Some(ApiKey::ShareFetch) {
            reset = Some(ResetAtStop { front, remote });
        }
        has_produced |= call.key() == Some(ApiKey::Produce);
        // A node that takes the others for dead still names itself, for readers. A firewall may have misled it, so a
        // producer must try them.
        if has_produced
            && call.key() == Some(ApiKey::Metadata)
            && front.context().contacts.cut_off().is_some_and(|cut_off| !cut_off.is_replaceable)
        {
            return Err(End::CutOff);
        }
        connection.used(call.key(), &front.takeovers);
        let mut built = None;
        if let Some(bytes) = call.costly_bytes().filter(|_| login.is_complete()) {
            let part = built.insert(front.building.part(frames.client().clone()));
            responses.during(Box::pin(part.grow(bytes, bytes)).as_mut()).await?;
        }
        // Boxed, so that an idle connection needs no memory for its largest request.
        let (pending, pause) = if call.key() == Some(ApiKey::Produce) {
            let starting = Box::pin(produce::start(call, &mut overdraft, &mut refusals, frames.closed()));
            responses.during(pin!(offload::run_if(built.is_some(), starting))).await??
        } else {
            let handling: BoxFuture<'_, _> = match call.key() {
                Some(ApiKey::Fetch) => {
                    Box::pin(dispatch::fetch(call, last_poll, memory_wanted(&held, built.as_ref())))
                }
                key if login.handles(key) => Box::pin(login.handle(call)),
                _ => Box::pin(dispatch::handle(call)),
            };
            let handling = if built.is_some() { offload::run(handling).boxed() } else { handling };
            let (response, pause) = responses.during(pin!(while_connected(&mut frames, handling))).await??;
            (PendingResponse::Ready(response), pause)
        };
        drop((held, built));
        frames.set_limit(limit(&login));
        let is_large =
            matches!(&pending, PendingResponse::Ready(response) if response.len() >= LARGE_RESPONSE_BYTES);
        responses.push(pending);
        if is_large {
            // The response keeps its memory while the other connections have their turns, so the budget bounds the
            // bytes of one round. Hundreds of large writes in a row would delay the node's heartbeats until it is fenced.
            tokio::task::yield_now().await;
        }
        if login.has_failed() {
            return Err(Refusal::LoginFailed.into());
        }
        if connection.referrals.is_misdirected() {
            return Err(End::Misdirected);
        }
        if overdraft.owed().is_some() {
            responses.during(Box::pin(overdraft.repay()).as_mut()).await?;
            continue;
        }
        match pause {
            Pause::None => {}
            Pause::Throttled(throttled) => responses.during(pin!(tokio::time::sleep(throttled))).await?,
            Pause::Quiet(_) if !is_small => {}
            Pause::Quiet(poll) => {
                let until = front.context().clock.next_shared_time();
                responses.during(pin!(poll.pause(&mut frames, frame_bytes, until))).await??;
                quiet_poll = Some(poll);
            }
        }
    }
}

/// Returns a future that completes when a long poll must end, because other requests wait for the memory of its frame
/// or of its decoded lists. It allocates nothing for a request that holds neither.
fn memory_wanted<'a>(frame: &'a BudgetPart, lists: Option<&'a BudgetPart>) -> BoxFuture<'a, ()> {
    if frame.is_empty() && lists.is_none() {
        return Box::pin(std::future::pending());
    }
    Box::pin(async move {
        tokio::time::sleep(SHORTEST_POLL).await;
        let Some(lists) = lists else { return frame.wanted().await };
        tokio::select! {
            biased;
            () = frame.wanted() => {}
            () = lists.wanted() => {}
        }
    })
}

/// Waits for a whole frame, until nothing has been read or written for `idle`. The timer `check` serves all requests of
/// the connection: it is due within `idle`, and is set again only when it fires.
async fn arrive_unless_idle<R: AsyncRead + Unpin, W: WritePinned>(
    frames: &mut Frames<R>,
    responses: &mut Responses<W>,
    mut check: Pin<&mut Sleep>,
    idle: Duration,
) -> Result<(), End> {
    let since = Instant::now();
    while !responses.during(pin!(arrive(frames, check.as_mut(), receiving::RECEIVE_TIMEOUT))).await?? {
        let left = idle.saturating_sub(responses.idle_time(since));
        if left.is_zero() {
            return Err(End::Late(CloseReason::Idle));
        }
        check.set(tokio::time::sleep(left));
    }
    Ok(())
}

/// Runs the handler of a request. Meanwhile, reads at most one further request, or notices the end of the connection.
/// A large request is read only in part, so that it holds no shared memory while the handler waits.
async fn while_connected<R: AsyncRead + Unpin, T>(
    frames: &mut Frames<R>,
    mut handling: BoxFuture<'_, Result<T, Refusal>>,
) -> Result<T, End> {
    tokio::select! {
        biased;
        handled = &mut handling => return Ok(handled?),
        read = frames.read_ahead() => read?,
    };
    Ok(handling.await?)
}

/// Waits for a whole frame, and returns `false` if `silence` completes before its first byte. From then on it may take
/// `whole`, plus time for every byte received at the minimum rate. Time in which this node has no room for the frame
/// does not count.
async fn arrive<R: AsyncRead + Unpin, S: Future<Output = ()>>(
    frames: &mut Frames<R>,
    mut silence: Pin<&mut S>,
    whole: Duration,
) -> Result<bool, End> {
    let mut waited = Duration::ZERO;
    while !frames.is_ready() {
        frames.make_room().await;
        if frames.is_inside() {
            let began = Instant::now();
            let overdue = frames.overdue(waited, whole);
            tokio::select! {
                biased;
                read = frames.read_some() => read?,
                () = overdue => return Err(End::Late(CloseReason::SlowRequest)),
            };
            waited += began.elapsed();
        } else {
            tokio::select! {
                biased;
                read = frames.read_some() => read?,
                () = silence.as_mut() => return Ok(false),
            };
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::front::receiving::Budget;
    use tokio::io::AsyncWriteExt;

    /// Returns how the connection ends for a client that sends these bytes, then nothing more, and stays
    /// connected.
    fn ended(sent: &[u8]) -> Result<bool, End> {
        const SOON: Duration = Duration::from_millis(20);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let (mut client, server) = tokio::io::duplex(64);
            client.write_all(sent).await.unwrap();
            let mut frames = Frames::new(server, 100, Budget::new(1 << 20, Default::default()));
            let mut silence = pin!(tokio::time::sleep(SOON));
            arrive(&mut frames, silence.as_mut(), SOON).await
        })
    }

    #[test]
    fn a_client_that_sends_nothing_or_half_a_request_is_disconnected() {
        assert!(matches!(ended(&[]), Ok(false)));
        assert!(matches!(ended(&[0, 0]), Err(End::Late(CloseReason::SlowRequest))));
        assert!(matches!(ended(&[0, 0, 0, 2, 1]), Err(End::Late(CloseReason::SlowRequest))));
        assert!(matches!(ended(&[0, 0, 0, 2, 1, 2]), Ok(true)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_idle_time_counts_from_the_last_request() {
        const IDLE: Duration = Duration::from_secs(60);
        let (mut client, server) = tokio::io::duplex(64);
        let mut frames = Frames::new(server, 100, Budget::new(1 << 20, Default::default()));
        let mut responses = Responses::new(tokio::io::empty(), IDLE);
        let (began, mut check) = (Instant::now(), pin!(tokio::time::sleep(IDLE)));
        let send = async {
            for _ in 0..3 {
                tokio::time::sleep(IDLE * 2 / 3).await;
                client.write_all(&[0, 0, 0, 1, 1]).await.unwrap();
            }
        };
        let receive = async {
            while arrive_unless_idle(&mut frames, &mut responses, check.as_mut(), IDLE).await.is_ok() {
                assert!(frames.take().is_some());
            }
        };
        tokio::join!(send, receive);
        assert_eq!(began.elapsed(), 3 * IDLE);
    }
}
