//! Messages and services of Strandline's gRPC protocols, which `cargo xtask proto` generates from the .proto files:
//! [`v1`] for clients and `peer` between nodes.

pub mod assign;
#[doc(hidden)]
pub mod backlog;
pub mod codec;
#[doc(hidden)]
pub mod health;
pub mod introduction;
#[doc(hidden)]
pub mod letters;
pub mod produce;
pub mod rpc;
#[cfg(feature = "scram")]
#[doc(hidden)]
pub mod scram;
#[doc(hidden)]
pub mod shell;
#[doc(hidden)]
pub mod sign_on;

/// Header with the id of the cluster that a call is meant for. A node of another cluster refuses the call, and returns
/// its own cluster's id in the same header. So does any node that responds to a call without this header.
pub const CLUSTER_HEADER: &str = "strandline-cluster-id";

/// Header with the id of the node that a call is meant for. Any other node returns its own id in the same header, and the
/// caller should then open a new connection. The services for clients still serve the call; that for nodes refuses it.
pub const NODE_HEADER: &str = "strandline-node-id";

/// Header with a [`v1::GatewayCaller`] in Base64 without padding. A status that denies something to this caller, and not
/// to the gateway, has the same header without a value.
pub const CALLER_HEADER: &str = "strandline-caller-bin";

/// Header of a status with which a node refuses a request for its size. It has had no effect, and a retry does not help.
pub const TOO_LARGE_HEADER: &str = "strandline-too-large";

#[doc(hidden)]
pub mod pem;

/// The .proto files of [`v1`], by which a server counts the lists and texts of a request before it decodes it.
#[cfg(feature = "server")]
#[doc(hidden)]
pub const V1_SOURCES: &[&str] = &[
    include_str!("../proto/access.proto"),
    include_str!("../proto/links.proto"),
    include_str!("../proto/operations.proto"),
    include_str!("../proto/queues.proto"),
    include_str!("../proto/registry.proto"),
    include_str!("../proto/strandline.proto"),
    include_str!("../proto/transactions.proto"),
];

#[cfg(feature = "server")]
include!("generated/replies.rs");

/// The protocol between clients and brokers (`strandline.v1`).
#[allow(clippy::all, clippy::disallowed_methods, missing_docs)]
pub mod v1 {
    include!("generated/strandline.v1.rs");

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

    /// Shows neither the code nor the verifier.
    impl std::fmt::Debug for FinishLoginRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("FinishLoginRequest").finish_non_exhaustive()
        }
    }

    /// Shows no token.
    impl std::fmt::Debug for FinishLoginResponse {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("FinishLoginResponse").field("user", &self.user).finish_non_exhaustive()
        }
    }

    /// Shows no token.
    impl std::fmt::Debug for EndLoginRequest {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_struct("EndLoginRequest").finish_non_exhaustive()
        }
    }
}

/// The protocol between nodes (`strandline.peer.v1`).
#[cfg(feature = "server")]
#[allow(clippy::all, clippy::disallowed_methods, missing_docs)]
pub mod peer {
    include!("generated/strandline.peer.v1.rs");
}
