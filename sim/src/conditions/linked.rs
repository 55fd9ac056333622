//! A second cluster with a link to the first. These runs have their own sequence of phases and their own oracle, see
//! [`crate::linked`].

use super::Condition;
use crate::linked::{LinkKind, LinkedPlan};
use crate::run_plan::RunPlan;
use crate::workload::applications::billing;
use std::time::Duration;
use strandline_node::config::Principals;

pub const MIGRATION: Condition = Condition {
    name: "migration",
    about: "a second cluster copies the first as if that were Kafka, with cutovers, ways back and losses",
    setup: |plan, _| {
        LinkedPlan { kind: Some(LinkKind::Migration), script: |pair| pair.explore() }.apply(plan)
    },
    ..Condition::NONE
};

pub const MIRROR: Condition = Condition {
    name: "mirror",
    about: "two clusters mirror each other, with switches, losses, promotions and rejoins",
    setup: |plan, _| LinkedPlan { kind: Some(LinkKind::Mirror), script: |pair| pair.explore() }.apply(plan),
    ..Condition::NONE
};

pub const MIGRATED_APPLICATION: Condition = Condition {
    name: "migrated-application",
    about: "an exactly-once application moves there and back in a migration, with a stray member and missed tombstones",
    setup: |plan, _| with_application(plan, LinkKind::Migration),
    ..Condition::NONE
};

pub const MIRRORED_APPLICATION: Condition = Condition {
    name: "mirrored-application",
    about: "the same between two mirrors, with a promotion, and with schemas, users and settings that change",
    setup: |plan, _| with_application(plan, LinkKind::Mirror),
    ..Condition::NONE
};

fn with_application(plan: &mut RunPlan, kind: LinkKind) {
    LinkedPlan { kind: Some(kind), script: |pair| pair.explore_with_application() }.apply(plan);
    plan.use_applications(billing::topics());
    plan.overrides.node = |config| {
        config.log_cleaner_backoff = Duration::from_millis(500);
        // A cluster shows its rules to a link only if they are in force. Nobody logs in.
        config.authorizer_enable = true;
        config.super_users = Principals(vec!["User:ANONYMOUS".into()]);
    };
}
