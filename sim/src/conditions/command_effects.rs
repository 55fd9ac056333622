//! The part of I26 that needs an idle cluster. There, every command has a known outcome. A successful command has the
//! requested effect, and a refusal, a dry run or a query has no effect.

use super::command_runner::{LATE_EFFECTS, Operator};
use crate::history::commands::{Command, Invocation};
use crate::history::{Outcome, Tp};
use crate::invariants::Violation;
use crate::invariants::i26_commands::NAME;
use crate::observe::{Facts, ImageView};
use crate::world::Failure;
use std::time::Duration;
use strandline_record::BrokerId;

/// Attempts to get a known outcome. The first may still meet connections that a fault has silenced.
const TRIES: usize = 3;
/// Time in which a command that should have no effect could still show one.
const WATCHED_FOR: Duration = Duration::from_millis(500);

/// Sends a command to an idle cluster, checks its effect, and waits until the cluster is idle again.
pub fn check_effect(operator: &mut Operator<'_, '_>, invocation: &Invocation) -> Result<(), Failure> {
    let command = &invocation.command;
    // The operator does not wait for the end of a removal, and a write may lack in-sync replicas.
    if matches!(command, Command::Remove { .. } | Command::Write { .. }) {
        return Ok(());
    }
    let violated = |what: String| {
        Err(Failure::Safety(Violation { invariant: NAME, what: format!("at rest, {invocation:?} {what}") }))
    };
    let mut unknown = Vec::new();
    while unknown.len() < TRIES {
        let image = operator.image.clone();
        let before = intent(operator);
        match operator.invoke(invocation, None)? {
            Outcome::Unknown(why) => {
                unknown.push(why);
                operator.settle(operator.now() + LATE_EFFECTS)?;
                continue;
            }
            Outcome::Acknowledged(()) if !invocation.dry_run && !matches!(command, Command::Query(_)) => {
                if !has_effect(command, &image, &operator.image, &intent(operator)) {
                    return violated("succeeded without its effect".to_owned());
                }
            }
            outcome => {
                operator.pause(WATCHED_FOR)?;
                let after = intent(operator);
                let mut names = before.keys().chain(after.keys());
                if let Some(name) = names.find(|name| before.get(*name) != after.get(*name)) {
                    let before = before.get(name);
                    let after = after.get(name);
                    return violated(format!(
                        "ended with {outcome:?}, and {name} went from {before:?} to {after:?}"
                    ));
                }
            }
        }
        return operator.settle(Duration::ZERO);
    }
    violated(format!("has no known outcome: {unknown:?}"))
}

/// Everything in the newest metadata that only the operator's commands change.
fn intent(operator: &Operator<'_, '_>) -> Facts {
    let newest = operator.harness.world.views().values().max_by_key(|view| view.image.index);
    let newest = newest.expect("a cluster at rest runs");
    let image = &newest.image;
    let mut facts = newest.facts();
    facts.retain(|name, _| name.contains(" of topic ") || name.starts_with("setting "));
    for (tp, partition) in &image.partitions {
        let target = partition.moving_to.as_ref().unwrap_or(&partition.replicas);
        facts.insert(format!("replicas of {tp}"), format!("{:?} on {target:?}", image.intended.get(tp)));
    }
    for (name, nodes) in
        [("cordoned", &image.cordoned), ("draining", &image.draining), ("standby", &image.standby)]
    {
        facts.insert(name.to_owned(), format!("{nodes:?}"));
    }
    facts
}

/// Whether the metadata `after` a command, with its `facts`, shows what the command asked for.
fn has_effect(command: &Command, before: &ImageView, after: &ImageView, facts: &Facts) -> bool {
    let intended_of = |topic: &str| -> Vec<usize> {
        after.intended.iter().filter(|(tp, _)| *tp.topic == *topic).map(|(_, count)| *count).collect()
    };
    match command {
        Command::CreateTopic(spec) => intended_of(&spec.topic).len() == spec.partitions as usize,
        Command::DeleteTopic { topic } => !after.topics.contains_key(topic),
        Command::AddPartitions { topic, total } => intended_of(topic).len() == *total as usize,
        Command::AlterTopic { topic, key, value } => {
            facts.get(&format!("{key} of topic {topic}")) == Some(&value.to_string())
        }
        Command::SetReplication { topic, replicas } => {
            intended_of(topic).iter().all(|count| count == replicas)
        }
        Command::Reassign { topic, partitions, to } => partitions.iter().all(|number| {
            let tp = Tp::new(topic.clone(), *number);
            let partition = &after.partitions[&tp];
            partition.moving_to.as_ref().unwrap_or(&partition.replicas) == to
                && after.intended[&tp] == to.len()
        }),
        // The controller may give the leadership back to the preferred replica at once.
        Command::Elect { tp, to: Some(node) } => {
            let before = &before.partitions[tp];
            let after = &after.partitions[tp];
            after.leader == Some(*node) || after.leader_epoch > before.leader_epoch + 1
        }
        Command::Cordon { node, cordoned } => after.cordoned.contains(node) == *cordoned,
        Command::Drain { node, leaders_only: true } => after.standby.contains(node),
        Command::Drain { node, leaders_only: false } => after.draining.contains(node),
        Command::AlterSetting { node, key, value } => {
            facts.contains_key(&format!("setting {key} of {:?}", node.map(BrokerId))) == value.is_some()
        }
        // The effects of the others are not checked. Most have nothing to do in an idle cluster, or leave the choice to
        // the cluster.
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_of_replicas_must_hold_for_every_partition_of_its_topic() {
        let mut image = ImageView::default();
        image.intended.extend([(Tp::new("t", 0), 2), (Tp::new("t", 1), 3), (Tp::new("other", 0), 3)]);
        let command = Command::SetReplication { topic: "t".into(), replicas: 2 };
        assert!(!has_effect(&command, &image, &image, &Facts::new()));
        image.intended.insert(Tp::new("t", 1), 2);
        assert!(has_effect(&command, &image, &image, &Facts::new()));
    }
}
