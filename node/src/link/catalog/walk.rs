//! Goes through the kinds of state (`strandline_metadata::inventory`). One function for each kind lists both sides,
//! compares them and applies the result, so a comparison cannot disagree with the copy. Any node may do this.

use super::describe::DescribedTopics;
use super::peer::ClusterState;
use super::{Failure, Round, access, schemas, settings, some_of};
use crate::error::ServeError;
use crate::link::Links;
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_core::link::catalog::{follows_access, settled_role};
use strandline_metadata::Command;
use strandline_metadata::inventory::StateKind;
use strandline_metadata::links::{Link, LinkChange, LinkKind, LinkRole};
use strandline_metadata::version::LINK_ROLES_SINCE;

/// Time for the last copy before a topic opens. Below the SDK's time-out for a request.
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(8);
/// Time for which the last step of a switch waits for the remote role. A later round makes up for a failure.
const GIVE_WAY_DEADLINE: Duration = Duration::from_secs(2);

/// The names of the items that the copying side lacks, or has otherwise.
pub(super) type DifferingNames = Result<Vec<String>, Failure>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WalkMode {
    /// Change this cluster where it follows the other one.
    Copy,
    /// The same, for schemas only.
    CopySchemas,
    /// Change nothing. A primary looks at its mirror.
    Compare,
}

/// One pass over the kinds.
pub(super) struct Walk<'a> {
    pub round: Round<'a>,
    pub mode: WalkMode,
    /// Limits the state of topics to these; empty: all.
    pub topics: &'a [String],
    pub local: ClusterState,
    /// `None` for Kafka, and for a release that stores no roles.
    pub remote: Option<ClusterState>,
    /// The remote settings, once they have been read.
    pub settings: Option<DescribedTopics>,
}

impl<'a> Walk<'a> {
    /// Copies or compares one kind.
    pub fn visit(&mut self, kind: StateKind) -> BoxFuture<'_, DifferingNames> {
        Box::pin(async move {
            match kind {
                StateKind::TopicSettings => settings::visit(self).await,
                StateKind::Schemas => schemas::visit(self).await,
                StateKind::Quotas => access::visit_quotas(self).await,
                StateKind::Users => access::visit_users(self).await,
                StateKind::Roles => access::visit_roles(self).await,
                StateKind::AccessRules => access::visit_rules(self).await,
                // They change all the time, so each has its own task: `topics`, `link::pull` with `link::push`, and
                // `link::groups`. `link::compare` compares them.
                StateKind::Topics | StateKind::Records | StateKind::Offsets => Ok(Vec::new()),
                // `link::groups::queues` copies and compares both, because settings follow where a group
                // runs.
                StateKind::GroupSettings | StateKind::ShareProgress => Ok(Vec::new()),
                // They describe the other cluster's machines, and its defaults must not change the local topics that
                // existed before. A default that keeps more records becomes a setting of each copy (`settings`).
                StateKind::NodeSettings => Ok(Vec::new()),
            }
        })
    }

    /// Reads both sides, after storing the role if it is missing or contradicts the other cluster's.
    pub fn begin(
        links: &'a Links,
        link: &'a str,
        mode: WalkMode,
        topics: &'a [String],
    ) -> BoxFuture<'a, Result<Self, Failure>> {
        Box::pin(async move {
            let with_access = mode != WalkMode::CopySchemas;
            for _ in 0..2 {
                let round = Round::begin(links, link).await?;
                let remote: Option<ClusterState> = match round.link.kind {
                    LinkKind::Kafka => None,
                    LinkKind::Strandline => ClusterState::ask(&round, with_access).await?,
                };
                let image = &round.image;
                let may_store = mode != WalkMode::Compare && image.metadata_version >= LINK_ROLES_SINCE;
                let role =
                    settled_role(&image.links, link, remote.as_ref().map(|side| (side.role, side.copies)));
                let Some(role) = role.filter(|_| may_store && role != image.links.stored_role(link)) else {
                    let local = ClusterState::of(image, link, with_access);
                    return Ok(Walk { round, mode, topics, local, remote, settings: None });
                };
                round.follow(vec![LinkChange::Role(role)]).await?;
                tracing::info!(link, ?role, "stored the role of this cluster");
            }
            Err(ServeError::ClusterNotReady("the role of the link keeps changing".to_owned()).into())
        })
    }

    /// Whether users, rules, quotas and schemas come from the remote cluster.
    pub fn follows(&self) -> bool {
        follows_access(&self.round.image, &self.round.link) && self.check_roles().is_ok()
    }

    /// The other side, if it is the mirror of this cluster.
    pub fn mirror(&self) -> Option<&ClusterState> {
        let roles = (Some(LinkRole::Primary), Some(LinkRole::Mirror));
        self.remote.as_ref().filter(|remote| (self.local.role, remote.role) == roles)
    }

    /// Checks that the clusters do not have the same role.
    pub fn check_roles(&self) -> Result<(), Failure> {
        if self.local.role.is_none() || self.local.role != self.remote.as_ref().and_then(|remote| remote.role)
        {
            return Ok(());
        }
        Err(Failure::Lasting(
            "both clusters have the same role, so users, ACLs, quotas and schemas are not copied; run \
             `strandline mirror rejoin` after a promotion, otherwise `strandline mirror switch`"
                .to_owned(),
        ))
    }
}

