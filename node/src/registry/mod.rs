//! The schema registry of one node. The state is part of the metadata, and `apply` makes the final decision on every
//! change. This module parses, compares, checks permissions and proposes.
//!
//! * `read`, `list`: requests that change nothing; `register`, `alter`: those that do
//! * `candidate`: a schema from a request, and the versions that equal it
//! * `compatibility`: the seven levels
//! * `stored`: texts and references of stored schemas, and the cache of parsed ones
//! * `settings`, `contract`: settings of scopes; metadata and rule sets
//! * `pending`: the memory of requests, by client
//! * `permissions`, `error`
//!
//! Invariant: a response comes from an image that has every change acknowledged before the request began. The
//! exceptions are reads that can only miss a permanent deletion; `read` describes them.
//!
//! Clients take turns for the threads that parse and compare.

mod alter;
mod candidate;
mod compatibility;
mod contract;
mod error;
mod list;
mod pending;
mod permissions;
mod read;
mod register;
mod settings;
mod stored;

pub use alter::{ScopeEdit, ScopeView};
pub use candidate::{Content, Reference};
pub use contract::{stored_metadata, stored_rule_set};
pub use error::{Code, RegistryError};
pub use list::{DeletedFilter, ListRequest, Rows, Selection};
pub use permissions::is_allowed_on_subject;
pub use read::{Entry, ReadRequest, Selector};
pub use register::Registration;
pub use settings::key;

use crate::access::{Access, Identity};
use crate::config::NodeConfig;
use crate::env::Env;
use crate::env::clock::Clock;
use crate::env::metadata::{Metadata, PROPOSE_DEADLINE};
use crate::env::pool::{Pool, Threads};
use crate::error::ServeError;
use pending::{PendingBytes, PendingRequest};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, Limit, Owner};
use strandline_metadata::registry::Subject;
use strandline_metadata::version::SCHEMA_REGISTRY_SINCE;
use strandline_metadata::{Command, Delta, Image, Rejection, Response, machine};
use strandline_metrics::Counter;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// Time for a majority to confirm that this node's image is current. It outlasts an election.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(3);
/// Time for parsing and comparing in one request, with the wait for a thread.
const WORK_DEADLINE: Duration = Duration::from_secs(5);
/// The parsers recurse, within limits that assume 2 MiB.
const WORKERS: Threads = Threads { name: "schemas", count: 2, stack_bytes: 8 << 20 };
/// Most bytes of schemas in requests that are being served.
const PENDING_BYTES: usize = 64 << 20;
/// Least share of [`PENDING_BYTES`] that a request takes.
const REQUEST_BYTES: usize = 16 << 10;
/// Number of queues in which changes wait after they have collided.
const QUEUES: usize = 32;

/// The part of the registry that each node has for itself.
pub struct Registry {
    config: Arc<NodeConfig>,
    env: Arc<dyn Env>,
    access: Arc<Access>,
    metadata: Metadata,
    clock: Arc<Clock>,
    bottlenecks: Bottlenecks,
    stopping: CancellationToken,
    /// Number of reads of Raft's index that have begun.
    reads_begun: AtomicU64,
    /// Number of the last read that succeeded. The task that reads holds the lock.
    last_read: Mutex<u64>,
    /// Started by the first request: most clusters never need it.
    workers: OnceLock<Pool<Owner>>,
    parsed: Arc<stored::Cache>,
    pending: PendingBytes,
    queues: [Mutex<()>; QUEUES],
    /// Versions that were added through this node.
    pub registered: Counter,
    /// Registrations that this node refused as incompatible.
    pub incompatible: Counter,
}

impl Registry {
    pub fn new(
        config: &Arc<NodeConfig>,
        env: &Arc<dyn Env>,
        access: &Arc<Access>,
        metadata: &Metadata,
        clock: &Arc<Clock>,
        bottlenecks: &Bottlenecks,
        stopping: &CancellationToken,
    ) -> Self {
        Registry {
            config: config.clone(),
            env: env.clone(),
            access: access.clone(),
            metadata: metadata.clone(),
            clock: clock.clone(),
            bottlenecks: bottlenecks.clone(),
            stopping: stopping.clone(),
            reads_begun: AtomicU64::new(0),
            last_read: Mutex::new(0),
            workers: OnceLock::new(),
            parsed: Arc::default(),
            pending: PendingBytes::new(PENDING_BYTES),
            queues: Default::default(),
            registered: Counter::new(),
            incompatible: Counter::new(),
        }
    }

    /// Like [`Metadata::linearize`], but concurrent callers share one read of Raft's index.
    ///
    /// # Errors
    /// [`ServeError::ClusterNotReady`] if no majority confirms the index in time.
    pub async fn catch_up(&self) -> Result<(), ServeError> {
        // A read that is under way may have got its index before a change that the caller knows of.
        let begun_before = self.reads_begun.load(Ordering::SeqCst);
        let reading = async {
            let mut last_read = self.last_read.lock().await;
            if *last_read <= begun_before {
                let number = self.reads_begun.fetch_add(1, Ordering::SeqCst) + 1;
                self.metadata.linearize().await?;
                *last_read = number;
            }
            Ok(())
        };
        self.metadata.unless_no_majority(CATCH_UP_DEADLINE, reading).await.unwrap_or_else(|| {
            let why = "no majority of the nodes confirms that this node has the latest schemas; try again";
            Err(ServeError::ClusterNotReady(why.to_owned()))
        })
    }

    /// Number of reads of Raft's index so far.
    pub fn index_reads(&self) -> u64 {
        self.reads_begun.load(Ordering::Relaxed)
    }
}

