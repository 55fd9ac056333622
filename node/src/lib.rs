//! The Strandline broker. [`run()`] runs a whole node; [`env::Env`] is everything outside of it: files,
//! sockets, clocks and randomness.
//!
//! `ops/docs/internals/architecture.md` follows a produce request, replication and a commit through the code, file by file.

mod access;
pub mod config;
mod context;
mod controller;
pub mod env;
mod error;
mod front;
mod group;
mod health;
mod link;
mod membership;
mod net;
mod partition;
mod registry;
mod remote;
mod run;
mod service;
mod share;

pub use access::public_authorities;
pub use controller::settings::is_dynamic;
pub use env::descriptors;
pub use error::{RunError, ServeError};
#[doc(hidden)]
pub use front::fuzzing;
pub use front::kafka::requests::kafka_tables;
pub use health::{inspect, metrics};
pub use membership::recover;
pub use net::ServedIo;
pub use net::https::{HttpsError, HttpsListener};
pub use net::tls::NodeTls;
pub use registry::{stored_metadata, stored_rule_set};
pub use run::{check, run, run_observed};
