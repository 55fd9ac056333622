//! Samples of this node's delays, and pings to the other nodes. `core::delays` and `core::contact` judge them.
//!
//! ```text
//!   late ticks, the journal's progress ─┬─▶ heartbeat ─▶ the controller marks slow nodes
//!   pings ──────────────────────────────┴─▶ cut off? ──▶ leaders and fronts send clients away
//! ```

use crate::context::Context;
use crate::env::clock::every;
use crate::membership::session::{overtake, peer_address};
use crate::net::peers::is_misdirected;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::contact::{Pong, Reachability};
use strandline_record::BrokerId;
use strandline_wire::peer::{PingReply, PingRequest};

/// Time for a connection and a round trip on a slow network.
const PING_DEADLINE: Duration = Duration::from_secs(8);
/// Longest interval between pings. Each second needs a sample.
const PING_INTERVAL_MAX: Duration = Duration::from_secs(1);
const PROBLEM: &str = "majority:cut-off";

/// Takes the samples at each tick of the node.
#[derive(Debug)]
pub struct Sampler {
    tick_ms: u64,
    last_ms: u64,
    /// The journal's durable entries, and the number and total seconds of its syncs, at the last tick.
    entries: u64,
    syncs: (u64, f64),
    /// Time for which entries have waited while none became durable.
    journal_stands_ms: Option<u64>,
}

impl Sampler {
    pub fn new(tick: Duration, now_ms: u64) -> Self {
        let tick_ms = tick.as_millis() as u64;
        Sampler { tick_ms, last_ms: now_ms, entries: 0, syncs: (0, 0.0), journal_stands_ms: None }
    }

    pub fn tick(&mut self, context: &Context) {
        let now_ms = context.now_ms();
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_ms, now_ms));
        let paused_ms = passed_ms.saturating_sub(self.tick_ms);
        let ran_ms = passed_ms - paused_ms;
        let disk_ms = self.disk_wait_ms(context, ran_ms, paused_ms);
        let index = context.image().index;
        let cut_off = {
            let measured = &mut *context.contacts.measured.lock();
            measured.pauses.record_pause(paused_ms, now_ms);
            if let Some(disk_ms) = disk_ms {
                measured.disk.record_ongoing(disk_ms, now_ms);
            }
            measured.others.values_mut().for_each(|contact| contact.tick(ran_ms, index, now_ms));
            let reach = Reachability {
                me: context.id,
                contacts: &measured.others,
                voters: &measured.voters,
                session_timeout_ms: context.config.broker_session_timeout.as_millis() as u64,
            };
            measured.has_majority = reach.has_majority();
            // The others count from the last heartbeat, so they can fence this node before it considers itself cut off.
            let early = Reachability { session_timeout_ms: reach.session_timeout_ms / 2, ..reach };
            measured.may_be_cut_off = early.cut_off(false, now_ms).is_some();
            reach.cut_off(context.disk.is_stalled(), now_ms)
        };
        match cut_off {
            Some(_) => context.problems.set_unlisted(
                PROBLEM,
                "this node is cut off from the cluster, and refuses writes to partitions that another node may lead; \
                 check the other nodes and the network to them",
            ),
            None => context.problems.clear(PROBLEM),
        }
        context.contacts.set_cut_off(cut_off);
    }

    /// The mean time of the syncs since the last tick, or the age of one that has not returned. `None`: there was none.
    fn disk_wait_ms(&mut self, context: &Context, ran_ms: u64, paused_ms: u64) -> Option<u64> {
        let entries = context.store.flushed_entries();
        let is_waiting = context.store.journal_pending_bytes() > 0;
        if std::mem::replace(&mut self.entries, entries) == entries {
            self.journal_stands_ms = is_waiting.then_some(self.journal_stands_ms.map_or(0, |ms| ms + ran_ms));
            return self.journal_stands_ms;
        }
        self.journal_stands_ms = is_waiting.then_some(0);
        let times = context.store.flush_times();
        let (count, seconds) = std::mem::replace(&mut self.syncs, (times.count, times.sum));
        // A pause of the process is not the disk's fault.
        let took_ms = (((times.sum - seconds) * 1000.0) as u64).saturating_sub(paused_ms);
        took_ms.checked_div(times.count.saturating_sub(count))
    }
}

