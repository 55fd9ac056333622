//! Follows the other cluster's state, apart from records and offsets. Raft's leader does that in rounds.
//! `strandline_core::link::catalog` makes the decisions.
//!
//! * `topics`: creates, grows, marks and deletes topics; `deleted_topics`: topics that were deleted while open
//! * `excluded`: open topics that leave a mirror's link
//! * `hold_deletes`: holds remote deletions during the first pass of compacted topics
//! * `walk`: copies or compares the other kinds of state, which are in `settings`, `schemas` and `access`
//! * [`describe`]: the requests that read all this; [`tags`], [`peer`]: their additions between Strandline clusters
//!
//! A round reads the image before it asks the other cluster, and its commands name that image. So a node that has lost
//! its leadership, or a slow round, cannot undo a newer change of a topic's state.
//!
//! A paused link reads nothing from the remote cluster. After its first round with a new topic filter, the link is
//! marked as listed. Until then topics may be missing, so the status gives no time behind, and `status --wait` and a
//! cutover of all topics wait.

mod access;
mod deleted_topics;
pub mod describe;
mod excluded;
mod hold_deletes;
pub mod peer;
mod schemas;
mod settings;
pub mod tags;
mod topics;
mod walk;

pub use deleted_topics::revive;
pub use schemas::SchemaGate;
pub use strandline_core::link::catalog::selects;
pub use topics::replicas_of;
pub use walk::{differences, give_way, hand_over};

use super::Links;
use super::remote::{Metadata, Remote, RemoteError};
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::inventory::StateKind;
use strandline_metadata::links::{Link, LinkChange, LinkRejection};
use strandline_metadata::version::FOLLOW_LINK_SINCE;
use strandline_metadata::{Command, Image, Rejection, Response};
use tokio::time::{Instant, sleep, timeout};
use walk::{Walk, WalkMode};

/// Interval between looks at the remote topics.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between looks at settings, rules, quotas, users and schemas.
const THOROUGH_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which a passing failure is not reported.
const PATIENCE: Duration = Duration::from_secs(10);
/// Most names in a message.
const NAMES_MAX: usize = 5;

/// The keys of the catalog's problems in the tracker, apart from the names of the kinds of state.
const PROBLEMS: [&str; 8] = [
    "catalog",
    "new topics",
    "deleted topics",
    "closed topics",
    "excluded topics",
    "directions",
    "deletions",
    STATE,
];
const STATE: &str = "settings, users and schemas";

/// The reason why a part of a round was not completed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    There(#[from] RemoteError),
    #[error(transparent)]
    Here(#[from] ServeError),
    /// A condition that lasts until an operator acts.
    #[error("{0}")]
    Lasting(String),
}

impl Failure {
    fn is_passing(&self) -> bool {
        match self {
            Failure::There(error) => error.is_transient(),
            Failure::Here(ServeError::Rejected(rejection)) => matches!(
                rejection,
                Rejection::Outdated { .. }
                    | Rejection::UnknownTopic
                    | Rejection::PartitionCountChanged(_)
                    | Rejection::Link(LinkRejection::NotCopied(_) | LinkRejection::TransactionsOpen(_))
            ),
            Failure::Here(error) => {
                matches!(error, ServeError::ClusterNotReady(_) | ServeError::ProposalUnknown(_))
            }
            Failure::Lasting(_) => false,
        }
    }
}

/// One round of reading and following the remote cluster.
struct Round<'a> {
    links: &'a Links,
    context: &'a Context,
    /// Read before the first request to the other cluster.
    image: Arc<Image>,
    link: Arc<Link>,
    remote: Arc<Remote>,
}

impl<'a> Round<'a> {
    async fn begin(links: &'a Links, name: &str) -> Result<Self, ServeError> {
        let context = &*links.context;
        context.metadata.linearize().await?;
        let image = context.image();
        let link = image.links.find(name)?.clone();
        Ok(Round { links, context, image, remote: links.remotes.get(&link), link })
    }

    /// Makes changes in one Raft entry, unless a topic has begun to change its direction since the round began.
    async fn follow(&self, changes: Vec<LinkChange>) -> Result<(), ServeError> {
        let link = &self.link.name;
        let seen = self.image.index;
        let command = |change: LinkChange| match self.image.metadata_version >= FOLLOW_LINK_SINCE {
            true => Some(Command::FollowLink { link: link.clone(), change, seen }),
            false => change.unconditional(link),
        };
        let commands =
            changes.into_iter().map(command).collect::<Option<_>>().ok_or(ServeError::LinksUnavailable)?;
        let response = self.context.metadata.propose(Command::Batch(commands), PROPOSE_DEADLINE).await?;
        let Response::Batch(parts) = response else { return Ok(()) };
        parts.into_iter().try_for_each(|part| match part {
            Response::Rejected(rejection) => Err(ServeError::Rejected(rejection)),
            _ => Ok(()),
        })
    }

    async fn propose(&self, command: Command) -> Result<(), ServeError> {
        self.context.metadata.propose(command, PROPOSE_DEADLINE).await.map(drop)
    }

    /// Shows or clears the problem of one part. After a passing failure it stays as it was.
    fn report(&self, part: &str, outcome: Result<(), Failure>) {
        let name = &self.link.name;
        let problem = match outcome {
            Ok(()) => None,
            Err(failure) if failure.is_passing() => {
                return tracing::debug!(link = %name, part, %failure, "the catalog will try again");
            }
            Err(Failure::Lasting(text)) => Some(text),
            Err(failure) => Some(format!("{part} cannot be followed: {failure}")),
        };
        self.links.tracker.set_problem(name, part, problem);
    }
}

