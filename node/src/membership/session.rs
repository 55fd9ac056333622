//! The broker's side of its session with the controller (the Raft leader): one stream with periodic
//! heartbeats. The open stream shows that the broker is alive; both sides notice at once when it ends.

use crate::context::Context;
use crate::env::clock::every;
use crate::net::peers::ProbeError;
use crate::partition::broker::Broker;
use crate::partition::repair;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::clock::ClockNotice;
use strandline_raft::Leadership;
use strandline_record::BrokerId;
use strandline_wire::peer::SessionBeat;
use tokio::sync::{Notify, mpsc, watch};

/// Time for a connection and a round trip on a slow network.
const OPEN_DEADLINE: Duration = Duration::from_secs(8);
/// Time after which a new connection is tried beside one that does not respond, and its deadline.
const SILENCE: Duration = Duration::from_millis(800);
/// Interval between checks during shutdown. After `ALONE_LOOKS` checks without a controller, the node stops
/// waiting.
const LOOK: Duration = Duration::from_millis(100);
const ALONE_LOOKS: u32 = 10;
const RETRY: Duration = Duration::from_millis(50);
const QUEUE: usize = 16;

/// State of the session, shared with the shutdown sequence.
#[derive(Debug, Default)]
pub struct Session {
    shutting_down: AtomicBool,
    may_shut_down: AtomicBool,
    /// Whether a controller has accepted the last stream, and it is still open.
    connected: AtomicBool,
    /// Number of replicas whose idempotency keys are still being read.
    lacking_keys: AtomicU64,
    wake: Notify,
    done: Notify,
}

impl Session {
    /// Asks the controller to move leadership away, and waits for its consent until `deadline`.
    pub async fn hand_over(&self, deadline: Duration) -> bool {
        self.shutting_down.store(true, Ordering::Release);
        self.wake.notify_one();
        let consent = async {
            let mut alone = 0;
            while !self.may_shut_down.load(Ordering::Acquire) {
                tokio::select! {
                    biased;
                    () = self.done.notified() => {}
                    () = tokio::time::sleep(LOOK) => {
                        alone = if self.connected.load(Ordering::Acquire) { 0 } else { alone + 1 };
                    }
                }
                if alone >= ALONE_LOOKS {
                    return false; // The other nodes are gone too, so no node can take over.
                }
            }
            true
        };
        tokio::time::timeout(deadline, consent).await.unwrap_or(false)
    }

    /// Tells the controller for how many replicas idempotency keys are missing, so that others lead meanwhile.
    pub fn lacks_keys(&self, replicas: u64) {
        if self.lacking_keys.swap(replicas, Ordering::Relaxed).min(1) != replicas.min(1) {
            self.wake.notify_one();
        }
    }

    /// Whether a controller currently counts this node as alive.
    pub fn is_open(&self) -> bool {
        self.connected.load(Ordering::Acquire)
    }