/// Pings every other node until this one stops, with at most one ping outstanding for each.
pub async fn ping_others(context: Arc<Context>) {
    let mut interval = every(context.config.broker_heartbeat_interval.min(PING_INTERVAL_MAX));
    let mut asked: BTreeSet<BrokerId> = BTreeSet::new();
    let mut pings = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            () = context.stopping.cancelled() => return,
            Some(id) = pings.next() => {
                asked.remove(&id);
            }
            _ = interval.tick() => {
                for id in begin_round(&context) {
                    if asked.insert(id) {
                        pings.push(ping(context.clone(), id));
                    }
                }
            }
        }
    }
}

/// Returns the nodes to ping, and forgets all others.
fn begin_round(context: &Context) -> BTreeSet<BrokerId> {
    let voters: BTreeSet<BrokerId> = context.raft.voters().into_keys().map(BrokerId).collect();
    let image = context.image();
    let ids: BTreeSet<BrokerId> =
        image.brokers.keys().chain(&voters).copied().filter(|id| *id != context.id).collect();
    let mut measured = context.contacts.measured.lock();
    measured.voters = voters;
    measured.others.retain(|id, _| ids.contains(id));
    for id in &ids {
        measured.others.entry(*id).or_default().asked(context.now_ms());
    }
    ids
}

async fn ping(context: Arc<Context>, id: BrokerId) -> BrokerId {
    let address = peer_address(&context, id.0).unwrap_or_default();
    let call =
        async { context.peers.client(id, &address)?.ping(PingRequest { broker_id: context.id.0 }).await };
    let response = tokio::select! {
        biased;
        response = call => Some(response),
        _ = tokio::time::timeout(PING_DEADLINE, overtake(&context, &address)) => None,
    };
    let outcome = match response {
        // Nodes of earlier releases serve a call that is meant for another one.
        Some(Ok(reply)) if !is_from(&context, reply.get_ref(), id) => {
            context.peers.reconnect(&address);
            Err(true)
        }
        Some(Ok(reply)) => {
            let PingReply { metadata_index, asker_fenced, has_majority, .. } = reply.into_inner();
            Ok(Pong { metadata_index, is_fenced: asker_fenced, has_majority })
        }
        Some(Err(status)) if is_misdirected(&status) => Err(true),
        // An earlier release.
        Some(Err(status)) if status.code() == tonic::Code::Unimplemented => Ok(Pong::default()),
        Some(Err(_)) => {
            let connected = context.peers.connect(&address).await;
            Err(connected.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused))
        }
        None => {
            context.peers.reconnect(&address);
            Err(false)
        }
    };
    if let Some(contact) = context.contacts.measured.lock().others.get_mut(&id) {
        match outcome {
            Ok(pong) => contact.responded(pong, context.now_ms()),
            Err(is_gone) => contact.failed(is_gone),
        }
    }
    id
}

fn is_from(context: &Context, reply: &PingReply, id: BrokerId) -> bool {
    reply.broker_id == id.0 && reply.cluster_id == own_cluster(context)
}

fn own_cluster(context: &Context) -> String {
    context.image().cluster_id.map(|id| id.to_string()).unwrap_or_default()
}

/// Responds to the ping of another node.
pub fn respond_to_ping(context: &Context, request: &PingRequest) -> PingReply {
    let image = context.image();
    PingReply {
        broker_id: context.id.0,
        cluster_id: own_cluster(context),
        metadata_index: image.index,
        asker_fenced: image.broker(BrokerId(request.broker_id)).is_some_and(|broker| broker.fenced),
        has_majority: context.contacts.measured.lock().has_majority,
    }
}
