//! Two linked clusters that change their direction, lose records, or hand over a group. Their scripts are part of the
//! plan, see [`crate::linked`].

use super::Scenario;
use super::common::not_provoked;
use crate::linked::{ClusterPair, LinkKind, LinkedPlan, RewindFaults};
use crate::world::Failure;

/// Attempts of an action that may miss its moment.
const TRIES: usize = 6;

pub const TWO_WRITERS: Scenario = Scenario {
    name: "two-writers",
    hazard: 55,
    about: "producers write to both of two linked clusters while these switch there and back, and leaders die",
    setup: |plan| LinkedPlan { kind: None, script: two_writers }.apply(plan),
    script: |_| Ok(()),
};

fn two_writers(pair: &mut ClusterPair<'_, '_>) -> Result<(), Failure> {
    match pair.kind {
        LinkKind::Migration => pair.cut_over_too_early()?,
        LinkKind::Mirror => pair.link()?,
    }
    (0..3).try_for_each(|_| pair.switch())
}

pub const DIVERGED_COPY: Scenario = Scenario {
    name: "diverged-copy",
    hazard: 56,
    about: "an unclean election loses records that a link has copied, and others take their offsets before it notices",
    setup: |plan| {
        let script = |pair: &mut ClusterPair<'_, '_>| {
            lose(pair, RewindFaults { is_cut_off: true, loses_power: false })
        };
        LinkedPlan { kind: None, script }.apply(plan);
    },
    script: |_| Ok(()),
};

pub const INTERRUPTED_REWIND: Scenario = Scenario {
    name: "interrupted-rewind",
    hazard: 57,
    about: "the leader of a copy loses power after its rewind was agreed, and before it has cut its log",
    setup: |plan| {
        let script = |pair: &mut ClusterPair<'_, '_>| {
            lose(pair, RewindFaults { is_cut_off: false, loses_power: true })
        };
        LinkedPlan { kind: None, script }.apply(plan);
    },
    script: |_| Ok(()),
};

fn lose(pair: &mut ClusterPair<'_, '_>, rewind_faults: RewindFaults) -> Result<(), Failure> {
    pair.link()?;
    provoke(pair, "the copy had records that were lost", |pair| pair.lose_records(rewind_faults))
}

pub const MOVED_GROUP: Scenario = Scenario {
    name: "moved-group",
    hazard: 58,
    about: "a group moves between two linked clusters, before and after the producers, while the link is disturbed",
    setup: |plan| LinkedPlan { kind: None, script: moved_group }.apply(plan),
    script: |_| Ok(()),
};

fn moved_group(pair: &mut ClusterPair<'_, '_>) -> Result<(), Failure> {
    pair.link()?;
    for number in 0..4 {
        if number == 2 {
            pair.switch()?;
        }
        pair.disturb();
        pair.move_group()?;
    }
    Ok(())
}

pub const LOST_PRIMARY: Scenario = Scenario {
    name: "lost-primary",
    hazard: 59,
    about: "a cluster loses power under load, its mirror is promoted, and it rejoins; the status must have named the loss",
    setup: |plan| LinkedPlan { kind: Some(LinkKind::Mirror), script: lost_primary }.apply(plan),
    script: |_| Ok(()),
};

fn lost_primary(pair: &mut ClusterPair<'_, '_>) -> Result<(), Failure> {
    pair.link()?;
    provoke(pair, "the lost cluster had records that its mirror lacked", |pair| pair.lose_cluster())?;
    pair.switch()
}

fn provoke(
    pair: &mut ClusterPair<'_, '_>,
    what: &str,
    action: impl Fn(&mut ClusterPair<'_, '_>) -> Result<bool, Failure>,
) -> Result<(), Failure> {
    for _ in 0..TRIES {
        if action(pair)? {
            return Ok(());
        }
    }
    Err(not_provoked(what))
}
