//! Consumer groups: the decisions of their coordinator.

pub mod classic;
pub mod consumer;
mod placement;

pub use classic::*;
pub(crate) use placement::Fnv1a;
pub use placement::coordinator_for;
