//! Startup, from an opened data directory to a registered broker: form a new cluster, rejoin the one that the
//! directory belongs to, or join an existing one.
//!
//! ```text
//! data directory   --form-cluster             --join
//! has Raft state → starts as the member that it was; addresses in both flags only help to find the others
//!                  (except when it never finished joining: then it asks again, even without the flag)
//! empty          → all listed nodes must      → asks the leader for admission; it is
//!                  respond, and none may know   refused when its id is known with
//!                  this id with another         another directory, otherwise it is
//!                  directory; the lowest id     added as a learner
//!                  initialises Raft. If they
//!                  form a cluster already, it
//!                  joins that
//! ```
//!
//! * `claim`, `registration_state`: is another process this node, or another copy of its directory newer?
//! * `forming`, `joining`: the two ways into a cluster;
//! * `registration`: this process as the current incarnation of its node, until another one takes its place;
//! * `lost_metadata`: a member whose Raft files are damaged, missing or old;
//! * `listeners`: its named listeners;
//! * `address`: a member that has moved.
//!
//! Raft state alone does not prove membership while a node joins: the leader may have added it without
//! committing that. A joining directory belongs to a member once it is bound to the cluster, which happens
//! after its admission and before it registers, so before it can become a voter. Until then a file in the
//! directory says that it is joining, and lists the nodes that it asked. Without that file, a start without
//! --join would take the node for a member, and it would grant votes of which `join_barrier` in
//! `strandline_raft` knows nothing. That module also keeps a node that still relies on the previous owner of
//! this id from getting anything from the new one (hazard 21).
//!
//! Until this is decided, the node takes no part in Raft ([`RaftGate`]). A node whose disk was wiped has
//! lost its identity too, and must be replaced (hazard 21).

mod address;
mod claim;
mod forming;
mod joining;
mod listeners;
mod lost_metadata;
mod registration;
mod registration_state;

pub use address::report_address;
pub use claim::{note_older_copy, succeed};
pub use listeners::publish_listeners;
pub use lost_metadata::report_loss;
pub use registration::{holds_registration, register, wait_until_replaced};

use crate::context::Context;
use crate::error::{RunError, ServeError};
use forming::FormationState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_metadata::{Command, Rejection};
use uuid::Uuid;

/// Error of a node with an empty data directory and neither `form.cluster` nor `join`.
pub const NO_CLUSTER: &str = "the data directory is empty: give --form-cluster to form a new cluster, or \
    --join HOST:PORT to join an existing one";
const PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// Pause between two rounds of requests to the other nodes.
const ASK_AGAIN: Duration = Duration::from_millis(25);
const ASK_AGAIN_MAX: Duration = Duration::from_millis(500);
const FORM_DEADLINE: Duration = Duration::from_secs(5);

/// Closed until this node knows that it may take part in Raft.
#[derive(Clone, Debug, Default)]
pub struct RaftGate(Arc<AtomicBool>);

