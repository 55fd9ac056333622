//! Protocol fronts: each decodes its wire format, asks the broker, and encodes the response. A front never
//! touches a log.

pub mod fuzzing;
pub mod grpc;
pub mod kafka;
pub mod peer_listener;
pub mod peer_service;
pub mod receiving;
pub mod spans;
