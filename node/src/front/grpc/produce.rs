//! The produce stream: requests are decoded and appended on the same task, and get their responses as their batches
//! become durable. Three limits slow down a client that is too fast: the quota of its user, the requests in flight on
//! the stream, and the room in the node's journal. Beyond any of them the stream is not read, so that HTTP/2 flow
//! control stops the client.

use super::body::Pause;
use super::login::{Login, login_ended};
use super::response::Reply;
use super::stream_permissions::StreamPermissions;
use super::{LONG_LIST, MAX_LISTED, convert};
use crate::access::quota::Traffic;
use crate::context::Context;
use crate::context::meters::SentVolume;
use crate::error::ServeError;
use crate::front::spans;
use crate::net;
use crate::partition::{Acks, ProduceCall, ProduceResult, TransactionFlow};
use crate::service::{Appends, Overdraft, Service};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::Map;
use http_body::{Body as _, Frame};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::offload;
use strandline_metadata::AclOperation;
use strandline_wire::produce::{PATH, RequestDecoder};
use strandline_wire::v1;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;

/// Maximum requests of one stream that have no response yet, or whose responses the client has not read.
const MAX_IN_FLIGHT: usize = 256;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest time for which a request waits because of the client's quota. The SDK gives up after 10 s and
/// more.
pub(super) const MAX_THROTTLE: Duration = Duration::from_secs(8);
/// Time for open requests to complete when a stream ends with an error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The body of a produce stream, which this module reads itself. tonic gets an empty body instead.
#[derive(Clone)]
pub struct RequestBody(Arc<Mutex<Option<Body>>>);

/// Moves the body of a produce stream aside for [`serve`], before the request reaches the service.
pub fn keep_body(mut request: http::Request<Body>) -> http::Request<Body> {
    if request.uri().path() == PATH {
        let body = std::mem::replace(request.body_mut(), Body::empty());
        request.extensions_mut().insert(RequestBody(Arc::new(Mutex::new(Some(body)))));
    }
    request
}

/// Returns the body that [`keep_body`] moved aside.
pub fn kept_body<T>(request: &mut tonic::Request<T>) -> Result<(Body, Pause), Status> {
    let kept = request.extensions_mut().remove::<RequestBody>();
    let pause = request.extensions_mut().remove::<Pause>();
    kept.and_then(|body| body.0.lock().take())
        .zip(pause)
        .ok_or_else(|| Status::internal("the request has no body"))
}

/// A response, and the in-flight slot that its request holds until tonic takes the response.
type QueuedResponse = Result<(v1::ProduceResponse, OwnedSemaphorePermit), Status>;
pub type Responses =
    Map<ReceiverStream<QueuedResponse>, fn(QueuedResponse) -> Result<v1::ProduceResponse, Status>>;

/// Reads requests from a body.
struct Reader {
    body: Body,
    pause: Pause,
    requests: RequestDecoder,
}

impl Reader {
    /// Returns the next request, or `None` when the client has ended the stream.
    async fn next(&mut self) -> Result<Option<v1::ProduceRequest>, Status> {
        loop {
            if let Some(request) = self.requests.take()? {
                return Ok(Some(request));
            }
            let frame = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await.transpose()?;
            match frame.map(Frame::into_data) {
                Some(Ok(data)) => self.requests.push(data),
                // Trailers, or the end of the stream.
                Some(Err(_)) | None if self.requests.is_between_requests() => return Ok(None),
                Some(Err(_)) | None => {
                    return Err(Status::invalid_argument("the stream ended inside a request"));
                }
            }
        }
    }
}

/// Serves one stream until the client ends it. Returns the responses.
pub fn serve(login: Login, (body, pause): (Body, Pause)) -> Responses {
    let requests = Reader { body, pause, requests: RequestDecoder::new(net::MAX_MESSAGE) };
    let in_flight = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    // Each request holds a permit until its response has left the channel, so there is always room for it and
    // for a last error.
    let (tx, rx) = mpsc::channel(MAX_IN_FLIGHT + 1);
    crate::env::spawn(async move {
        let stopping = login.caller.context().stopping.clone();
        let serving = async {
            let ended = read(login, requests, &in_flight, &tx).await;
            if ended.is_err() {
                // The open requests get their responses first, so that the client knows their outcome.
                let all_responded = in_flight.acquire_many(MAX_IN_FLIGHT as u32);
                let _ = tokio::time::timeout(DRAIN_TIMEOUT, all_responded).await;
            }
            ended
        };
        let ended = tokio::select! {
            biased;
            () = stopping.cancelled() => Err(Status::unavailable("this node is shutting down")),
            ended = serving => ended,
        };
        if let Err(status) = ended {
            // Fails only when the client is gone.
            let _ = tx.try_send(Err(status));
        }
    });
    let take: fn(QueuedResponse) -> _ = |queued| queued.map(|(response, _)| response);
    ReceiverStream::new(rx).map(take)
}

