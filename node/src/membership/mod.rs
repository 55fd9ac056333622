//! This node as a member of the cluster: how it joins, keeps its session, and notices that it was removed or that the
//! majority is lost.

pub mod lifecycle;
pub mod majority;
pub mod recover;
mod recover_tiers;
pub mod removal;
pub mod scrub;
pub mod session;
