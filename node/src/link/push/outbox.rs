//! Joins the requests of many partitions into one request to their remote leader.
//!
//! A broker serves the requests of a connection one after the other, and a write takes as long as its replication. So
//! each kind of request has its own queue for each broker, and all that arrives during one request goes with the next.
//! A partition has at most one request here, which bounds the queues.

use super::{Links, pass_on_panic, remote_of};
use crate::link::remote::{Isolation, LATEST, Remote, RemoteError, Session, Target};
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use strandline_kafka::remote::Markers;
use strandline_kafka::requests::topic_name;
use strandline_record::Offset;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Version 3 introduced idempotence; version 13 needs topic ids.
pub(super) const PRODUCE_VERSIONS: RangeInclusive<i16> = 3..=11;
/// Time for which a broker may wait for its replicas, and the time that its response may take.
const REPLICATION_TIMEOUT_MS: i32 = 10_000;
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Size at which a request takes no further partition.
const REQUEST_BYTES: usize = 4 << 20;
/// Size that a partition's entry or a marker counts for.
const ENTRY_BYTES: usize = 1 << 10;

/// A request for one partition.
#[derive(Debug)]
pub(super) enum PartitionRequest {
    /// Appends a batch. The response is its offset.
    Append(Bytes),
    /// Appends markers, unless the request cannot be sent by `until`. The response has no meaning.
    Mark { markers: Markers, until: Instant },
    /// The response is the high watermark.
    End,
}

type PartitionResponse = Result<Offset, RemoteError>;
/// Broker and kind of request.
type QueueKey = (i32, u8);

struct Job {
    topic: Arc<str>,
    partition: i32,
    ask: PartitionRequest,
    response: oneshot::Sender<PartitionResponse>,
}

/// The partitions' end of the outbox.
pub(super) struct Outbox(mpsc::UnboundedSender<(i32, Job)>);

/// The end that sends the requests.
pub(super) struct Dispatcher {
    links: Arc<Links>,
    name: Arc<str>,
    jobs: mpsc::UnboundedReceiver<(i32, Job)>,
}

#[derive(Default)]
struct RequestQueue {
    waiting: VecDeque<Job>,
    session: Option<Session>,
    is_busy: bool,
}

impl Outbox {
    pub fn new(links: Arc<Links>, name: Arc<str>) -> (Outbox, Dispatcher) {
        let (sender, jobs) = mpsc::unbounded_channel();
        (Outbox(sender), Dispatcher { links, name, jobs })
    }

    /// Sends a request to the partition's leader, once.
    pub async fn ask(
        &self,
        remote: &Remote,
        (topic, partition): (&Arc<str>, i32),
        ask: PartitionRequest,
    ) -> PartitionResponse {
        let broker = remote.leader(topic, partition).await?;
        let (response, receiver) = oneshot::channel();
        // A job that is dropped has no response.
        let _ = self.0.send((broker, Job { topic: topic.clone(), partition, ask, response }));
        let response = receiver.await.unwrap_or(Err(NO_RESPONSE));
        if response.as_ref().is_err_and(RemoteError::is_transient) {
            remote.forget(Target::Leader(topic, partition));
        }
        response
    }
}

/// The result for a partition that a response leaves out.
pub(super) const NO_RESPONSE: RemoteError = RemoteError::Code(ResponseError::RequestTimedOut);

impl PartitionRequest {
    fn kind(&self) -> u8 {
        match self {
            PartitionRequest::Append(_) => 0,
            PartitionRequest::Mark { .. } => 1,
            PartitionRequest::End => 2,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            PartitionRequest::Append(batch) => ENTRY_BYTES + batch.len(),
            PartitionRequest::Mark { markers, .. } => ENTRY_BYTES * markers.count,
            PartitionRequest::End => ENTRY_BYTES,
        }
    }
}

impl Dispatcher {
    pub async fn run(mut self) {
        let mut queues = BTreeMap::<QueueKey, RequestQueue>::new();
        let mut requests = JoinSet::new();
        let mut arrived = Vec::new();
        loop {
            tokio::select! {
                biased;
                Some(ended) = requests.join_next() => match ended {
                    Ok((key, session)) => {
                        let queue = queues.entry(key).or_default();
                        (queue.session, queue.is_busy) = (session, false);
                    }
                    Err(error) => pass_on_panic(Err(error)),
                },
                count = self.jobs.recv_many(&mut arrived, usize::MAX) => if count == 0 { return },
            }
            arrived.extend(std::iter::from_fn(|| self.jobs.try_recv().ok()));
            for (broker, job) in arrived.drain(..) {
                queues.entry((broker, job.ask.kind())).or_default().waiting.push_back(job);
            }
            for (&key, queue) in
                queues.iter_mut().filter(|(_, queue)| !queue.is_busy && !queue.waiting.is_empty())
            {
                let remote = remote_of(&self.links, &self.name);
                let jobs = queue.take();
                let mut session = queue.session.take();
                queue.is_busy = true;
                requests.spawn(async move {
                    deliver(remote, key.0, &mut session, jobs).await;
                    (key, session)
                });
            }
            queues.retain(|_, queue| queue.is_busy || queue.session.as_ref().is_some_and(|it| !it.is_dead()));
        }
    }
}

