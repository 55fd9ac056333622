//! `cutover --fence`: a rule on the remote cluster denies everybody writes to each topic that is not copying. Only
//! super users, such as the link's, are exempt from it. No request tells a super user beforehand, so the link reads its
//! permissions once the rule stands. If it has locked itself out, it lifts the fence and takes the cutover back.
//!
//! A rule is noted before it is added, and its note is removed after it. A rule that existed without a note belongs to
//! an operator, and stays.

use super::maintenance::{CHANGES_MAX, Round, RoundError};
use crate::link::catalog::{describe, some_of};
use crate::link::check::Permissions;
use crate::link::control::orders::set_topics;
use crate::link::remote::{Remote, RemoteError, Target};
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_kafka::acl::{self, DENY, LITERAL, TOPIC, WRITE};
use strandline_kafka::requests::text;
use strandline_metadata::links::{Link, LinkNote, LinkState, LinkTopicChange};
use strandline_metadata::{Acl, AclOperation, AclPermission, Command, Image, PatternType, ResourceType};
use tokio::time::Instant;

/// Interval at which rules that seem to be in place are looked at again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The tracker's key for the reason why the fence was lifted. It stays until the next cutover.
pub(super) const LIFTED: &str = "lifted fence";

type Topics = BTreeSet<Arc<str>>;

/// The wanted and the noted topics when the remote rules last needed no change, and the time of that.
pub(super) type LastCheck = Option<(Topics, Topics, Instant)>;

/// Adds and removes remote rules until they match the link.
pub(super) async fn maintain(round: &Round<'_>, checked: &mut LastCheck) -> Result<(), RoundError> {
    let image = &round.image;
    let link = &round.link;
    if link.fence || image.links.topics_of(&link.name).any(|(_, it)| it.state == LinkState::Closing) {
        round.links.tracker.set_problem(&link.name, LIFTED, None);
    }
    let closed =
        image.links.topics_of(&link.name).filter(|(_, it)| link.fence && it.state != LinkState::Copying);
    let wanted: Topics = closed.filter_map(|(id, _)| Some(image.topics.get(&id)?.name.clone())).collect();
    let fenced =
        |note: &LinkNote| if let LinkNote::Fence { topic } = note { Some(topic.clone()) } else { None };
    let noted: Topics = image.links.notes_of(&link.name).filter_map(fenced).collect();
    let is_checked = |(was_wanted, was_noted, at): &(Topics, Topics, Instant)| {
        *was_wanted == wanted && *was_noted == noted && at.elapsed() < RECHECK_INTERVAL
    };
    if wanted.is_empty() && noted.is_empty() || checked.as_ref().is_some_and(is_checked) {
        return Ok(());
    }
    let rules = describe::rules(&round.remote).await?.map(|rules| rules.usable);
    let surplus: Vec<_> = noted.difference(&wanted).take(CHANGES_MAX).cloned().collect();
    if !surplus.is_empty() {
        // Also those that the broker has not listed: it may not know them yet.
        if rules.is_some() {
            remove(round, &surplus).await?;
        }
        round.propose(notes(round, &[], &surplus)).await?;
    }
    let missing =
        wanted.iter().filter(|topic| rules.as_ref().is_none_or(|rules| !rules.contains(&rule(topic))));
    let missing: Vec<_> = missing.take(CHANGES_MAX).cloned().collect();
    if !missing.is_empty() {
        if rules.is_none() {
            return Err(RoundError::Lasting("the other cluster has no authorizer".to_owned()));
        }
        if missing.iter().any(|topic| !noted.contains(topic)) {
            round.propose(notes(round, &missing, &[])).await?;
        }
        add(round, &missing).await?;
    } else if surplus.is_empty() {
        let locked = locked_out(image, &round.remote, &wanted).await?;
        if !locked.is_empty() {
            return lift(round, locked).await;
        }
        *checked = Some((wanted, noted, Instant::now()));
    }
    Ok(())
}

