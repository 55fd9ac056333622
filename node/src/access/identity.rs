//! Identities, credentials and the resources that ACLs protect.

use super::ProviderGroups;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::access::authorize::canonical_host;
use strandline_metadata::ResourceType;
use strandline_metadata::sessions::SessionId;
use strandline_record::BrokerId;
use zeroize::Zeroize;

/// Principal of a client that has not logged in.
pub const ANONYMOUS: &str = "User:ANONYMOUS";

/// The protocol by which a request arrived, for the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Kafka,
    #[default]
    Grpc,
    Http,
}

impl Protocol {
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Kafka => "kafka",
            Protocol::Grpc => "grpc",
            Protocol::Http => "http",
        }
    }
}

/// Sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `User:NAME`, or `Node:ID` for a node of this cluster.
    pub principal: Arc<str>,
    /// IP address, without port and brackets.
    pub host: Arc<str>,
    /// Wall-clock time at which the login ends.
    pub expires_at_ms: Option<i64>,
    /// Nodes of the cluster may do everything.
    pub is_node: bool,
    pub protocol: Protocol,
    /// The gateway that makes the call for this user. The call may do only what both may do.
    pub gateway: Option<Arc<Gateway>>,
    /// The groups that the identity provider names. Each decision resolves them to roles, so that a changed role
    /// reaches open connections.
    pub provider_groups: ProviderGroups,
    /// The person's e-mail address, which is only shown.
    pub email: Option<Arc<str>>,
    /// The session of single sign-on with which the client has logged in.
    pub session: Option<SessionId>,
}

/// A gateway that acts for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub identity: Identity,
    /// Name of the user's request to the gateway, for the audit log.
    pub request: String,
}

impl Identity {
    /// A client that has not logged in. The host may have brackets, as IPv6 addresses with a port do.
    pub fn anonymous(host: &str) -> Self {
        Identity {
            principal: ANONYMOUS.into(),
            host: canonical_host(host).into(),
            expires_at_ms: None,
            is_node: false,
            protocol: Protocol::default(),
            gateway: None,
            provider_groups: ProviderGroups::default(),
            email: None,
            session: None,
        }
    }

    /// Returns the same client with another protocol than gRPC.
    pub fn with_protocol(self, protocol: Protocol) -> Self {
        Identity { protocol, ..self }
    }

    /// A user that has logged in.
    pub fn user(name: &str, host: &str) -> Self {
        Identity { principal: format!("User:{name}").into(), ..Identity::anonymous(host) }
    }

    /// A node of this cluster, which may do everything.
    pub fn node(id: BrokerId, host: &str) -> Self {
        Identity { principal: format!("Node:{id}").into(), is_node: true, ..Identity::anonymous(host) }
    }

    /// The client that has logged in at this node: the gateway, if there is one.
    pub fn sender(&self) -> &Identity {
        self.gateway.as_ref().map_or(self, |gateway| &gateway.identity)
    }

    /// The same user with another [sender](Self::sender).
    pub fn with_sender(&self, identity: Identity) -> Identity {
        let Some(gateway) = &self.gateway else { return identity };
        Identity {
            gateway: Some(Arc::new(Gateway { identity, request: gateway.request.clone() })),
            ..self.clone()
        }
    }

    /// Name of the user, without `User:`.
    pub fn user_name(&self) -> &str {
        self.principal.split_once(':').map_or(&*self.principal, |(_, name)| name)
    }

    pub fn is_anonymous(&self) -> bool {
        *self.principal == *ANONYMOUS
    }
}

/// A resource that ACLs protect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Cluster,
    TransactionalId(&'a str),
    User(&'a str),
    /// A subject of the schema registry, by its qualified name.
    Subject(&'a str),
}

/// Kafka's name for the cluster as a resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";

impl<'a> Resource<'a> {
    pub fn kind(self) -> ResourceType {
        match self {
            Resource::Topic(_) => ResourceType::Topic,
            Resource::Group(_) => ResourceType::Group,
            Resource::Cluster => ResourceType::Cluster,
            Resource::TransactionalId(_) => ResourceType::TransactionalId,
            Resource::User(_) => ResourceType::User,
            Resource::Subject(_) => ResourceType::Subject,
        }
    }

    pub fn name(self) -> &'a str {
        match self {
            Resource::Topic(name)
            | Resource::Group(name)
            | Resource::TransactionalId(name)
            | Resource::Subject(name)
            | Resource::User(name) => name,
            Resource::Cluster => CLUSTER_NAME,
        }
    }
}

/// Text that must not be shown. It is wiped from memory when dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Secret(text.into())
    }

    /// The text itself. Never log it or put it into an error.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

/// Proof of an identity, as a client sends it.
#[derive(Clone, Debug)]
pub enum Credentials {
    Password {
        user: String,
        password: Secret,
    },
    /// A JWT, a session's token, or a token of [`super::Access::internal_token`].
    Token(Secret),
}

/// Reason why a login failed. The text may be shown to the client: it does not tell whether a user exists.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    #[error("authentication failed: unknown user or wrong password")]
    Failed,
    #[error("authentication failed: {0}")]
    Token(String),
    #[error("this node cannot verify credentials at the moment: {0}")]
    Unavailable(String),
    #[error("too many authentications at once; try again in {} ms", .0.as_millis())]
    Busy(Duration),
}

impl LoginError {
    /// Whether the same credentials may succeed later.
    pub fn may_retry(&self) -> bool {
        matches!(self, LoginError::Unavailable(_) | LoginError::Busy(_))
    }
}
