//! The Strandline broker. [`run()`] runs a whole node; [`env::Env`] is everything outside of it: files,
//! sockets, clocks and randomness.
//!
//! `ops/docs/architecture.md` follows a produce request, replication and a commit through the code, file by file.

pub(crate) mod access;
mod background;
mod broker;
mod cluster_log;
pub mod config;
mod context;
mod controller;
mod dedup;
pub mod descriptors;
mod disk_health;
mod disk_reads;
pub mod env;
mod error;
mod front;
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod hang_up;
pub mod inspect;
mod lifecycle;
mod majority;
mod meters;
pub mod metrics;
mod net;
mod orphans;
mod partition;
mod peer_listener;
mod peer_service;
mod peers;
mod pool;
mod problems;
mod quota;
mod receiving;
pub mod recover;
mod registry;
mod removal;
mod replica;
mod report;
mod run;
mod session;
mod settings;
mod spans;

pub use error::{RunError, ServeError};
pub use net::ServedIo;
pub use net::https::{HttpsError, HttpsListener};
pub use net::tls::NodeTls;
pub use report::without_secrets;
pub use run::{run, run_observed};
