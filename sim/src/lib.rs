//! Simulated Strandline clusters: the code of the real node and SDK in one thread, on a simulated network,
//! clock and disk, with faults and an independent oracle. A seed replays a run.
//!
//! Tests of applications use [`Cluster`], or [`add_to_turmoil`] if they have their own `turmoil::Sim`.

#[doc(hidden)]
pub mod clock;
pub mod cluster;
#[doc(hidden)]
pub mod conditions;
#[doc(hidden)]
pub mod copies;
#[doc(hidden)]
pub mod device;
#[doc(hidden)]
pub mod env;
#[doc(hidden)]
pub mod faults;
#[doc(hidden)]
pub mod harness;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod hosts;
mod in_turmoil;
#[doc(hidden)]
pub mod interpose;
#[doc(hidden)]
pub mod invariants;
#[doc(hidden)]
pub mod linked;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod network;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod pace;
#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod run_plan;
#[doc(hidden)]
pub mod scenarios;
#[doc(hidden)]
pub mod seeds;
#[doc(hidden)]
pub mod trace;
#[doc(hidden)]
pub mod watch;
#[doc(hidden)]
pub mod workload;
#[doc(hidden)]
pub mod world;

pub use cluster::{App, Cluster, check};
#[doc(inline)]
pub use faults::FaultKind;
#[doc(inline)]
pub use faults::plan::Target;
pub use in_turmoil::{TurmoilCluster, add_to_turmoil};
pub use strandline_testbed::{life, workers};

/// Compiles the README's example.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;

/// Runs the manual's simulated test.
#[cfg(doctest)]
#[doc = include_str!("../../ops/docs/develop/simulation.md")]
struct Manual;
