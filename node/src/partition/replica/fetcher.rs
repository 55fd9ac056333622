//! The follower's side of replication: one task and one stream for each broker that leads partitions followed
//! here.

use super::frame::{Frame, FrameReader, FrameWriter, Limits, PREFACE};
use super::sender::Sender;
use super::{KEEP_ALIVE, SILENCE};
use crate::context::Context;
use crate::context::journal_room::{RoomReservation, WriteClass};
use crate::env::clock::every;
use crate::net;
use crate::partition::{NextFetch, Partition};
use bytes::Bytes;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use strandline_limits::Owner;
use strandline_raft::io::BoxedIo;
use strandline_record::{BrokerEpoch, BrokerId, PartitionId, TopicId, TopicPartition};
use strandline_storage::lock::Mutex;
use strandline_wire::peer::{ReplicaData, ReplicaDataPartition, ReplicaFetch, ReplicaFetchPartition};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadHalf};
use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

const OPEN_DEADLINE: Duration = Duration::from_secs(3);
const SEND_DEADLINE: Duration = Duration::from_secs(10);
/// Pause before a request is repeated that was refused because a metadata image was behind.
const ASK_LATER: Duration = Duration::from_millis(20);
const ASK_MUCH_LATER: Duration = Duration::from_secs(1);
const RECONNECT: Duration = Duration::from_millis(20);
const RECONNECT_MAX: Duration = Duration::from_millis(500);
/// A head names at most 100 000 partitions. A body holds one message of batches, or a single larger batch.
const LIMITS: Limits = Limits { head: 16 << 20, body: net::MAX_MESSAGE };

/// All fetchers of this node, by leader.
#[derive(Debug)]
pub struct Fetchers {
    context: Arc<Context>,
    fetchers: Mutex<BTreeMap<BrokerId, Arc<Fetcher>>>,
}

impl Fetchers {
    pub fn new(context: Arc<Context>) -> Arc<Self> {
        Arc::new(Fetchers { context, fetchers: Mutex::default() })
    }

    /// Sends the acknowledgements of a flush. Runs on the thread that has flushed.
    pub fn acknowledge(&self) {
        let has_news = |fetcher: &&Arc<Fetcher>| std::mem::take(&mut fetcher.state.lock().has_flushed);
        let fetchers: Vec<Arc<Fetcher>> = self.fetchers.lock().values().filter(has_news).cloned().collect();
        for fetcher in fetchers {
            // Appends must not wait for the network.
            if self.context.store.journal_pending_bytes() > 0 || !fetcher.try_send() {
                fetcher.notify.notify_one();
            }
        }
    }

    /// Adds a partition to the fetcher for `leader`, and starts that fetcher if there is none.
    pub fn attach(self: &Arc<Self>, leader: BrokerId, partition: Arc<Partition>) -> Arc<Fetcher> {
        let mut fetchers = self.fetchers.lock();
        let fetcher = fetchers.entry(leader).or_insert_with(|| {
            let fetcher = Arc::new(Fetcher {
                leader,
                state: Mutex::default(),
                notify: Notify::new(),
                round_trip_ms: AtomicU64::new(0),
                sender: Mutex::default(),
            });
            let running = crate::env::spawn(fetcher.clone().run(self.clone()));
            let env = self.context.env.clone();
            crate::env::spawn(async move {
                if running.await.is_err_and(|error| error.is_panic()) {
                    env.die("replication", &std::io::Error::other("the task panicked"));
                }
            });
            fetcher
        });
        fetcher.attach(partition);
        fetcher.clone()
    }

    /// Forgets a fetcher if it has no partitions, because its leader may have left for good. Returns whether it did.
    fn remove_if_idle(&self, fetcher: &Fetcher) -> bool {
        // Partitions are attached under this lock, so none is given to a fetcher that ends.
        let mut fetchers = self.fetchers.lock();
        let is_idle = fetcher.state.lock().partitions.is_empty();
        if is_idle {
            fetchers.remove(&fetcher.leader);
        }
        is_idle
    }

    pub fn stop(&self) {
        self.fetchers.lock().clear();
    }
}

/// Partitions that follow one leader, and those of them that have something to send to it.
#[derive(Debug)]
pub struct Fetcher {
    leader: BrokerId,
    state: Mutex<State>,
    notify: Notify,
    /// Shortest time from a request to its response on this stream.
    round_trip_ms: AtomicU64,
    /// The sending half of the open stream, which the task owns. Other threads hold this lock while they use it, so they
    /// put no request on a stream after the partitions were told of its end. Taken before the lock of a partition.
    sender: Mutex<Weak<tokio::sync::Mutex<Sender>>>,
}