impl RaftGate {
    pub fn open(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn is_open(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// How a node enters its cluster.
#[derive(Debug, PartialEq, Eq)]
enum EntryMode {
    /// Starts as the member that it was.
    Member,
    Form(BTreeMap<u64, String>),
    Join(Vec<String>),
    /// The directory is empty, and the configuration names no cluster.
    Unknown,
}

/// Facts known at startup, from which the [`EntryMode`] follows.
#[derive(Clone, Debug, Default)]
struct StartupFacts {
    has_state: bool,
    /// The cluster to which the directory is bound.
    cluster: Option<Uuid>,
    /// `--form-cluster`.
    form: Option<BTreeMap<u64, String>>,
    /// `--join`.
    join: Vec<String>,
    /// Nodes that an earlier start asked for admission, if it never finished joining.
    joining: Vec<String>,
}

impl StartupFacts {
    fn entry(self) -> EntryMode {
        // If its Raft state is gone, it gets that from the others.
        if self.cluster.is_some() {
            return EntryMode::Member;
        }
        // The Raft state of a joining node does not make it a member, whatever the flags say.
        if self.has_state && self.joining.is_empty() && (self.form.is_some() || self.join.is_empty()) {
            return EntryMode::Member;
        }
        match self.form {
            Some(members) if !self.has_state && self.joining.is_empty() => EntryMode::Form(members),
            _ if !self.join.is_empty() => EntryMode::Join(self.join),
            _ if !self.joining.is_empty() => EntryMode::Join(self.joining),
            _ => EntryMode::Unknown,
        }
    }
}

/// Brings this node into its cluster. Returns once it may take part in Raft; the cluster may not have a
/// leader yet.
pub async fn enter(context: &Arc<Context>, gate: &RaftGate, has_state: bool) -> Result<(), RunError> {
    let config = &context.config;
    let form = config.form_cluster.as_ref();
    let form = form.map(|members| members.0.iter().map(|(id, addr)| (id.0, addr.to_string())).collect());
    let start = StartupFacts {
        has_state,
        cluster: context.store.cluster_id(),
        form,
        join: config.join.iter().map(ToString::to_string).collect(),
        joining: joining::joining(context)?,
    };
    let entry = start.entry();
    context.raft.hold_elections(matches!(entry, EntryMode::Member));
    match entry {
        EntryMode::Member => {
            claim::claim(context, claim::PATIENCE).await?;
            gate.open();
            context.raft.hold_elections(false);
            Ok(())
        }
        EntryMode::Form(members) => {
            if !members.contains_key(&context.id.0) {
                return Err(RunError::Config(format!(
                    "form.cluster does not name this node ({})",
                    context.id
                )));
            }
            let listed = forming::wait_for_responses(context, &members).await?;
            if let FormationState::Elsewhere { cluster } = listed {
                tracing::info!("the nodes of form.cluster have formed cluster {cluster} already; joining it");
                let others = members.into_iter().filter(|(id, _)| *id != context.id.0);
                return joining::join(context, gate, &others.map(|(_, addr)| addr).collect::<Vec<_>>()).await;
            }
            gate.open();
            if listed == FormationState::New && members.keys().next() == Some(&context.id.0) {
                tracing::info!(nodes = members.len(), "forming a new cluster");
                context.raft.initialize(members).await.map_err(|error| RunError::Raft(error.to_string()))?;
            }
            Ok(())
        }
        EntryMode::Join(members) => joining::join(context, gate, &members).await,
        EntryMode::Unknown => Err(RunError::Config(NO_CLUSTER.to_owned())),
    }
}

/// Proposes an id for the cluster if it has none and this node leads Raft, and binds the data directory to
/// the cluster. Returns the cluster id.
pub async fn cluster_identity(context: &Arc<Context>) -> Result<Uuid, RunError> {
    let mut images = context.raft.images();
    let cluster_id = loop {
        if let Some(id) = context.image().cluster_id {
            break id;
        }
        if context.raft.is_leader() {
            let command = Command::FormCluster {
                cluster_id: context.fresh_uuid(),
                now_ms: context.env.wall_clock_ms(),
                metadata_version: context.raft.common_metadata_version().await,
            };
            match context.metadata.propose(command, FORM_DEADLINE).await {
                Ok(_) | Err(ServeError::Rejected(Rejection::AlreadyFormed)) => {}
                Err(error) => tracing::debug!(%error, "cannot form the cluster yet"),
            }
        }
        tokio::select! {
            biased;
            _ = images.changed_image() => {}
            () = tokio::time::sleep(ASK_AGAIN) => {}
            () = context.stopping.cancelled() => return Err(RunError::Stopped),
        }
    };
    if let Some(wanted) = context.config.cluster_id
        && wanted != cluster_id
    {
        return Err(RunError::WrongCluster { wanted, found: cluster_id });
    }
    context.store.bind_cluster(cluster_id).map_err(|error| RunError::Storage(error.to_string()))?;
    joining::forget_joining(context);
    let _ = context.cluster_id.set(cluster_id);
    context.peers.expect_cluster(cluster_id);
    Ok(cluster_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_stopped_while_joining_resumes_joining_whatever_its_flags_say() {
        let nodes = |text: &str| vec![text.to_owned()];
        let members = BTreeMap::from([(1, "a:1".to_owned())]);
        let crashed = StartupFacts { has_state: true, joining: nodes("a:1"), ..StartupFacts::default() };
        assert_eq!(crashed.clone().entry(), EntryMode::Join(nodes("a:1")));
        assert_eq!(
            StartupFacts { join: nodes("b:1"), ..crashed.clone() }.entry(),
            EntryMode::Join(nodes("b:1"))
        );
        let form = Some(members.clone());
        assert_eq!(
            StartupFacts { form: form.clone(), ..crashed.clone() }.entry(),
            EntryMode::Join(nodes("a:1"))
        );
        assert_eq!(
            StartupFacts { has_state: false, ..crashed.clone() }.entry(),
            EntryMode::Join(nodes("a:1"))
        );
        let listed = StartupFacts { has_state: false, form: form.clone(), ..crashed.clone() };
        assert_eq!(
            listed.entry(),
            EntryMode::Join(nodes("a:1")),
            "the listed nodes had formed a cluster already"
        );

        let cluster = Some(Uuid::from_u128(1));
        assert_eq!(StartupFacts { cluster, ..crashed.clone() }.entry(), EntryMode::Member, "it was admitted");
        assert_eq!(StartupFacts { cluster, has_state: false, ..crashed }.entry(), EntryMode::Member);

        let formed = StartupFacts { has_state: true, ..StartupFacts::default() };
        assert_eq!(
            formed.clone().entry(),
            EntryMode::Member,
            "a node of a new cluster that has no leader yet"
        );
        assert_eq!(StartupFacts { form: form.clone(), ..formed }.entry(), EntryMode::Member);
        assert_eq!(StartupFacts { form, ..StartupFacts::default() }.entry(), EntryMode::Form(members));
        assert_eq!(StartupFacts::default().entry(), EntryMode::Unknown);
    }
}