/// Returns those of the topics whose remote rule is in place, and does not end their reverse replication.
pub async fn fenced(image: &Image, remote: &Remote, topics: &[&str]) -> Result<Topics, RemoteError> {
    let Some(rules) = describe::rules(remote).await? else { return Ok(Topics::new()) };
    let fenced: Topics = topics
        .iter()
        .map(|topic| Arc::from(*topic))
        .filter(|topic| rules.usable.contains(&rule(topic)))
        .collect();
    let locked = locked_out(image, remote, &fenced).await?;
    Ok(&fenced - &locked)
}

/// Returns those of the topics that have reverse replication, and to which the link's user may not write.
async fn locked_out(image: &Image, remote: &Remote, topics: &Topics) -> Result<Topics, RemoteError> {
    let goes_back = |name: &str| {
        let place = image.topic_by_name(name).and_then(|topic| image.links.of_topic(topic.id));
        place.is_some_and(|(link, linked)| link.way_back && linked.way_back)
    };
    let names: Vec<&str> = topics.iter().map(|name| &**name).filter(|name| goes_back(name)).collect();
    let permissions = Permissions::ask(remote, &names).await?;
    Ok(permissions.iter().flat_map(|permissions| permissions.topics_without(WRITE)).map(Arc::from).collect())
}

/// Ends the fence. Closing topics go back to copying first, so that none opens without the fence that was ordered.
async fn lift(round: &Round<'_>, locked: Topics) -> Result<(), RoundError> {
    let image = &round.image;
    let link = &round.link;
    let wall_ms = round.links.context.clock.wall_ms();
    let mut changes = Vec::new();
    for (id, linked) in image.links.topics_of(&link.name).filter(|(_, it)| it.state == LinkState::Closing) {
        changes.push(LinkTopicChange::new(id, Some(linked.in_state(LinkState::Copying, wall_ms))));
    }
    let mut commands = set_topics(image, link, changes);
    commands.push(Command::PutLink {
        link: Box::new(Link { fence: false, ..Link::clone(link) }),
        seen: image.index,
    });
    for command in commands {
        round.propose(command).await?;
    }
    let problem = format!(
        "the fence was lifted, because the link's own user could not write to {}; make it a super user there, or cut \
         over without --fence",
        some_of(&Vec::from_iter(locked))
    );
    round.links.tracker.set_problem(&link.name, LIFTED, Some(problem));
    Ok(())
}

fn rule(topic: &Arc<str>) -> Acl {
    Acl {
        resource: ResourceType::Topic,
        pattern: PatternType::Literal,
        name: topic.clone(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: AclOperation::Write,
        permission: AclPermission::Deny,
    }
}

fn notes(round: &Round<'_>, add: &[Arc<str>], remove: &[Arc<str>]) -> Command {
    let notes =
        |topics: &[Arc<str>]| topics.iter().map(|topic| LinkNote::Fence { topic: topic.clone() }).collect();
    Command::AlterLinkNotes { link: round.link.name.clone(), add: notes(add), remove: notes(remove) }
}

async fn add(round: &Round<'_>, topics: &[Arc<str>]) -> Result<(), RemoteError> {
    let rules = topics.iter().map(|topic| acl::rule("*", TOPIC, LITERAL, topic, WRITE, DENY));
    let request = CreateAclsRequest::default().with_creations(rules.collect());
    let response = round.remote.call(Target::Any, 1..=3, &request).await?;
    response.results.iter().try_for_each(|result| RemoteError::check(result.error_code))
}

async fn remove(round: &Round<'_>, topics: &[Arc<str>]) -> Result<(), RemoteError> {
    let filter = |topic: &Arc<str>| {
        DeleteAclsFilter::default()
            .with_resource_type_filter(TOPIC)
            .with_pattern_type_filter(LITERAL)
            .with_resource_name_filter(Some(text(topic)))
            .with_principal_filter(Some(text("User:*")))
            .with_host_filter(Some(text("*")))
            .with_operation(WRITE)
            .with_permission_type(DENY)
    };
    let request = DeleteAclsRequest::default().with_filters(topics.iter().map(filter).collect());
    let response = round.remote.call(Target::Any, 1..=3, &request).await?;
    response.filter_results.iter().try_for_each(|result| {
        RemoteError::check(result.error_code)?;
        result.matching_acls.iter().try_for_each(|rule| RemoteError::check(rule.error_code))
    })
}
