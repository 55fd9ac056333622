//! The actions that only half of the explorations have: a pause, a low rate, a deleted topic, and a promotion after a
//! rewind.

use super::operator::LINK;
use super::{ClusterPair, LinkKind, topic};
use crate::invariants::i40_caught_up::{self as i40, WITHIN, all_in_state};
use crate::invariants::link_ledger::Side;
use crate::observe::Direction;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use std::ops::Range;
use std::time::Duration;
use strandline_client::ErrorCode;

/// The times after the deletion of a topic at which the link may delete its copy.
const FOLLOWS_MS: Range<u64> = 12_000..17_000;
/// Widens the gap between the decision to delete a copy and its effect.
const SLOW_DISK: Duration = Duration::from_millis(80);

/// Whether the exploration with this seed has the extra actions. The others draw nothing for them.
pub(super) fn are_drawn(seed: Seed) -> bool {
    !seed.fork("extras").value().is_multiple_of(2)
}

impl ClusterPair<'_, '_> {
    /// Runs one of these actions. Ends with a fault-free phase.
    pub(super) fn play_extra_action(&mut self) -> Result<(), Failure> {
        match self.rng.random_range(0..6) {
            0 | 1 if self.is_pulled() => self.delete_topic(),
            2 | 3 if self.kind == LinkKind::Mirror => self.lose_cluster_after_rewind(),
            drawn => self.hold_up(drawn % 2 == 0),
        }
    }

    /// Pauses the link, or limits it to a rate near that of the producers or below, while faults go on.
    fn hold_up(&mut self, pauses: bool) -> Result<(), Failure> {
        let side = self.copying_side();
        let rate = self.rng.random_range(500..16_000);
        // With faults, an interrupted order could arrive after the one that ends it.
        self.without_faults(|pair| {
            pair.recover_and_compare()?;
            pair.retry_until_success(
                side,
                if pauses { "pause" } else { "limit the rate" },
                async move |local, _| {
                    let links = local.admin().links();
                    if pauses { links.pause(LINK).await } else { links.set_rate(LINK, rate).await }
                },
            )
        })?;
        self.disturb();
        self.pass(500..4_000)?;
        self.kill_a_leader()?;
        self.pass(0..2_000)?;
        self.retry_until_success(
            side,
            if pauses { "resume" } else { "lift the rate" },
            async move |local, _| {
                let links = local.admin().links();
                if pauses { links.resume(LINK).await } else { links.set_rate(LINK, 0).await }
            },
        )?;
        self.kill_a_leader()?;
        self.recover_and_compare().map(drop)
    }

    /// Creates a topic in the open cluster, and deletes it once it has a copy. The link must delete that too, unless it is
    /// promoted first.
    fn delete_topic(&mut self) -> Result<(), Failure> {
        self.without_faults(|pair| {
            pair.recover_and_compare()?;
            let name = format!("scrap-{}", pair.now_us());
            let copy = pair.open.other();
            pair.create_topic(topic(&name, 1, 3))?;
            pair.within(WITHIN, i40::NAME, "a new topic was not copied", &|pair| {
                all_in_state(&pair.image(copy), [&*name], Some(Direction::Copying))
            })?;
            pair.delete(pair.open, &name)?;
            if pair.kind == LinkKind::Mirror && pair.rng.random_bool(0.7) {
                pair.promote_deleted(&name)?;
            }
            pair.within(WITHIN, i40::NAME, "a deletion was not followed", &|pair| {
                let side = Side::BOTH.into_iter().find(|side| pair.image(*side).topics.contains_key(&*name));
                side.map_or(Ok(()), |side| Err(format!("{side} has {name}")))
            })?;
            pair.recover_and_compare().map(drop)
        })
    }

    /// Promotes the copy of a deleted topic at about the time at which the link deletes it. If it has opened, the operator
    /// deletes it later.
    fn promote_deleted(&mut self, name: &str) -> Result<(), Failure> {
        let copy = self.open.other();
        let topics = [name.to_owned()];
        let slow: Vec<_> = copy.nodes().map(|id| self.harness.slow_disk(id, SLOW_DISK)).collect();
        self.pass(FOLLOWS_MS)?;
        // It is refused if it comes too late.
        let _ = self.attempt(copy, &format!("promote {name}"), async move |local, _| {
            local.admin().links().promote(LINK, &topics).await.map(drop)
        })?;
        slow.into_iter().for_each(|fault| self.harness.repair(fault));
        self.pass(FOLLOWS_MS)?;
        match self.image(copy).links.topics.get(name).copied() {
            Some(Direction::Open) => self.delete(copy, name),
            _ => Ok(()),
        }
    }

    fn delete(&mut self, side: Side, name: &str) -> Result<(), Failure> {
        self.ledger.borrow_mut().allow_topic_deletion(side, name);
        let what = format!("topic delete {name}");
        let name = name.to_owned();
        self.retry_until_success(side, &what, async move |local, _| {
            match local.admin().delete_topic(&name).await {
                Err(error) if error.code() != Some(ErrorCode::UnknownTopicOrPartition) => Err(error),
                _ => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_seeds_have_extras() {
        let has_extra_actions = |seed: &u64| are_drawn(Seed::new(*seed));
        assert!((400..600).contains(&(0..1_000).filter(has_extra_actions).count()));
    }
}
