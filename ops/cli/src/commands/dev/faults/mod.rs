//! Faults on command, for `strandline dev --faults`. They need no privileges, and the nodes take no part in them.
//!
//! ```text
//! test ─▶ route ─▶ target ─▶ inject ─┬─ kill, freeze ────────────────▶ supervisor ─▶ signals
//!                                    └─ isolate, slow, drop-response ─▶ network
//!                                                                          ▼
//!                                         clients, other nodes ─▶ advertised port: proxy ─▶ node
//! ```
//!
//! A proxy learns from `origin` which node has opened a connection, and from `writes` which bytes acknowledge a write.

mod api;
mod inject;
mod network;
mod origin;
pub mod proxy;
mod route;
mod socket_query;
mod target;
mod writes;

pub use api::{Fault, Outcome, PATH, Problem, Protocol, Request};
pub use inject::ProcessFault;
pub use network::{Network, NodeFaults};
pub use route::Route;