    /// Keeps a session open until the node stops.
    pub async fn run(&self, broker: Arc<Broker>) {
        let context = broker.context().clone();
        let mut leader = context.raft.leadership();
        loop {
            let target = context.raft.leader().and_then(|(id, _)| Some((id, peer_address(&context, id)?)));
            if let Some((id, addr)) = target {
                let ended = tokio::select! {
                    biased;
                    () = context.stopping.cancelled() => return,
                    ended = self.keep(&broker, &addr, id) => ended,
                    () = changed_from(&mut leader, id) => Ok(()),
                };
                self.connected.store(false, Ordering::Release);
                if let Err(error) = ended {
                    tracing::debug!(controller = id, error = %error.message(), "the session ended");
                    // The stream broke: the controller's process may be gone.
                    context.raft.peer_lost(id);
                }
            }
            tokio::select! {
                biased;
                () = context.stopping.cancelled() => return,
                // Raft has stopped, and the node with it.
                changed = leader.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }

    /// Runs one stream until it breaks.
    async fn keep(&self, broker: &Broker, addr: &str, controller: u64) -> Result<(), tonic::Status> {
        let context = broker.context();
        let (tx, rx) = mpsc::channel(QUEUE);
        let _ = tx.try_send(self.beat(broker));
        let open = async {
            let mut client = context.peers.client(BrokerId(controller), addr)?;
            client.session(tokio_stream::wrappers::ReceiverStream::new(rx)).await
        };
        let mut replies = tokio::select! {
            biased;
            opened = open => opened?.into_inner(),
            _ = tokio::time::timeout(OPEN_DEADLINE, overtake(context, addr)) => {
                context.peers.reconnect(addr);
                return Err(tonic::Status::deadline_exceeded("the controller did not open the session"));
            }
        };
        tracing::debug!(controller, "session open");
        let mut interval = every(context.config.broker_heartbeat_interval);
        let mut images = context.raft.images();
        let mut unfenced = is_unfenced(context);
        loop {
            let beat_now = tokio::select! {
                biased;
                reply = replies.message() => match reply? {
                    Some(reply) if !reply.accepted => return Err(tonic::Status::aborted(reply.message)),
                    Some(reply) => {
                        self.connected.store(true, Ordering::Release);
                        compare_clock(context, reply.cluster_time_ms);
                        context.log_ends.learn(&reply.log_ends);
                        if reply.may_shut_down {
                            self.may_shut_down.store(true, Ordering::Release);
                            self.done.notify_one();
                        }
                        false
                    }
                    None => return Err(tonic::Status::aborted("the controller closed the session")),
                },
                () = self.wake.notified() => true,
                _ = interval.tick() => true,
                // The controller waits for this index before it unfences the broker, so it is reported at
                // once.
                _ = images.changed_image(), if !unfenced => {
                    unfenced = is_unfenced(context);
                    !unfenced
                }
            };
            if beat_now {
                unfenced = is_unfenced(context);
                tx.send(self.beat(broker)).await.map_err(|_| tonic::Status::aborted("the session ended"))?;
            }
        }
    }

    fn beat(&self, broker: &Broker) -> SessionBeat {
        let context = broker.context();
        let shutting_down = self.shutting_down.load(Ordering::Acquire);
        let mut beat = SessionBeat {
            broker_id: context.id.0,
            broker_epoch: context.broker_epoch().map_or(0, |epoch| epoch.0),
            metadata_index: context.image().index,
            wants_unfenced: !shutting_down,
            shutting_down,
            wall_clock_ms: Some(context.env.wall_clock_ms()),
            replicas_without_keys: self.lacking_keys.load(Ordering::Relaxed),
            delays: Some(context.contacts.describe(context.now_ms())),
            lacking_records: repair::replicas_lacking_records(broker),
            ..SessionBeat::default()
        };
        context.disk.describe(&mut beat);
        beat
    }
}

/// Completes when a new connection to `addr` gets a prompt response or refusal. A request that still waits then is on a
/// dead connection, and not on a slow network.
pub async fn overtake(context: &Context, addr: &str) {
    tokio::time::sleep(SILENCE).await;
    while !matches!(
        context.peers.probe(addr, context.id.0, SILENCE).await,
        Ok(_) | Err(ProbeError::NoProcess)
    ) {
        tokio::time::sleep(LOOK).await;
    }
}

/// Compares the node's clock with the cluster's, and logs a difference with its consequences.
fn compare_clock(context: &Context, cluster_ms: Option<i64>) {
    match context.clock.compare(cluster_ms, &context.store) {
        None => {}
        Some(ClockNotice::Agrees) => tracing::info!("the clock of this node agrees with the cluster again"),
        Some(ClockNotice::Off { by_ms }) => tracing::error!(
            by_ms,
            "the clock of this node differs from those of most brokers; it deletes no records by age until the \
             clock is set (check its time synchronisation)"
        ),
        Some(ClockNotice::NoMajority) => tracing::warn!(
            "no majority of the brokers agrees on the time, or the controller runs an older version; until that changes, \
             this node deletes no records by age"
        ),
        Some(ClockNotice::Jumped { by_ms }) => tracing::warn!(
            by_ms,
            "the time of the whole cluster was changed; no records are deleted by age for the next hour"
        ),
    }
}

fn is_unfenced(context: &Context) -> bool {
    context.broker_epoch().is_some_and(|epoch| context.image().unfenced(context.id, epoch))
}

/// Address of a member's peer listener.
pub fn peer_address(context: &Context, id: u64) -> Option<String> {
    if id == context.id.0 {
        return Some(context.advertised_peer());
    }
    let image = context.image();
    match image.broker(BrokerId(id)) {
        Some(broker) => Some(broker.endpoints.peer.to_string()),
        None => {
            let mut members = context.raft.voters();
            members.remove(&id).or_else(|| context.raft.learners().remove(&id))
        }
    }
}

async fn changed_from(leader: &mut watch::Receiver<Leadership>, id: u64) {
    if leader.wait_for(|now| now.leader.is_some_and(|leader| leader != id)).await.is_err() {
        std::future::pending::<()>().await; // Raft has stopped; the node ends.
    }
}
