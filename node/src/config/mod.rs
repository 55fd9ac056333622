//! Configuration of a node.
//!
//! One table ([`KEYS`], declared in `keys.rs` together with the fields of [`NodeConfig`]) defines the TOML
//! file, the environment variables, the flags of `strandline serve`, `strandline config list` and the page
//! `ops/docs/reference/configuration.md`. A key has the same name everywhere, in three notations:
//!
//! ```text
//! file          broker.session.timeout.ms = 3000
//! environment   STRANDLINE_BROKER_SESSION_TIMEOUT_MS=3000
//! flag          --broker-session-timeout-ms 3000
//! ```
//!
//! Flags override variables, variables override the file, and the file overrides the defaults. Keys that
//! exist in Kafka have Kafka's name, or accept it as an alias ([`ALIASES`]).
//!
//! Nothing here reads a file or the environment. The caller passes their content to [`load`], so that tests
//! and the simulation control what a node sees.
//!
//! Invariant: a `NodeConfig` returned by [`load`] has passed [`NodeConfig::validate`]. One built by hand
//! (`NodeConfig { … , ..NodeConfig::new(id, dir) }`) is unchecked until `validate` is called.

mod address;
mod advice;
mod aliases;
mod docs;
mod kafka_keys;
mod keys;
mod listeners;
mod remote;
mod row;
mod security;
mod sign_on;
mod source;
mod tls;
mod topic_docs;
mod topics;
pub mod units;
mod validate;
mod value;

pub use address::{FormCluster, HostPort};
pub use advice::{Notation, advice};
pub use aliases::{ALIASES, Alias, TranslatedKey, translate};
pub use docs::{markdown, sample_toml};
pub use kafka_keys::{WithoutEquivalent, without_equivalent};
pub use keys::{KEYS, NodeConfig, key};
pub use listeners::{
    ByListener, Listener, ListenerProtocol, ListenerSettings, SecurityProtocol, TlsSettings,
};
pub use row::Key;
pub use security::{AuditLog, ClientAuthentication, Principals, TopicRights, without_secrets};
pub use sign_on::{SignOnSettings, provider_url};
pub use source::{
    ConfigError, ConfigFile, LoadedConfig, Origin, Problem, Sources, import_advice, load, suggest, unquoted,
};
pub use strandline_core::access::principal::COMMON_NAME;
/// The keys of topics that have an effect.
pub use strandline_metadata::configs::{ConfigKey as TopicKey, TOPIC_CONFIGS as TOPIC_KEYS};
pub use tls::{DEFAULT_NODE_NAME, NodeNames, TlsClientAuth, TlsListener};
pub use topic_docs::topic_markdown;
pub use topics::{STORED_ONLY, TopicValue, ValueSource, topic_value, topic_values};
pub use validate::Violation;
pub use value::{FlushMode, LogFormat, TimestampType, plain_number};
