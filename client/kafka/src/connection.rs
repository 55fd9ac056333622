//! A connection to one broker. Requests are pipelined, and responses arrive in the same order.
//!
//! ```text
//!  call ─▶ queue ─▶ writer: all that wait in one write ─▶ stream ─▶ reader: frame ─▶ the oldest call
//!                     └────────── pending, oldest first ──────────────▲
//! ```

use crate::requests::text;
use crate::{RequestError, frame};
use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc::Permit;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// Maximum number of requests that wait to be written.
const QUEUED_MAX: usize = 1024;
/// Maximum number of requests in one write.
const REQUESTS_PER_WRITE: usize = 128;

/// A call that was made, and may have been dropped since.
struct PendingCall {
    to: oneshot::Sender<Result<Bytes, RequestError>>,
    /// The end of its time limit.
    due: Instant,
}

impl PendingCall {
    fn channel(within: Duration) -> (PendingCall, oneshot::Receiver<Result<Bytes, RequestError>>) {
        let (to, receiver) = oneshot::channel();
        (PendingCall { to, due: Instant::now() + within }, receiver)
    }
}

struct OutgoingRequest {
    frame: Bytes,
    correlation: i32,
    /// `None` for a request that has no response.
    pending_call: Option<PendingCall>,
}

#[derive(Default)]
struct SharedState {
    /// Correlation ids and callers of the written requests, oldest first.
    pending: Mutex<VecDeque<(i32, PendingCall)>>,
    is_dead: AtomicBool,
}

impl SharedState {
    /// Fails all calls that wait for a response.
    fn end(&self) {
        self.is_dead.store(true, Relaxed);
        self.pending.lock().clear();
    }
}

/// A connection, which closes when it is dropped. It is dead after a missing or invalid response.
///
/// A call may be dropped while it waits. Its request is still written whole, and its response is discarded. Its time
/// limit still holds, so that impatient callers do not keep a silent connection alive.
pub struct Connection {
    client_id: StrBytes,
    queue: mpsc::Sender<OutgoingRequest>,
    next_correlation: AtomicI32,
    shared: Arc<SharedState>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Connection {
    /// Starts a writer and a reader on the stream with `spawn`, such as `tokio::spawn`. The reader has no
    /// buffer; a `BufReader` around a socket saves system calls.
    pub fn new(
        io: impl AsyncRead + AsyncWrite + Send + 'static,
        client_id: &str,
        spawn: impl Fn(BoxFuture<'static, ()>) -> JoinHandle<()>,
    ) -> Connection {
        let (reading, writing) = tokio::io::split(io);
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let shared = Arc::new(SharedState::default());
        let writer = spawn(Box::pin(write(writing, queued, shared.clone())));
        let tasks = [writer, spawn(Box::pin(read(reading, shared.clone())))];
        Connection { client_id: text(client_id), queue, next_correlation: AtomicI32::new(0), shared, tasks }
    }

    pub fn is_dead(&self) -> bool {
        let is_abandoned = |(_, pending_call): &(i32, PendingCall)| {
            pending_call.to.is_closed() && pending_call.due <= Instant::now()
        };
        if self.shared.pending.lock().front().is_some_and(is_abandoned) {
            self.shared.end();
        }
        self.shared.is_dead.load(Relaxed)
    }

    /// Tells the broker the name and version of this software, and returns the versions that it supports.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn negotiate(
        &self,
        software: &str,
        version: &str,
        within: Duration,
    ) -> Result<Versions, RequestError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(software))
            .with_client_software_version(text(version));
        self.ask_versions(3, &request, within).await
    }

    /// Returns the versions that the broker supports. Asks in version 0, which every broker understands.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn versions(&self, within: Duration) -> Result<Versions, RequestError> {
        self.ask_versions(0, &ApiVersionsRequest::default(), within).await
    }

    #[inline(never)]
    fn ask_versions<'a>(
        &'a self,
        version: i16,
        request: &'a ApiVersionsRequest,
        within: Duration,
    ) -> BoxFuture<'a, Result<Versions, RequestError>> {
        Box::pin(async move {
            let response = self.call(version, request, within).await?;
            match response.error_code {
                0 => Ok(Versions(response.api_keys)),
                code => Err(RequestError::NotSent(format!("code {code} to ApiVersions"))),
            }
        })
    }

    /// Sends a request and waits for the response. `within` limits the wait for room in the queue, and again
    /// the wait for the response.
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn call<Q: Request>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> Result<Q::Response, RequestError> {
        self.exchange(self.room(within).await, version, request, within).await
    }

    /// Like [`call`](Self::call), but queues the request before it returns, so that requests keep their order.
    /// A full queue is an error.
    pub fn begin<Q: Request>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> impl Future<Output = Result<Q::Response, RequestError>> + use<Q> {
        self.exchange(self.queue.try_reserve().map_err(not_sent), version, request, within)
    }

    /// Queues a request that has no response: `Produce` with `acks=0`.
    ///
    /// # Errors
    /// [`RequestError::NotSent`].
    pub async fn send<Q: Request>(
        &self,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> Result<(), RequestError> {
        let encode = |correlation| frame::encode(correlation, version, &self.client_id, request);
        self.enqueue(self.room(within).await?, &encode, None)
    }

    /// Like [`call`](Self::call), for version 0 of a request that `kafka-protocol` lacks in that version. `body` and the
    /// argument of `decode` have no header.
    pub(crate) async fn call_v0<T>(
        &self,
        key: ApiKey,
        body: &[u8],
        decode: impl FnOnce(Bytes) -> Option<T>,
        within: Duration,
    ) -> Result<T, RequestError> {
        let (pending_call, receiver) = PendingCall::channel(within);
        let encode = |correlation| frame::encode_v0(correlation, key, &self.client_id, body);
        self.enqueue(self.room(within).await?, &encode, Some(pending_call))?;
        // The reader has checked the correlation id, which is the whole header.
        let decode = |frame: Bytes| {
            decode(frame.slice(4..)).ok_or_else(|| RequestError::Malformed(format!("{key:?}")))
        };
        self.response(receiver, decode, within).await
    }

    async fn room(&self, within: Duration) -> Result<Permit<'_, OutgoingRequest>, RequestError> {
        match self.queue.try_reserve() {
            Ok(room) => Ok(room),
            Err(_) => timeout(within, self.queue.reserve()).await.map_err(not_sent)?.map_err(not_sent),
        }
    }

    fn exchange<Q: Request>(
        &self,
        room: Result<Permit<'_, OutgoingRequest>, RequestError>,
        version: i16,
        request: &Q,
        within: Duration,
    ) -> impl Future<Output = Result<Q::Response, RequestError>> + use<Q> {
        let (pending_call, receiver) = PendingCall::channel(within);
        let encode = |correlation| frame::encode(correlation, version, &self.client_id, request);
        let queued = room.and_then(|room| self.enqueue(room, &encode, Some(pending_call)));
        let response =
            self.response(receiver, move |bytes| Ok(frame::decode::<Q>(version, bytes)?.1), within);
        async move {
            queued?;
            response.await
        }
    }

    fn response<T, D: FnOnce(Bytes) -> Result<T, RequestError>>(
        &self,
        receiver: oneshot::Receiver<Result<Bytes, RequestError>>,
        decode: D,
        within: Duration,
    ) -> impl Future<Output = Result<T, RequestError>> + use<T, D> {
        let shared = self.shared.clone();
        let receiver = timeout(within, receiver);
        async move {
            let response = match receiver.await {
                Ok(Ok(bytes)) => bytes.and_then(decode),
                Ok(Err(_)) => Err(RequestError::NoResponse("the connection ended".to_owned())),
                Err(_) => Err(RequestError::NoResponse(format!("not within {within:?}"))),
            };
            // New requests would wait behind the missing response.
            response.inspect_err(|_| shared.is_dead.store(true, Relaxed))
        }
    }

    /// Queues the frame that `encode` returns for the next correlation id.
    fn enqueue(
        &self,
        room: Permit<'_, OutgoingRequest>,
        encode: &dyn Fn(i32) -> Result<Bytes, RequestError>,
        pending_call: Option<PendingCall>,
    ) -> Result<(), RequestError> {
        if self.is_dead() {
            return Err(not_sent("the connection has ended"));
        }
        let correlation = self.next_correlation.fetch_add(1, Relaxed);
        let frame = encode(correlation)?;
        room.send(OutgoingRequest { frame, correlation, pending_call });
        Ok(())
    }
}