/// Reads requests and starts them, one after the other, until the client ends the stream or its login expires.
async fn read(
    login: Login,
    mut requests: Reader,
    in_flight: &Arc<Semaphore>,
    tx: &mpsc::Sender<QueuedResponse>,
) -> Result<(), Status> {
    let service = login.caller.service.clone();
    let mut expired = pin!(login.expired());
    let mut permissions = StreamPermissions::new(login, AclOperation::Write);
    let mut overdraft = Overdraft::default();
    loop {
        // The stream gives up its memory for requests while it waits for its quota, or for its client to take responses.
        if overdraft.owed().is_some() || in_flight.available_permits() == 0 {
            requests.pause.begin(&mut requests.body).await;
            let resumed = async {
                overdraft.repay().await;
                drop(in_flight.acquire().await);
            };
            tokio::select! {
                biased;
                () = &mut expired => return Err(login_ended()),
                () = resumed => {}
                () = tx.closed() => return Ok(()),
            }
        }
        let admitted = {
            let admitting =
                pin!(admit(&service, &mut requests, &mut permissions, &mut overdraft, in_flight, tx));
            tokio::select! {
                biased;
                () = &mut expired => return Err(login_ended()),
                admitted = offload::on_demand(admitting) => admitted?,
            }
        };
        let Some(admitted) = admitted else { return Ok(()) };
        // The end of the login does not interrupt this: some batches may be appended while one waits for a schema.
        let is_long = admitted.request.partitions.len() > LONG_LIST;
        if offload::run_if(is_long, pin!(start(&service, &mut permissions, admitted, tx))).await.is_break() {
            return Ok(());
        }
    }
}

/// A request that has waited for its quota and for a slot on the stream.
struct AdmittedRequest {
    request: v1::ProduceRequest,
    /// Set if the user's quota refuses the request.
    refusal: Option<ServeError>,
    span: spans::Request,
    responder: Responder,
}

/// Sends the response to one request, and holds the request's slot on the stream until then.
struct Responder {
    context: Arc<Context>,
    began: Instant,
    /// The time for which the client's next request may have to wait for its quota.
    throttle: Duration,
    tx: mpsc::Sender<QueuedResponse>,
    slot: OwnedSemaphorePermit,
}

impl Responder {
    fn send(self, request_id: u64, partitions: Vec<v1::ProducePartitionResult>) {
        let throttle_ms = u32::try_from(self.throttle.as_millis()).unwrap_or(u32::MAX);
        let response = v1::ProduceResponse { request_id, partitions, throttle_ms };
        self.context.meters.grpc.produce.took.record(self.began.elapsed());
        // Fails only when the client is gone.
        let _ = self.tx.try_send(Ok((response, self.slot)));
    }
}

/// Reads the next request, and waits for the user's quota and for a slot on the stream. Returns `None` if
/// the client has ended the stream or is gone.
async fn admit(
    service: &Service,
    requests: &mut Reader,
    permissions: &mut StreamPermissions,
    overdraft: &mut Overdraft,
    in_flight: &Arc<Semaphore>,
    tx: &mpsc::Sender<QueuedResponse>,
) -> Result<Option<AdmittedRequest>, Status> {
    let Some(request) = requests.next().await? else { return Ok(None) };
    permissions.renew().await?;

    // Before the request has an effect, so that a client that gives up may send it again.
    let caller = &permissions.login.caller;
    let limit = timeout_of(request.timeout_ms).min(MAX_THROTTLE);
    let bytes: usize = request.partitions.iter().map(|p| p.batches.len()).sum();
    let unacknowledged = if request.acks() == v1::Acks::NoAcks { Some(&mut *overdraft) } else { None };
    let quota_delay = tokio::select! {
        biased;
        quota_delay = caller.admit_write(bytes, limit, unacknowledged, requests.pause.memory_wanted()) => quota_delay,
        // The client has given up, and sends these requests again on another stream.
        () = tx.closed() => return Ok(None),
    };

    let written = request.partitions.iter().flat_map(|p| convert::topic_partition(&p.topic_id, p.partition));
    let delay = quota_delay.as_ref().ok().map(|quota_delay| quota_delay.wait);
    caller.report_quota(Traffic::Produced, delay, written.map(|tp| tp.topic));

    let began = Instant::now();
    let slot = in_flight.clone().acquire_owned().await.map_err(|_| Status::internal("closed"))?;
    let span = spans::Request::produce("grpc", request.partitions.len(), bytes);
    span.record_topic(&service.broker, || {
        let first = request.partitions.first()?;
        convert::topic_partition(&first.topic_id, first.partition).ok()
    });

    // Other clients of the user add to the debt, so the next request may wait as long as this one did.
    let mut throttle = match &quota_delay {
        Ok(quota_delay) => quota_delay.throttle.min(MAX_THROTTLE),
        Err(_) => MAX_THROTTLE,
    };
    throttle += overdraft.owed().unwrap_or_default();
    let responder = Responder { context: service.context().clone(), began, throttle, tx: tx.clone(), slot };
    Ok(Some(AdmittedRequest { request, refusal: quota_delay.err(), span, responder }))
}

