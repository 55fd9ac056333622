//! Limits that the Kafka, gRPC and HTTP listeners share.
//!
//! A [`Budget`] bounds the memory for responses. A client may be silent or slow for `connections.max.idle.ms` while
//! there is enough of everything. Shorter limits apply only when that memory or the connections ([`Crowding`]) run
//! out. A [`Tally`] bounds what is built from a request, and [`aside`] keeps costly work away from other clients.
//! A [`FairSemaphore`] lets the clients or topics that wait for a thread take turns.
//! A [`FairTable`] refuses the client that holds most of a table first.
//! [`Bottlenecks`] records which limit has held clients back, and who had used it up.

pub mod aside;
mod bottlenecks;
mod budget;
mod client_name;
mod closing;
mod fair_semaphore;
mod fair_table;
mod repeats;
mod tally;

pub use bottlenecks::{Affected, Bottleneck, Bottlenecks, Impact, Limit, Owner, RecentBottleneck};
pub use budget::{Budget, InFlight, Part, Position, Recipient, Reservation, Usage};
pub use client_name::ClientName;
pub use closing::{CloseCounts, CloseReason, Crowding, Disconnect};
pub use fair_semaphore::{FairPermit, FairSemaphore, QueueFull};
pub use fair_table::{FairTable, Holding};
pub use repeats::Repeats;
pub use tally::{ELEMENTS_MAX, Excess, Scope, Tally};
