//! The rules that all gateways of a cluster share.

mod document;
mod in_force;

pub use document::ClusterRules;
pub(crate) use in_force::{ActiveRules, InForce};