/// The versions of requests that a broker supports.
#[derive(Clone, Debug)]
pub struct Versions(Vec<ApiVersion>);

impl Versions {
    /// Returns the highest of the wanted versions that the broker supports.
    pub fn choose(&self, key: ApiKey, wanted: RangeInclusive<i16>) -> Option<i16> {
        let api = self.0.iter().find(|api| api.api_key == key as i16)?;
        wanted.rev().find(|version| (api.min_version..=api.max_version).contains(version))
    }
}

fn not_sent(why: impl ToString) -> RequestError {
    RequestError::NotSent(why.to_string())
}

async fn write(
    mut io: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<OutgoingRequest>,
    shared: Arc<SharedState>,
) {
    let mut requests = Vec::new();
    let mut out = Vec::new();
    while queued.recv_many(&mut requests, REQUESTS_PER_WRITE).await > 0 {
        {
            // Callers are registered before the write, because a response may come at once. The check is
            // under the lock, so that none is added after `SharedState::end`.
            let mut pending = shared.pending.lock();
            if shared.is_dead.load(Relaxed) {
                break;
            }
            pending.extend(
                requests.iter_mut().filter_map(|one| Some((one.correlation, one.pending_call.take()?))),
            );
        }
        out.clear();
        requests.drain(..).for_each(|request| out.extend_from_slice(&request.frame));
        // TLS keeps the last bytes until the flush.
        if io.write_all(&out).await.is_err() || io.flush().await.is_err() {
            break;
        }
    }
    shared.end();
}

/// Reads responses until the stream ends, or one does not belong to the oldest request.
async fn read(mut io: impl AsyncRead + Unpin, shared: Arc<SharedState>) {
    while let Some(frame) = frame::read(&mut io).await {
        let Some((due, pending_call)) = shared.pending.lock().pop_front() else { break };
        let correlation = frame.get(..4).map(|mut bytes| bytes.get_i32());
        if correlation != Some(due) {
            let what = format!("correlation {correlation:?} where {due} was due");
            let _ = pending_call.to.send(Err(RequestError::Malformed(what)));
            break;
        }
        // The call may have been dropped.
        let _ = pending_call.to.send(Ok(frame));
    }
    shared.end();
}
