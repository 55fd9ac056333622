//! Copies and compares the settings of topics. They follow each topic's own direction.

use super::walk::{DifferingNames, Walk, WalkMode};
use super::{Failure, describe, hold_deletes, some_of};
use crate::error::ServeError;
use crate::link::remote::Target;
use std::collections::BTreeSet;
use strandline_core::link::catalog::RemoteLinkState;
use strandline_metadata::configs::DELIVERY_DELAY_MAX_MS;
use strandline_metadata::links::{LinkKind, LinkedTopic};
use strandline_metadata::{Command, Rejection, Topic};

pub(super) async fn visit(walk: &mut Walk<'_>) -> DifferingNames {
    let round = &walk.round;
    let compares = walk.mode == WalkMode::Compare;
    let image = &*round.image;
    let defaults = &round.context.topic_defaults(&round.image);
    let remote_metadata = round.remote.metadata(None).await?;
    let named = walk.topics.iter().map(String::as_str).collect::<BTreeSet<_>>();
    let is_wanted = |topic: &Topic, linked: &LinkedTopic| {
        let has_counterpart =
            remote_metadata.topics.get(&*topic.name).is_some_and(|remote_topic| match linked.state.pulls() {
                true => remote_topic.id == linked.remote_id,
                false => compares && round.link.kind == LinkKind::Strandline,
            });
        has_counterpart && !linked.is_stopped() && (named.is_empty() || named.contains(&*topic.name))
    };
    let topics: Vec<_> = round.topics().filter(|(topic, linked)| is_wanted(topic, linked)).collect();
    let names: Vec<&str> = topics.iter().map(|(topic, _)| &*topic.name).collect();
    // That node is known to have the newest changes.
    let target = walk.remote.as_ref().map_or(Target::Any, |side| Target::Broker(side.node));
    let described =
        &*walk.settings.insert(describe::topics_at(round.context, &round.remote, target, &names).await?);

    // A hold may have begun or ended while the settings were read.
    let mut held = hold_deletes::held(image, &round.link);
    held.extend(hold_deletes::held(&round.context.image(), &round.link));
    let mut differing = Vec::new();
    let mut partial = Vec::new();
    let mut outcome = Ok::<(), Failure>(());
    for (topic, linked) in topics {
        let (mut settings, place) = match described.get(&*topic.name) {
            Some(Ok(described)) => (described.settings.clone(), described.place),
            Some(Err(error)) => {
                outcome = outcome.and(Err(error.clone().into()));
                continue;
            }
            None => continue,
        };
        let item = |key: &str| format!("{key} of topic '{}'", topic.name);
        let inherited = image.inherited_configs.get(&topic.id);
        if !linked.state.pulls() {
            if place == Some(RemoteLinkState::NoOrigin) {
                differing.extend(settings.lacking(&topic.configs, inherited).iter().map(|key| item(key)));
            }
            continue;
        }
        if linked.since_ms.is_some() && settings.is_compacted() {
            partial.push(&topic.name);
        }
        if let Some(before) = held.get(&topic.name) {
            settings.without_hold(before.as_deref());
        }
        let (set, unset) = settings.changes(defaults, &topic.configs, inherited);
        differing.extend(set.keys().chain(&unset).map(|key| item(key)));
        if compares || set.is_empty() && unset.is_empty() {
            continue;
        }
        match round
            .propose(Command::AlterLinkedConfigs { topic: topic.id, set, unset, seen: image.index })
            .await
        {
            Err(ServeError::Rejected(Rejection::InvalidConfig { key, .. }))
                if key == DELIVERY_DELAY_MAX_MS =>
            {
                outcome = outcome.and(Err(Failure::Lasting(format!(
                    "topic '{0}' was copied without its {key}, so delayed records may run early; run \
                     `strandline mirror start --again {0}`",
                    topic.name
                ))));
            }
            Err(error @ ServeError::Rejected(_)) => outcome = outcome.and(Err(error.into())),
            altered => altered?,
        }
    }
    outcome?;
    if !partial.is_empty() {
        return Err(Failure::Lasting(format!(
            "compacted topics were copied from a start time on, and may lack older keys ({}); run `strandline migrate \
             start --again TOPIC`",
            some_of(&partial)
        )));
    }
    Ok(differing)
}