#[derive(Debug, Default)]
struct State {
    partitions: BTreeMap<TopicPartition, Arc<Partition>>,
    dirty: BTreeSet<TopicPartition>,
    /// Whether `dirty` has partitions for which the task was not woken, see [`Fetcher::mark_flushed`].
    has_flushed: bool,
    /// Refused requests, repeated together after a short pause.
    later: BTreeSet<TopicPartition>,
    /// Requests to repeat after a long pause.
    much_later: BTreeSet<TopicPartition>,
    /// Partitions copied here as new replicas that wait for the limit on copying.
    delayed: BTreeSet<TopicPartition>,
    /// High watermarks of copied partitions when data last arrived.
    copied: BTreeMap<TopicPartition, i64>,
    /// Partitions that no longer follow this leader. It is told, so that it forgets their outstanding
    /// requests.
    stopped: BTreeSet<TopicPartition>,
}

impl State {
    /// Whether requests wait for a short pause, or for the limit on copying.
    fn has_paused_requests(&self) -> bool {
        !self.later.is_empty() || !self.delayed.is_empty()
    }

    fn end_short_pause(&mut self, context: &Context) {
        self.dirty.extend(std::mem::take(&mut self.later));
        if context.copying.receiving.pause().is_none() {
            self.dirty.extend(std::mem::take(&mut self.delayed));
        }
    }

    fn end_long_pause(&mut self) {
        self.dirty.extend(std::mem::take(&mut self.much_later));
    }
}

impl Fetcher {
    fn attach(&self, partition: Arc<Partition>) {
        let mut state = self.state.lock();
        let tp = partition.tp();
        state.partitions.insert(tp, partition);
        state.stopped.remove(&tp);
        state.dirty.insert(tp);
        self.notify.notify_one();
    }

    pub fn detach(&self, tp: TopicPartition) {
        let mut state = self.state.lock();
        state.partitions.remove(&tp);
        state.dirty.remove(&tp);
        state.later.remove(&tp);
        state.much_later.remove(&tp);
        state.delayed.remove(&tp);
        state.copied.remove(&tp);
        state.stopped.insert(tp);
        self.notify.notify_one();
    }

    /// Notes that the partition has a request or an acknowledgement to send.
    pub fn mark_dirty(&self, tp: TopicPartition) {
        if self.state.lock().dirty.insert(tp) {
            self.notify.notify_one();
        }
    }

    /// Like [`Fetcher::mark_dirty`], for flush listeners. One message follows when all of them have been called.
    pub fn mark_flushed(&self, tp: TopicPartition) {
        let mut state = self.state.lock();
        state.dirty.insert(tp);
        state.has_flushed = true;
    }

    /// Sends the messages of dirty partitions without waiting. `false`: the task has to do it.
    fn try_send(&self) -> bool {
        let open = self.sender.lock();
        let Some(sender) = open.upgrade() else { return false };
        sender.try_lock().is_ok_and(|mut sender| sender.try_send(|| self.gather()))
    }

    /// Notes the time from a request to its response, and returns the part that the network does not explain.
    pub fn beyond_round_trip(&self, took_ms: u64) -> u64 {
        took_ms.saturating_sub(self.round_trip_ms.fetch_min(took_ms, Ordering::Relaxed))
    }

    /// Sends the partition's next request after a long pause.
    pub fn retry_much_later(&self, tp: TopicPartition) {
        self.state.lock().much_later.insert(tp);
    }

