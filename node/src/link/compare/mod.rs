//! Lists both clusters afresh, and names everything that one of them lacks. `verify`, `back`, `finish` and `switch`
//! report success only after that. `verify` also reads the records again, which this does not.
//!
//! * `topics`: the selected topics of both sides, their partitions, and stored losses
//! * `ends`: the log ends, and strays
//!
//! The catalog compares the other state, and the groups their offsets. A part that cannot be compared counts as lacking.

mod ends;
mod topics;

use super::control::status;
use super::remote::{Metadata, Remote, RemoteError};
use super::{Links, catalog, groups};
use futures::future::{BoxFuture, join4};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::links::{Link, LinkKind, LinkedTopic};
use strandline_metadata::{Image, Topic};
use strandline_wire::v1::LinkLack;
use strandline_wire::v1::link_lack::Kind;
use tokio::time::timeout;

/// Time for a comparison. Below the SDK's time-out for a request.
const DEADLINE: Duration = Duration::from_secs(8);

/// The topics of both clusters, listed for one comparison.
struct TopicListings<'a> {
    links: &'a Links,
    image: &'a Image,
    link: &'a Link,
    remote: Arc<Remote>,
    /// Empty: all topics that the link selects.
    named: BTreeSet<&'a str>,
    remote_metadata: Metadata,
}

/// Returns everything that one side lacks. With `named` topics, the other topics are left out.
pub fn lacks<'a>(
    links: &'a Arc<Links>,
    image: &'a Arc<Image>,
    link: &'a Arc<Link>,
    named: &'a [String],
) -> BoxFuture<'a, Vec<LinkLack>> {
    Box::pin(async move {
        let of_topics = async {
            let listings = TopicListings::list(links, image, link, named).await?;
            let mut found = listings.left_out().await?;
            found.extend(listings.local_only());
            found.extend(listings.unequal_topics());
            found.extend(listings.losses());
            found.extend(listings.unequal_ends(links).await);
            Ok::<_, RemoteError>(found)
        };
        let (of_topics, state, offsets, queues) = join4(
            timeout(DEADLINE, of_topics),
            timeout(DEADLINE, catalog::differences(links, link, named)),
            timeout(DEADLINE, groups::differences(links, image, link, named)),
            timeout(DEADLINE, groups::queues::differences(links, link, named, None)),
        )
        .await;
        let late = |what| unknown(what, format!("the other cluster has not responded within {DEADLINE:?}"));
        let mut found = match of_topics {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => return vec![unknown("the topics", error)],
            Err(_) => return vec![late("the topics")],
        };
        match state {
            // Equal roles are no lack of this cluster, and must not hold up the switch that ends them.
            Ok(state) => found.extend(
                state
                    .into_iter()
                    .map(|(kind, text)| LinkLack { there: kind == "role", ..passing(Kind::State, "", text) }),
            ),
            Err(_) => found.push(late("the settings and permissions")),
        }
        let offsets = offsets.map(|offsets| offsets.map_err(|error| error.to_string()));
        let queues = queues.map(|queues| queues.map_err(|error| error.to_string()));
        for (what, offsets) in [("the offsets of groups", offsets), ("the share groups", queues)] {
            match offsets {
                Ok(Ok(offsets)) => found.extend(offsets.into_iter().map(|(is_remote, text)| LinkLack {
                    there: is_remote,
                    ..passing(Kind::Offsets, "", text)
                })),
                Ok(Err(error)) => found.push(unknown(what, error)),
                Err(_) => found.push(late(what)),
            }
        }
        for lack in &mut found {
            lack.may_pass &= !link.paused || lack.kind() == Kind::Unknown;
        }
        found
    })
}