/// One request to the registry.
pub struct Call<'a> {
    pub registry: &'a Registry,
    /// `None` if everybody may do everything.
    pub identity: Option<Identity>,
    /// The client for which the request's memory and threads count.
    pub client: Owner,
    /// Name of the request, for the audit log.
    pub name: &'a str,
}

/// The context of blocking work. It holds nothing that keeps the node alive.
struct Job {
    image: Arc<Image>,
    parsed: Arc<stored::Cache>,
    abandoned: Arc<AtomicBool>,
}

/// Tells a [`Job`] when its caller has stopped waiting.
struct CancelGuard(Arc<AtomicBool>);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl Job {
    /// Fails once the request has ended. Long work calls this between its steps.
    fn go_on(&self) -> Result<(), RegistryError> {
        if self.abandoned.load(Ordering::Relaxed) { Err(too_slow()) } else { Ok(()) }
    }
}

fn bottleneck(owner: Owner) -> Bottleneck {
    Bottleneck { limit: Limit::Schemas, owner, affected: AffectedClients::Node }
}

fn too_slow() -> RegistryError {
    Code::Timeout.because(format!(
        "the schema was not parsed and compared within {} s; try again, or use a level that is not transitive",
        WORK_DEADLINE.as_secs()
    ))
}

impl<'a> Call<'a> {
    /// Returns an image with every change that was acknowledged before this call.
    async fn current(&self) -> Result<Arc<Image>, RegistryError> {
        self.registry.catch_up().await?;
        let image = self.registry.metadata.image();
        if image.metadata_version < SCHEMA_REGISTRY_SINCE {
            return Err(Code::NotPermitted.because(format!(
                "the schema registry needs metadata version {}, and this cluster uses {}: run `strandline cluster \
                 upgrade` when all nodes run this release",
                SCHEMA_REGISTRY_SINCE,
                image.metadata_version
            )));
        }
        Ok(image)
    }

    /// Reserves memory for a request with a schema of this size.
    fn admit(&self, bytes: usize) -> Result<PendingRequest<'a>, RegistryError> {
        let registry = self.registry;
        let bytes = bytes.clamp(REQUEST_BYTES, PENDING_BYTES);
        let Some(admitted) = registry.pending.admit(&self.client, bytes) else {
            registry.bottlenecks.refused(bottleneck(registry.pending.largest_owner()));
            return Err(RegistryError::Busy);
        };
        Ok(admitted)
    }

    /// Runs `work` on a thread for blocking work.
    async fn work<T: Send + 'static>(
        &self,
        image: &Arc<Image>,
        work: impl FnOnce(&Job) -> Result<T, RegistryError> + Send + 'static,
    ) -> Result<T, RegistryError> {
        let registry = self.registry;
        let workers = registry.workers.get_or_init(|| Pool::new(&*self.registry.env.workers(), WORKERS));
        let waiting = CancelGuard(Arc::default());
        let job = Job { image: image.clone(), parsed: registry.parsed.clone(), abandoned: waiting.0.clone() };
        let describe = |largest: Option<Owner>| bottleneck(largest.unwrap_or(Owner::Unknown));
        let running = workers.run_recorded(&self.client, &registry.bottlenecks, describe, move || work(&job));
        match timeout(WORK_DEADLINE, running).await {
            Ok(Some(result)) => result,
            Ok(None) if self.registry.stopping.is_cancelled() => Err(ServeError::ShuttingDown.into()),
            Ok(None) => {
                Err(Code::InvalidSchema.because("this node failed to process the schema; see its log"))
            }
            Err(_) => Err(too_slow()),
        }
    }

    fn attempts(&self) -> Attempts<'a> {
        Attempts { registry: self.registry, deadline: Instant::now() + PROPOSE_DEADLINE, turn: None }
    }
}

/// The proposals of one change, which is judged again whenever another one came first.
struct Attempts<'a> {
    registry: &'a Registry,
    deadline: Instant,
    turn: Option<MutexGuard<'a, ()>>,
}

impl Attempts<'_> {
    /// Proposes a command for `scope`. `None`: it was outdated and had no effect.
    async fn propose(
        &mut self,
        scope: &Subject,
        command: Command,
    ) -> Result<Option<Response>, RegistryError> {
        let crowded = || {
            Code::Timeout
                .because(format!("'{scope}' changes too often, so this request had no effect; try again"))
        };
        let left = self.deadline.checked_duration_since(Instant::now()).ok_or_else(crowded)?;
        match self.registry.metadata.propose(command, left).await {
            Err(ServeError::Rejected(Rejection::Outdated { .. })) => {}
            other => return Ok(Some(other?)),
        }
        // Otherwise each of n changes of one subject would be judged and proposed up to n times.
        if self.turn.is_none() {
            let sum =
                scope.name.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
            let turn = timeout_at(self.deadline, self.registry.queues[sum % QUEUES].lock()).await;
            self.turn = Some(turn.map_err(|_| crowded())?);
        }
        Ok(None)
    }
}

/// Applies a command to a copy of `image` and returns the copy, so that a refusal costs no entry in Raft's log.
fn rehearse(image: &Image, command: &Command) -> Result<Image, RegistryError> {
    let mut copy = image.clone();
    match machine::apply(&mut copy, image.index + 1, command, &mut Delta::default()) {
        Response::Rejected(rejection) => Err(ServeError::Rejected(rejection).into()),
        _ => Ok(copy),
    }
}

/// The error for a response of `apply` that does not belong to the command.
fn unexpected(response: &Response) -> RegistryError {
    ServeError::ProposalUnknown(format!("unexpected response {response:?}")).into()
}