    /// Runs until the node stops, or the fetcher has neither a stream nor partitions.
    async fn run(self: Arc<Self>, fetchers: Arc<Fetchers>) {
        let context = &fetchers.context;
        let mut pause = RECONNECT;
        while !fetchers.remove_if_idle(&self) {
            let opened = tokio::time::Instant::now();
            let ended = tokio::select! {
                biased;
                () = context.stopping.cancelled() => return,
                ended = self.stream(context) => ended,
            };
            if let Err(error) = ended {
                tracing::debug!(leader = %self.leader, %error, "replication stream ended");
            }
            *self.sender.lock() = Weak::new();
            for partition in self.all() {
                partition.disconnected(self.leader);
                self.mark_dirty(partition.tp());
            }
            pause = if opened.elapsed() > RECONNECT_MAX { RECONNECT } else { (pause * 2).min(RECONNECT_MAX) };
            tokio::select! {
                biased;
                () = context.stopping.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn all(&self) -> Vec<Arc<Partition>> {
        self.state.lock().partitions.values().cloned().collect()
    }

    /// Runs one stream until it breaks or this broker has registered again.
    async fn stream(&self, context: &Arc<Context>) -> io::Result<()> {
        let Some(epoch) = context.broker_epoch() else { return Ok(()) };
        let (reader, sender) = self.open(context, epoch).await?;
        context.failovers.cancel(self.leader);
        let ended = self.exchange(context, epoch, reader, sender).await;
        // Clients must leave a node that is only silent at once, and one that has shut down has its successors.
        let has_broken = ended.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut);
        if has_broken && context.image().is_alive(self.leader) {
            context.failovers.expect(self.leader);
        }
        ended
    }

    /// Sends requests and takes in their responses on an open stream.
    async fn exchange(
        &self,
        context: &Context,
        epoch: BrokerEpoch,
        reader: FrameReader<ReadHalf<BoxedIo>>,
        sender: Sender,
    ) -> io::Result<()> {
        let mut inbox = Inbox { reader, waiting: None };
        let sender = Arc::new(tokio::sync::Mutex::new(sender));
        *self.sender.lock() = Arc::downgrade(&sender);
        let mut much_later = every(ASK_MUCH_LATER);
        let mut later = every(ASK_LATER);
        let mut sent = Instant::now();
        let mut heard = Instant::now();
        loop {
            if context.broker_epoch() != Some(epoch) {
                return Ok(()); // The leader must see requests under the new epoch.
            }
            let has_paused_requests = self.state.lock().has_paused_requests();
            tokio::select! {
                biased;
                // First, because a busy stream always has data.
                _ = later.tick(), if has_paused_requests => self.state.lock().end_short_pause(context),
                admitted = inbox.next(context, self.leader) => {
                    let (message, _room) = admitted?;
                    heard = Instant::now();
                    self.take_in(context, message)?;
                }
                () = self.notify.notified() => {}
                // On a silent stream this also notices that the broker has registered again.
                _ = much_later.tick() => {
                    if inbox.waiting.is_none() && heard.elapsed() > SILENCE {
                        return Err(timed_out("nothing was heard from the leader's broker"));
                    }
                    self.state.lock().end_long_pause();
                }
            }
            // Held from the gathering on, so that messages are sent in the order of their content.
            let mut sender = sender.lock().await;
            let partitions = self.gather();
            if !partitions.is_empty() || sent.elapsed() >= KEEP_ALIVE {
                sender.queue(partitions);
                sent = Instant::now();
            }
            within(SEND_DEADLINE, "the leader's broker does not read", sender.flush()).await?;
        }
    }

    /// Connects to the leader, sends the first requests, and takes in its first message.
    async fn open(
        &self,
        context: &Context,
        epoch: BrokerEpoch,
    ) -> io::Result<(FrameReader<ReadHalf<BoxedIo>>, Sender)> {
        let addr = context
            .image()
            .broker(self.leader)
            .map(|broker| broker.endpoints.peer.to_string())
            .ok_or_else(|| io::Error::other(format!("broker {} is not registered", self.leader)))?;
        let blank = ReplicaFetch { broker_id: context.id.0, broker_epoch: epoch.0, ..Default::default() };
        // The leader reads these from the first message only.
        let leader_id = Some(self.leader.0);
        let cluster_id = context.cluster_id.get().map(|id| id.to_string()).unwrap_or_default();
        let mut io = context.peers.connect(&addr).await?;
        // All partitions ask again on a new stream.
        self.state.lock().delayed.clear();
        let opening = Instant::now();
        let exchange = async {
            io.write_all(&PREFACE).await?;
            let (read, write) = tokio::io::split(io);
            let mut reader = FrameReader::new(read, LIMITS);
            let mut writer = FrameWriter::new(write);
            let first = ReplicaFetch { cluster_id, leader_id, partitions: self.gather(), ..blank.clone() };
            writer.send(&first, Vec::new()).await?;
            let opened = receive(&mut reader).await?;
            Ok::<_, io::Error>((reader, writer, opened))
        };
        let (reader, writer, opened) =
            within(OPEN_DEADLINE, "the leader's broker did not open the stream", exchange).await?;
        self.round_trip_ms.store(opening.elapsed().as_millis() as u64, Ordering::Relaxed);
        self.take_in(context, opened)?;
        Ok((reader, Sender::new(writer, blank)))
    }

    /// Hands each partition its response.
    fn take_in(&self, context: &Context, message: Message) -> io::Result<()> {
        let image = context.image();
        let Message { head, mut body } = message;
        if !head.refusal.is_empty() {
            return Err(io::Error::other(head.refusal));
        }
        for response in &head.partitions {
            let size = response.batch_bytes as usize;
            if size > body.len() {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a message names more than it carries",
                ));
            }
            let batches = body.split_to(size);
            let Ok(topic) = Uuid::from_slice(&response.topic_id) else { continue };
            let tp = TopicPartition { topic: TopicId(topic), partition: PartitionId(response.partition) };
            let partition = self.state.lock().partitions.get(&tp).cloned();
            let Some(partition) = partition else { continue };
            match partition.replica_data(self.leader, response, &batches) {
                next @ (NextFetch::Now | NextFetch::AfterFlush) => {
                    let mut delay = false;
                    if super::copies(&image, tp, context.id) {
                        let end = partition.offsets().log_end.0;
                        self.count_copied(context, tp, response, end);
                        // With all visible records it may be joining the ISR, and producers wait for it.
                        let lacks_visible = end < response.high_watermark;
                        delay = lacks_visible && context.copying.receiving.pause().is_some();
                    }
                    if delay {
                        self.state.lock().delayed.insert(tp);
                    } else if next == NextFetch::Now {
                        self.state.lock().dirty.insert(tp);
                    }
                }
                NextFetch::AfterShortPause => {
                    self.state.lock().later.insert(tp);
                }
                NextFetch::AfterLongPause => {
                    self.state.lock().much_later.insert(tp);
                }
                NextFetch::None => {}
            }
        }
        Ok(())
    }