/// Returns the reasons why the other cluster cannot be shut down: the lacks of this one, and groups that still run
/// remotely.
pub async fn reasons_to_keep_remote(links: &Arc<Links>, image: &Arc<Image>, link: &Arc<Link>) -> Vec<String> {
    let local_lacks = lacks(links, image, link, &[]).await.into_iter().filter(|lack| !lack.there);
    let mut reasons: Vec<_> = local_lacks.map(|lack| lack.message).collect();
    for group in status::gather(links, image, &link.name).await.pop().unwrap_or_default().groups {
        let name: Arc<str> = group.name.into();
        let reads = image.positions(&name).any(|(tp, _)| image.links.shares_offsets(&link.name, tp.topic));
        if reads && !group.runs_here && group.members_there > Some(0) {
            reasons.push(format!("group '{name}' still has members on the other cluster"));
        }
    }
    if link.kind == LinkKind::Kafka && reasons.is_empty() {
        match groups::queues::running_remotely(links, &link.name).await {
            Ok(names) => reasons.extend(
                names
                    .iter()
                    .map(|name| format!("share group '{name}' still has members on the other cluster")),
            ),
            Err(why) => reasons.push(unknown("the share groups", why).message),
        }
    }
    reasons
}

/// Describes the remote writes that reverse replication would not notice: to partitions that exist only remotely, and
/// to topics that are not copied back.
pub async fn unwatched_writes(links: &Links, image: &Image, link: &Link) -> Result<Vec<String>, RemoteError> {
    let listings = TopicListings::list(links, image, link, &[]).await?;
    let mut found = listings.unequal_topics();
    found.retain(|lack| lack.kind() == Kind::Partitions && !lack.may_pass);
    found.extend(listings.strays_without_reverse_replication().await);
    Ok(found.into_iter().map(|lack| lack.message).collect())
}

impl<'a> TopicListings<'a> {
    async fn list(
        links: &'a Links,
        image: &'a Image,
        link: &'a Link,
        named: &'a [String],
    ) -> Result<Self, RemoteError> {
        let remote = links.remotes.get(link);
        let remote_metadata = remote.metadata(None).await?;
        let named = named.iter().map(String::as_str).collect();
        let mut listings = TopicListings { links, image, link, remote, named, remote_metadata };
        // Only a question by name tells a deleted topic from one that the link's user may not see.
        let mut unseen: Vec<&str> = listings.members().into_iter().map(|(topic, _)| &*topic.name).collect();
        unseen.extend(
            link.topics.include.iter().map(|name| &**name).filter(|name| catalog::selects(link, name)),
        );
        unseen.retain(|name| !listings.remote_metadata.topics.contains_key(*name));
        if !unseen.is_empty() {
            let Metadata { topics, failed, .. } = listings.remote.metadata(Some(&unseen)).await?;
            listings.remote_metadata.topics.extend(topics);
            listings.remote_metadata.failed.extend(failed);
        }
        Ok(listings)
    }

    fn is_asked(&self, topic: &str) -> bool {
        self.named.is_empty() || self.named.contains(topic)
    }

    /// The topics of the link that are compared.
    fn members(&self) -> Vec<(&'a Topic, &'a LinkedTopic)> {
        let image = self.image;
        let link = self.link;
        let all = image.links.topics_of(&link.name);
        let all = all.filter_map(|(id, linked)| Some((&**image.topics.get(&id)?, &**linked)));
        all.filter(|(topic, _)| self.is_asked(&topic.name)).collect()
    }
}

/// A lack of this cluster that needs an operator.
fn lasting(kind: Kind, topic: &str, message: String) -> LinkLack {
    LinkLack { kind: kind.into(), topic: topic.to_owned(), message, ..Default::default() }
}

/// A lack of this cluster that the link may end by itself.
fn passing(kind: Kind, topic: &str, message: String) -> LinkLack {
    LinkLack { may_pass: true, ..lasting(kind, topic, message) }
}

fn unknown(what: &str, why: impl std::fmt::Display) -> LinkLack {
    passing(Kind::Unknown, "", format!("{what} cannot be compared: {why}"))
}
