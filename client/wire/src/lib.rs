//! Messages and services of Strandline's gRPC protocols, generated from the .proto files: [`v1`] for clients
//! and [`peer`] between nodes.

pub mod assign;
pub mod codec;
pub mod produce;
pub mod rpc;
#[doc(hidden)]
pub mod scram;

/// The protocol between clients and brokers (`strandline.v1`).
#[allow(clippy::all, clippy::disallowed_methods, missing_docs)]
pub mod v1 {
    tonic::include_proto!("strandline.v1");

    /// Shows no password.
    impl std::fmt::Debug for LinkLogin {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("LinkLogin").field("mechanism", &self.mechanism).finish_non_exhaustive()
        }
    }

    /// Shows no key.
    impl std::fmt::Debug for LinkTls {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("LinkTls").finish_non_exhaustive()
        }
    }
}

/// The protocol between nodes (`strandline.peer.v1`).
#[allow(clippy::all, clippy::disallowed_methods, missing_docs)]
pub mod peer {
    tonic::include_proto!("strandline.peer.v1");
}
