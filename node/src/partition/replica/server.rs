//! The leader's side of replication: one task per stream, which receives requests and sends data
//! concurrently, so that neither waits for the other.

use super::frame::{Frame, FrameReader, FrameWriter, Limits};
use super::ready_queue::ReadyQueue;
use super::session::{MAX_MESSAGE_BYTES, ReplicaSession};
use super::{KEEP_ALIVE, SILENCE};
use crate::context::Context;
use crate::context::throttle::Throttle;
use crate::partition::broker::Broker;
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use strandline_raft::io::BoxedIo;
use strandline_record::{BrokerEpoch, BrokerId, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::{ReplicaData, ReplicaDataPartition, ReplicaFetch, ReplicaFetchPartition};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

const FIRST_MESSAGE_DEADLINE: Duration = Duration::from_secs(5);
/// Time limit for sending a refusal.
const REFUSAL_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum partitions named in one message.
const MAX_PARTITIONS: usize = 100_000;
/// Maximum responses without data that wait for a follower that does not read them.
const MAX_PENDING_RESPONSES: usize = 2 * MAX_PARTITIONS;
/// Maximum bytes of one partition in a message, so that a busy partition does not delay the others.
const MAX_PARTITION_BYTES: usize = 1 << 20;
/// Requests carry no batches.
const LIMITS: Limits = Limits { head: MAX_PARTITIONS * 80, body: 0 };

/// Serves one follower's stream, after its preface, until it ends.
pub async fn serve(broker: Arc<Broker>, io: BoxedIo) -> io::Result<()> {
    let (read, write) = tokio::io::split(io);
    let mut reader = FrameReader::new(read, LIMITS);
    let mut writer = FrameWriter::new(write);
    let first = tokio::time::timeout(FIRST_MESSAGE_DEADLINE, receive(&mut reader))
        .await
        .map_err(|_| timed_out("a replication stream begins with a request"))??
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    if let Some(refusal) = refused(broker.context(), &first) {
        let response = ReplicaData { refusal: refusal.clone(), ..Default::default() };
        let _ = tokio::time::timeout(REFUSAL_DEADLINE, writer.send(&response, Vec::new())).await;
        return Err(io::Error::other(refusal));
    }
    let session = Arc::new(ReplicaSession::new(BrokerId(first.broker_id), BrokerEpoch(first.broker_epoch)));
    tracing::debug!(follower = %session.broker, "replication stream open");
    let mut requests =
        RequestReader { broker: broker.clone(), session: session.clone(), seen: BTreeSet::new() };
    let mut data =
        ResponseWriter { broker, session, ready_queue: ReadyQueue::default(), copied: BTreeMap::new() };
    tokio::select! {
        biased;
        ended = requests.take_in(first, &mut reader) => ended,
        ended = data.send_out(&mut writer) => ended,
    }
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

async fn receive<R: AsyncRead + Unpin>(reader: &mut FrameReader<R>) -> io::Result<Option<ReplicaFetch>> {
    match reader.next().await? {
        Some(Frame { head, .. }) => Ok(Some(ReplicaFetch::decode(head)?)),
        None => Ok(None),
    }
}

fn refused(context: &Context, first: &ReplicaFetch) -> Option<String> {
    if let Some(wanted) = first.leader_id.filter(|wanted| *wanted != context.id.0) {
        return Some(format!("this is node {}, not node {wanted}", context.id));
    }
    let mine = context.cluster_id.get().map(|id| id.to_string()).unwrap_or_default();
    (first.cluster_id != mine)
        .then(|| format!("this node belongs to cluster {mine}, the follower to cluster {}", first.cluster_id))
}

/// Reads the follower's requests. When this is dropped, the partitions forget the stream.
struct RequestReader {
    broker: Arc<Broker>,
    session: Arc<ReplicaSession>,
    seen: BTreeSet<TopicPartition>,
}

impl RequestReader {
    async fn take_in<R: AsyncRead + Unpin>(
        &mut self,
        first: ReplicaFetch,
        reader: &mut FrameReader<R>,
    ) -> io::Result<()> {
        let mut next = Some(first);
        // Postponing a timer is cheaper than starting one for each message.
        let mut silence = pin!(sleep(SILENCE));
        while let Some(message) = next {
            if message.partitions.len() > MAX_PARTITIONS
                || self.session.pending_responses() > MAX_PENDING_RESPONSES
            {
                return Err(io::Error::other("the follower sends requests but does not read the responses"));
            }
            if message.broker_epoch != self.session.broker_epoch.0 {
                return Ok(()); // A newer registration opens a new stream.
            }
            for fetch in &message.partitions {
                self.take(fetch);
            }
            silence.as_mut().reset(Instant::now() + SILENCE);
            next = tokio::select! {
                biased;
                received = receive(reader) => received?,
                () = silence.as_mut() => return Err(timed_out("nothing was heard from the follower")),
            };
        }
        Ok(())
    }

    fn take(&mut self, fetch: &ReplicaFetchPartition) {
        let Ok(topic) = Uuid::from_slice(&fetch.topic_id) else { return };
        let tp = TopicPartition { topic: TopicId(topic), partition: PartitionId(fetch.partition) };
        match self.broker.partition(tp) {
            Some(partition) => {
                self.seen.insert(tp);
                partition.replica_fetch(&self.session, fetch);
            }
            None => self.session.respond(unknown(fetch)),
        }
    }
}

impl Drop for RequestReader {
    fn drop(&mut self) {
        for tp in &self.seen {
            if let Some(partition) = self.broker.partition(*tp) {
                partition.forget_follower(&self.session);
            }
        }
    }
}

fn unknown(fetch: &ReplicaFetchPartition) -> ReplicaDataPartition {
    ReplicaDataPartition {
        topic_id: fetch.topic_id.clone(),
        partition: fetch.partition,
        leader_epoch: fetch.leader_epoch,
        number: fetch.number,
        outcome: strandline_wire::peer::replica_data_partition::Outcome::NotLeader as i32,
        ..Default::default()
    }
}

/// Builds messages whenever the connection has room for one.
struct ResponseWriter {
    broker: Arc<Broker>,
    session: Arc<ReplicaSession>,
    ready_queue: ReadyQueue,
    /// Partitions that the follower copies as a new replica, with the size of their log when they were last sent.
    copied: BTreeMap<TopicPartition, u64>,
}

impl ResponseWriter {
    async fn send_out<W: AsyncWrite + Unpin>(&mut self, writer: &mut FrameWriter<W>) -> io::Result<()> {
        // An empty message tells the follower that the stream is open.
        writer.send(&ReplicaData::default(), Vec::new()).await?;
        let mut keep_alive = pin!(sleep(KEEP_ALIVE));
        loop {
            keep_alive.as_mut().reset(Instant::now() + KEEP_ALIVE);
            let (head, batches) = tokio::select! {
                biased;
                message = self.next() => message,
                () = keep_alive.as_mut() => (ReplicaData::default(), Vec::new()),
            };
            // Waits for a follower that does not read. The stream ends if the follower does not send anything
            // either.
            writer.send(&head, batches).await?;
        }
    }

    fn limit(&self) -> &Throttle {
        &self.broker.context().copying.sending
    }

    /// Waits until a partition has something to send, or may be copied again. Cancel safe.
    async fn wait(&self) {
        let pause = self.ready_queue.has_delayed().then(|| self.limit().pause().unwrap_or_default());
        tokio::select! {
            biased;
            () = self.session.changed() => {}
            () = async { sleep(pause.unwrap_or_default()).await }, if pause.is_some() => {}
        }
    }

    /// Counts sent bytes of a copy, without what was appended to the log since the last call.
    fn count_copied(&mut self, tp: TopicPartition, size: u64, sent: u64) {
        let before = self.copied.insert(tp, size).unwrap_or(size);
        self.limit().spend(sent, size.saturating_sub(before));
    }

    /// Waits for the next message, and returns its head and its batches. Cancel safe.
    async fn next(&mut self) -> (ReplicaData, Vec<Bytes>) {
        loop {
            if self.ready_queue.is_empty() {
                self.wait().await;
            }
            let ready = self.session.take();
            self.ready_queue.add(ready.partitions);
            let mut partitions = ready.responses;
            let mut batches = Vec::new();
            self.add_ready_partitions(&mut partitions, &mut batches);
            if !partitions.is_empty() {
                return (ReplicaData { partitions, ..Default::default() }, batches);
            }
        }
    }

    /// Adds the responses and batches of the ready partitions to a message, in turns, until it is full.
    fn add_ready_partitions(&mut self, partitions: &mut Vec<ReplicaDataPartition>, batches: &mut Vec<Bytes>) {
        let broker = self.broker.clone();
        let image = broker.context().image();
        let limit = &broker.context().copying.sending;
        self.ready_queue.begin_message(limit);
        let mut bytes = 0;
        while bytes < MAX_MESSAGE_BYTES {
            let Some(tp) = self.ready_queue.next(limit) else { break };
            let Some(partition) = broker.partition(tp) else { continue };
            let copies = super::copies(&image, tp, self.session.broker);
            if copies && limit.pause().is_some() && partition.may_delay_copy(&image, &self.session) {
                self.ready_queue.delay(tp);
                continue;
            }
            let room = MAX_PARTITION_BYTES.min(MAX_MESSAGE_BYTES - bytes);
            let Some((response, read)) = partition.take_replica_data(&self.session, room) else { continue };
            bytes += response.batch_bytes as usize;
            self.ready_queue.served(tp, response.batch_bytes as usize);
            if copies {
                let (log_bytes, _) = partition.size_and_lag();
                self.count_copied(tp, log_bytes, response.batch_bytes.into());
            } else {
                self.copied.remove(&tp);
            }
            partitions.push(response);
            batches.extend(read);
        }
    }
}
