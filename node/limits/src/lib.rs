//! Limits that the Kafka, gRPC and HTTP listeners share.
//!
//! A [`Budget`] bounds the memory for responses. A client may be silent or slow for `connections.max.idle.ms` while
//! there is enough of everything. Shorter limits apply only when that memory or the connections ([`Crowding`]) run
//! out.

mod budget;
mod closing;

pub use budget::{Budget, InFlight, Part, Position, Recipient, Reservation, Usage};
pub use closing::{CloseCounts, CloseReason, Crowding, Disconnect};