    /// Counts received bytes of a copy. Records that became visible since the last call are new, and do not count;
    /// their size is estimated from those received.
    fn count_copied(
        &self,
        context: &Context,
        tp: TopicPartition,
        response: &ReplicaDataPartition,
        log_end: i64,
    ) {
        let before = self.state.lock().copied.insert(tp, response.high_watermark);
        let new = response.high_watermark - before.unwrap_or(response.high_watermark);
        let received = (log_end - response.base_offset).max(1);
        let bytes = u64::from(response.batch_bytes);
        context.copying.receiving.spend(bytes, bytes * new.max(0) as u64 / received as u64);
    }

    /// Collects the requests and acknowledgements of all dirty partitions.
    fn gather(&self) -> Vec<ReplicaFetchPartition> {
        let (dirty, stopped): (Vec<Arc<Partition>>, BTreeSet<TopicPartition>) = {
            let mut state = self.state.lock();
            let mut dirty = std::mem::take(&mut state.dirty);
            // A flushed record makes a partition dirty; the next request waits all the same.
            dirty.retain(|tp| !state.delayed.contains(tp));
            let found = dirty.iter().filter_map(|tp| state.partitions.get(tp).cloned()).collect();
            (found, std::mem::take(&mut state.stopped))
        };
        let stops = stopped.into_iter().map(|tp| ReplicaFetchPartition {
            topic_id: bytes::Bytes::copy_from_slice(tp.topic.0.as_bytes()),
            partition: tp.partition.0,
            stop: true,
            ..Default::default()
        });
        stops.chain(dirty.iter().filter_map(|partition| partition.next_request(self.leader))).collect()
    }
}

/// The receiving half of a stream. It is not read while a message waits for room in the journal, but acknowledgements
/// are still sent.
struct Inbox {
    reader: FrameReader<ReadHalf<BoxedIo>>,
    waiting: Option<(Message, RoomReservation)>,
}

impl Inbox {
    /// Returns the next message when the journal has room for its batches. Cancel safe.
    async fn next(&mut self, context: &Context, leader: BrokerId) -> io::Result<(Message, RoomReservation)> {
        if self.waiting.is_none() {
            let message = receive(&mut self.reader).await?;
            let room =
                context.journal_room.ask(WriteClass::Replication, Owner::Node(leader.0), message.body.len());
            self.waiting = Some((message, room));
        }
        if let Some((_, room)) = &mut self.waiting {
            room.granted().await;
        }
        Ok(self.waiting.take().expect("a message was received"))
    }
}

/// A message from the leader's broker: the responses, and their batches back to back.
struct Message {
    head: ReplicaData,
    body: Bytes,
}

async fn receive<R: AsyncRead + Unpin>(reader: &mut FrameReader<R>) -> io::Result<Message> {
    let Some(Frame { head, body }) = reader.next().await? else {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the leader's broker ended the stream"));
    };
    Ok(Message { head: ReplicaData::decode(head)?, body })
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

async fn within<T>(
    deadline: Duration,
    what: &'static str,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(deadline, step).await.unwrap_or_else(|_| Err(timed_out(what)))
}