impl RequestQueue {
    /// Takes the jobs of the next request; at least one.
    fn take(&mut self) -> Vec<Job> {
        let mut bytes = 0;
        let fits = |job: &&Job| {
            let had_room = bytes < REQUEST_BYTES;
            bytes += job.ask.bytes();
            had_room
        };
        let count = self.waiting.iter().take_while(fits).count();
        self.waiting.drain(..count).collect()
    }
}

/// Sends jobs of one kind in one request, and passes each its response.
async fn deliver(
    remote: Result<Arc<Remote>, RemoteError>,
    broker: i32,
    session: &mut Option<Session>,
    mut jobs: Vec<Job>,
) {
    let responses = async {
        let remote = remote?;
        if matches!(jobs[0].ask, PartitionRequest::End) {
            let partitions: Vec<_> = jobs.iter().map(|job| (&*job.topic, job.partition)).collect();
            let ends = remote.list_offsets(&partitions, LATEST, Isolation::Uncommitted).await;
            return Ok(ends.into_iter().map(|end| end.map(|end| Offset(end.offset))).collect());
        }
        let open = match session.take().filter(|session| !session.is_dead()) {
            Some(open) => open,
            None => remote.connect(broker).await?,
        };
        let is_late =
            |job: &Job| matches!(job.ask, PartitionRequest::Mark { until, .. } if Instant::now() >= until);
        // The task of an ended leadership waits for no response.
        for job in jobs.extract_if(.., |job| job.response.is_closed() || is_late(job)) {
            let late = RemoteError::unreachable(open.address(), "the request could not be sent in time");
            let _ = job.response.send(Err(late));
        }
        let responses = match jobs.first().map(|job| &job.ask) {
            None => Vec::new(),
            Some(PartitionRequest::Append(_)) => append(&open, &jobs).await?,
            Some(_) => mark(&open, &jobs).await?,
        };
        *session = Some(open);
        Ok::<Vec<PartitionResponse>, RemoteError>(responses)
    };
    let responses = responses.await.unwrap_or_else(|error| vec![Err(error); jobs.len()]);
    for (job, response) in jobs.into_iter().zip(responses) {
        let _ = job.response.send(response);
    }
}

async fn append(session: &Session, jobs: &[Job]) -> Result<Vec<PartitionResponse>, RemoteError> {
    let mut topics = BTreeMap::<&str, Vec<PartitionProduceData>>::new();
    for job in jobs {
        let PartitionRequest::Append(batch) = &job.ask else { continue };
        let data =
            PartitionProduceData::default().with_index(job.partition).with_records(Some(batch.clone()));
        topics.entry(&job.topic).or_default().push(data);
    }
    let topic =
        |(name, data)| TopicProduceData::default().with_name(topic_name(name)).with_partition_data(data);
    let request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(REPLICATION_TIMEOUT_MS)
        .with_topic_data(topics.into_iter().map(topic).collect());
    let response =
        session.call(session.version::<ProduceRequest>(PRODUCE_VERSIONS)?, &request, PRODUCE_TIMEOUT).await?;
    let mut responses = BTreeMap::new();
    for topic in &response.responses {
        for one in &topic.partition_responses {
            let appended = RemoteError::check(one.error_code).map(|()| Offset(one.base_offset));
            responses.insert((topic.name.as_str(), one.index), appended);
        }
    }
    Ok(jobs
        .iter()
        .map(|job| responses.remove(&(&*job.topic, job.partition)).unwrap_or(Err(NO_RESPONSE)))
        .collect())
}

async fn mark(session: &Session, jobs: &[Job]) -> Result<Vec<PartitionResponse>, RemoteError> {
    let mut wanted = Vec::new();
    for job in jobs {
        let PartitionRequest::Mark { markers, .. } = job.ask else { continue };
        wanted.push((&*job.topic, job.partition, markers));
    }
    let written = session.write_markers(&wanted).await?;
    Ok(written.into_iter().map(|written| written.map(|()| Offset::ZERO)).collect())
}