/// Copies every change that the other cluster has acknowledged so far. Call it before these topics open: afterwards
/// such a change would be lost, and a former primary would undo it too.
///
/// A lasting obstacle does not hold up a move from Kafka, for which the link's user may lack permissions. The status
/// shows it.
pub fn hand_over<'a>(
    links: &'a Links,
    link: &'a Link,
    topics: &'a [String],
) -> BoxFuture<'a, Result<(), String>> {
    let copy = async move {
        let begun = Walk::begin(links, &link.name, WalkMode::Copy, topics).await;
        let mut walk = begun.map_err(|failure| failure.to_string())?;
        let mut outcome = Ok(());
        for kind in StateKind::ALL {
            if let Err(failure) = walk.visit(*kind).await
                && (link.kind == LinkKind::Strandline || failure.is_passing())
            {
                outcome = outcome.and(Err(format!("the newest {} cannot be copied: {failure}", kind.name())));
            }
        }
        outcome
    };
    Box::pin(async move {
        let late = |_| {
            Err(format!("the other cluster's newest changes were not copied within {HAND_OVER_DEADLINE:?}"))
        };
        tokio::time::timeout(HAND_OVER_DEADLINE, copy).await.unwrap_or_else(late)
    })
}

/// Makes this primary the mirror if the other cluster is a primary too. Call it before returning topics begin to copy:
/// their state no longer keeps the registry closed then, and both clusters would give out ids until the next round.
pub fn give_way<'a>(links: &'a Links, link: &'a str, seen: u64) -> BoxFuture<'a, ()> {
    let attempt = async move {
        let round = Round::begin(links, link).await?;
        let remote = ClusterState::ask(&round, false).await?;
        let roles = [round.image.links.stored_role(link), remote.and_then(|side| side.role)];
        if roles == [Some(LinkRole::Primary); 2] {
            round
                .propose(Command::FollowLink {
                    link: link.into(),
                    change: LinkChange::Role(LinkRole::Mirror),
                    seen,
                })
                .await?;
        }
        Ok::<(), Failure>(())
    };
    Box::pin(async move {
        let outcome = tokio::time::timeout(GIVE_WAY_DEADLINE, attempt).await;
        tracing::debug!(link, ?outcome, "compared the roles");
    })
}

/// Lists both clusters afresh, and returns the name of each kind that differs or cannot be read, with a sentence about it.
/// Changes that only await the next round are copied first, unless the link is paused. Without `topics`: all topics.
pub fn differences<'a>(
    links: &'a Links,
    link: &'a Link,
    topics: &'a [String],
) -> BoxFuture<'a, Vec<(&'static str, String)>> {
    Box::pin(async move {
        let mut found = compare(links, link, topics).await;
        if !link.paused && found.as_ref().is_ok_and(|found| !found.is_empty()) {
            if let Err(why) = hand_over(links, link, topics).await {
                tracing::debug!(link = %link.name, why, "a difference remains");
            }
            found = compare(links, link, topics).await;
        }
        found.unwrap_or_else(|failure| vec![("link", format!("the clusters cannot be compared: {failure}"))])
    })
}

async fn compare(
    links: &Links,
    link: &Link,
    topics: &[String],
) -> Result<Vec<(&'static str, String)>, Failure> {
    let mut walk = Walk::begin(links, &link.name, WalkMode::Compare, topics).await?;
    // A switch gives the clusters their roles, so it must not wait for them.
    let is_switching = walk.round.topics().any(|(_, linked)| linked.state.is_turning());
    let roles = walk.check_roles().err().filter(|_| !is_switching);
    let mut found: Vec<_> = roles.map(|failure| ("role", failure.to_string())).into_iter().collect();
    for kind in StateKind::ALL {
        let name = kind.name();
        let text = match walk.visit(*kind).await {
            Ok(items) if items.is_empty() => continue,
            Ok(items) => format!("{name} differ: {}", some_of(&items)),
            Err(Failure::Lasting(text)) => text,
            Err(failure) => format!("{name} cannot be compared: {failure}"),
        };
        found.push((name, text));
    }
    Ok(found)
}
