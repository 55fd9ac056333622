//! The HTTP gateway: events as JSON and CloudEvents, in front of a cluster that it uses only through the SDK.
//!
//! ```text
//!  browser, curl ──HTTP/1.1──► server ──► http::routes ──► SDK ──gRPC──► leader of the partition
//!                              │ timeouts, headers │ problem documents
//!                              └ connections       └ admission: rate, requests and bytes in flight
//! ```
//!
//! Each node mounts a gateway in its own process (`listen.http`), and `strandline gateway` runs one
//! alone. Both call [`serve`]. A gateway keeps nothing that an acknowledgement depends on, so
//! any gateway can serve any topic.
//!
//! Invariants: a write gets status 200 only when its records are on disk on every in-sync replica; a response with 429
//! or 5xx tells whether the request may have taken effect ([`http::problem`]); [`GatewayConfig`] limits every queue,
//! body and wait.
#![warn(missing_docs)]

mod app;
mod config;
pub mod extension;
pub mod http;
mod keep_alive;
mod live;
pub mod metrics;
mod private_producers;
mod producer_slots;
mod reporter;
mod server;
mod shared_producers;
mod throttled_connection;
mod writing;

pub use app::{App, AppState, ConfigKey, Host, OwnNode};
pub use config::{AccessConfig, GatewayConfig, ServeError};
#[doc(hidden)]
pub use server::serve;
pub use strandline_input as input;
pub use strandline_limits::Bottlenecks;
