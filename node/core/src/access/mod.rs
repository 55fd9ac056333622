//! Authentication and authorization of clients, as pure functions:
//!
//! * `authorize`: an index of the access rules, and the decision for one operation;
//! * `filter`: selection of access rules for lists and removals;
//! * `numbers`: Kafka's numbers for the parts of a rule;
//! * `principal`: names of the subjects of client certificates (`ssl.principal.mapping.rules`);
//! * `roles`: the roles of users and of an identity provider's groups;
//! * `scram`: the server's side of SCRAM (RFC 5802, RFC 7677).

pub mod authorize;
pub mod filter;
pub mod numbers;
pub mod principal;
pub mod roles;
pub mod scram;

/// SASL mechanisms with which clients may log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SaslMechanism {
    Plain,
    ScramSha256,
    ScramSha512,
    OauthBearer,
}

impl SaslMechanism {
    pub const ALL: [Self; 4] = [Self::Plain, Self::ScramSha256, Self::ScramSha512, Self::OauthBearer];

    pub fn name(self) -> &'static str {
        match self {
            SaslMechanism::Plain => "PLAIN",
            SaslMechanism::ScramSha256 => "SCRAM-SHA-256",
            SaslMechanism::ScramSha512 => "SCRAM-SHA-512",
            SaslMechanism::OauthBearer => "OAUTHBEARER",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }
}
