//! The decisions of links between clusters (`ops/docs/internals/design/links.md`).

pub mod catalog;
pub mod groups;
pub mod pull;
pub mod push;
pub mod queues;
pub mod turn;
pub mod watch;
