//! Simulated Strandline clusters: the code of the real node and SDK in one thread, on a simulated network,
//! clock and disk, with faults and an independent oracle. A seed replays a run.
//!
//! Tests of applications use [`Cluster`], or [`add_to_turmoil`] if they have their own `turmoil::Sim`.

pub mod clock;
pub mod cluster;
pub mod conditions;
pub mod device;
pub mod env;
pub mod faults;
pub mod harness;
pub mod history;
pub mod hosts;
mod in_turmoil;
pub mod interpose;
pub mod invariants;
pub mod life;
pub mod linked;
pub mod net;
pub mod network;
pub mod observe;
pub mod pace;
pub mod run;
pub mod run_plan;
pub mod scenarios;
pub mod seeds;
pub mod trace;
pub mod watch;
pub mod workers;
pub mod workload;
pub mod world;

pub use cluster::{App, Cluster, check};
pub use faults::FaultKind;
pub use faults::plan::Target;
pub use in_turmoil::{TurmoilCluster, add_to_turmoil};
