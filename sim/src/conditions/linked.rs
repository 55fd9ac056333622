//! A second cluster with a link to the first. These runs have their own course and oracle, see [`crate::linked`].

use super::Condition;
use crate::linked::{Kind, LinkedPlan};

pub const MIGRATION: Condition = Condition {
    name: "migration",
    about: "a second cluster copies the first as if that were Kafka, with cutovers, ways back and losses",
    setup: |plan, _| LinkedPlan { kind: Some(Kind::Migration), script: |pair| pair.explore() }.apply(plan),
    ..Condition::NONE
};

pub const MIRROR: Condition = Condition {
    name: "mirror",
    about: "two clusters mirror each other, with switches, losses, promotions and rejoins",
    setup: |plan, _| LinkedPlan { kind: Some(Kind::Mirror), script: |pair| pair.explore() }.apply(plan),
    ..Condition::NONE
};