pub(super) fn timeout_of(timeout_ms: u32) -> Duration {
    match timeout_ms {
        0 => DEFAULT_TIMEOUT,
        ms => Duration::from_millis(u64::from(ms)),
    }
}

/// Appends the batches of a request. Breaks if the client has gone while the request waited for room in the journal.
async fn start(
    service: &Service,
    permissions: &mut StreamPermissions,
    admitted: AdmittedRequest,
    tx: &mpsc::Sender<QueuedResponse>,
) -> ControlFlow<()> {
    let AdmittedRequest { request, mut refusal, span, responder } = admitted;
    let request_id = request.request_id;
    let count = request.partitions.len();
    if count == 0 || count > MAX_LISTED {
        let why = format!("a produce request has 1 to {MAX_LISTED} batches, not {count}");
        refusal = Some(ServeError::InvalidRequest(why));
    }
    if let Some(problem) = refusal {
        let failed = v1::ProducePartitionResult::failed(convert::error(service.context(), &problem));
        let partitions = match count {
            0 => vec![failed],
            // Clients find the batches that have failed by their partitions.
            _ => request
                .partitions
                .iter()
                .map(|p| v1::ProducePartitionResult {
                    topic_id: Bytes::copy_from_slice(&p.topic_id),
                    partition: p.partition,
                    ..failed.clone()
                })
                .collect(),
        };
        responder.send(request_id, partitions);
        return ControlFlow::Continue(());
    }
    let acks = match request.acks() {
        v1::Acks::All => Acks::All,
        v1::Acks::Leader => Acks::Leader,
        v1::Acks::NoAcks => Acks::None,
    };
    // Copied, because a slice would keep the whole received buffer in memory until the response.
    let names: Vec<(Bytes, i32, SentVolume)> = request
        .partitions
        .iter()
        .map(|p| (Bytes::copy_from_slice(&p.topic_id), p.partition, SentVolume::of(&p.batches)))
        .collect();
    let shared_service = permissions.login.caller.service.clone();
    let done = Box::new(move |results: Vec<ProduceResult>| {
        span.produced(&results);
        let partitions = names
            .into_iter()
            .zip(results)
            .map(|((topic_id, partition, sent), result)| {
                if let Ok(produced) = &result
                    && !produced.duplicate
                {
                    shared_service.context().meters.grpc.produce.produced(sent, produced.repeats.len());
                }
                wire_result(&shared_service, topic_id, partition, result)
            })
            .collect();
        responder.send(request_id, partitions);
    });
    let mut appends =
        Appends::new(service, acks, timeout_of(request.timeout_ms), ProduceCall::new(count, done));
    let refusal = if request.transactional_id.is_empty() {
        None
    } else {
        enlist(&mut appends, permissions, &request).await.err()
    };
    let bytes = request.partitions.iter().map(|wanted| wanted.batches.len()).sum();
    let first = &request.partitions[0];
    let first = convert::topic_partition(&first.topic_id, first.partition).ok();
    if !appends.admit(permissions.login.caller.name(), bytes, first, tx.closed()).await {
        return ControlFlow::Break(());
    }
    for wanted in request.partitions {
        let to = match &refusal {
            None => permissions.partition(&wanted.topic_id, wanted.partition),
            Some(refusal) => Err(refusal.clone()),
        };
        appends.append(to, convert::epoch_of(wanted.leader_epoch), wanted.batches).await;
    }
    ControlFlow::Continue(())
}

/// Adds the partitions that the client may write to, to its transaction. An error refuses all batches.
async fn enlist(
    appends: &mut Appends<'_>,
    permissions: &mut StreamPermissions,
    request: &v1::ProduceRequest,
) -> Result<(), ServeError> {
    permissions.login.caller.may_transact(&request.transactional_id)?;
    let mut allowed = Vec::with_capacity(request.partitions.len());
    for wanted in &request.partitions {
        allowed.extend(
            permissions.partition(&wanted.topic_id, wanted.partition).map(|tp| (tp, &wanted.batches)),
        );
    }
    appends.enlist(TransactionFlow::Implicit, &request.transactional_id, allowed.into_iter()).await;
    Ok(())
}

fn wire_result(
    service: &Service,
    topic_id: Bytes,
    partition: i32,
    result: ProduceResult,
) -> v1::ProducePartitionResult {
    match result {
        Ok(produced) => v1::ProducePartitionResult {
            topic_id,
            partition,
            error: None,
            base_offset: produced.base_offset.0,
            log_append_time_ms: produced.log_append_time_ms.unwrap_or(-1),
            duplicate: produced.duplicate,
            log_start_offset: produced.log_start.0,
            repeats: produced
                .repeats
                .iter()
                .map(|repeat| v1::RepeatedRecord { index: repeat.index, first_offset: repeat.first.0 })
                .collect(),
        },
        Err(error) => v1::ProducePartitionResult {
            topic_id,
            partition,
            ..Reply::failed(convert::redirect(service, &error))
        },
    }
}