/// The state that a node keeps between rounds while it leads.
#[derive(Default)]
struct RoundState {
    /// Time of the last thorough round, and the Raft index of the last change of the link or its topics before it.
    thorough: Option<(Instant, u64)>,
    failing_since: Option<Instant>,
    /// Topics were last found open on both of two Strandline clusters.
    is_split: bool,
    missing: topics::MissingTopics,
    passes: hold_deletes::Passes,
}

/// Follows the other cluster of one link whenever this node leads the metadata.
pub async fn run(links: Arc<Links>, name: Arc<str>) {
    let mut round_state = None::<RoundState>;
    loop {
        let context = &links.context;
        let mut changes = links.changes();
        let led = context.image().links.get(&name).cloned().filter(|_| context.raft.is_leader());
        match led {
            Some(link) if !link.paused => {
                Box::pin(round(&links, &name, round_state.get_or_insert_default())).await
            }
            resting => {
                if round_state.take().is_some() {
                    let keys = StateKind::ALL.iter().map(|kind| kind.name()).chain(PROBLEMS);
                    keys.for_each(|key| links.tracker.set_problem(&name, key, None));
                }
                // `finish` waits for this, also in a paused link.
                if let Some(link) = resting.filter(|link| !link.hold_deletes) {
                    Box::pin(hold_deletes::release_all(&links, &link)).await;
                }
            }
        }
        if round_state.as_ref().is_some_and(|round_state| round_state.is_split) {
            // A rejoin changes the topics on both sides, and the problem should end with it.
            let _ = timeout(ROUND_INTERVAL, changes.changed()).await;
        } else {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

async fn round(links: &Links, name: &Arc<str>, round_state: &mut RoundState) {
    let Ok(round) = Round::begin(links, name).await else { return };
    let remote_metadata = match round.remote.metadata(None).await {
        Ok(remote_metadata) => remote_metadata,
        Err(error) => {
            let since = *round_state.failing_since.get_or_insert_with(Instant::now);
            if !error.is_transient() || since.elapsed() >= PATIENCE {
                links.tracker.set_problem(name, "catalog", Some(error.to_string()));
            }
            return round_state.missing.clear();
        }
    };
    round_state.failing_since = None;
    round.report("catalog", topics::follow(&round, &remote_metadata, &mut round_state.missing).await);
    round.report("deleted topics", deleted_topics::forget(&round, &remote_metadata).await);
    let joined = topics::join(&round, &remote_metadata).await;
    let is_listed =
        !joined.as_ref().is_err_and(|failure| failure.is_passing() || matches!(failure, Failure::There(_)));
    round.report("new topics", joined);
    if is_listed && !round.link.is_listed {
        let link = Box::new(Link { is_listed, ..Link::clone(&round.link) });
        if let Err(error) = round.propose(Command::PutLink { link, seen: round.image.index }).await {
            tracing::debug!(link = %name, %error, "cannot note yet that the topics are listed");
        }
    }

    // After new topics or a change of direction, the next round is a thorough one.
    let changed = round.topics().map(|(_, linked)| linked.changed).fold(round.link.changed, u64::max);
    let is_thorough =
        round_state.thorough.is_none_or(|(at, seen)| at.elapsed() >= THOROUGH_INTERVAL || seen != changed);
    if is_thorough && follow_state(&round, &remote_metadata, &mut round_state.passes).await {
        round_state.thorough = Some((Instant::now(), changed));
    }
    if is_thorough || round_state.is_split {
        let checked = topics::check_one_origin(&round, &remote_metadata).await;
        round_state.is_split = checked
            .as_ref()
            .is_err_and(|failure| round_state.is_split || matches!(failure, Failure::Lasting(_)));
        round.report("directions", checked);
    }
}

/// Copies each kind of state. Returns `false` if the next round should try again.
async fn follow_state(
    round: &Round<'_>,
    remote_metadata: &Metadata,
    passes: &mut hold_deletes::Passes,
) -> bool {
    let mut walk = match Walk::begin(round.links, &round.link.name, WalkMode::Copy, &[]).await {
        Ok(walk) => walk,
        Err(failure) => {
            round.report(STATE, Err(failure));
            return false;
        }
    };
    let mut is_done = true;
    let mut report = |part: &str, outcome: Result<(), Failure>| {
        is_done &= !outcome.as_ref().is_err_and(Failure::is_passing);
        round.report(part, outcome);
    };
    // A cluster without copies has the same role for a moment in each switch, and "directions" shows a promotion.
    report(STATE, if walk.local.copies > 0 { walk.check_roles() } else { Ok(()) });
    for kind in StateKind::ALL {
        report(kind.name(), walk.visit(*kind).await.map(drop));
    }
    if let Some(settings) = &walk.settings {
        report("deletions", hold_deletes::watch(&walk.round, settings, passes).await);
    }
    report("excluded topics", excluded::release(&walk.round).await);
    report("closed topics", deleted_topics::close(&walk, remote_metadata).await);
    is_done
}

/// Lists the first few names, and counts the others.
pub fn some_of<T: std::fmt::Display>(names: &[T]) -> String {
    let shown: Vec<String> = names.iter().take(NAMES_MAX).map(T::to_string).collect();
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
