//! Client quotas (KIP-13, KIP-546): bytes per second that a user, a client id, or both may produce or consume
//! on each node.

use crate::rejection::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
pub const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";
pub const KEYS: [&str; 2] = [PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE];

/// Most entities with quotas.
pub const MAX_ENTITIES: usize = 10_000;
/// Longest user or client id, in bytes.
pub const MAX_NAME_BYTES: usize = 1024;

/// The user, client id, or both to which a quota applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity {
    pub user: Option<QuotaName>,
    pub client_id: Option<QuotaName>,
}

/// The name in a [`QuotaEntity`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaName {
    /// Every user or client id without its own quota. Each of them gets the whole quota for itself.
    Default,
    Named(Arc<str>),
}

/// Bytes per second (at least 1), by key.
pub type QuotaValues = BTreeMap<Arc<str>, u64>;

/// Checks an entity and its changes.
pub fn check(entity: &QuotaEntity, changes: &BTreeMap<Arc<str>, Option<u64>>) -> Result<(), Rejection> {
    let names = [&entity.user, &entity.client_id];
    if names.iter().all(|name| name.is_none()) {
        return Err(Rejection::Invalid("a quota needs a user, a client id, or both".to_owned()));
    }
    let too_long = |name: &QuotaName| matches!(name, QuotaName::Named(name) if name.len() > MAX_NAME_BYTES);
    if names.into_iter().flatten().any(too_long) {
        return Err(Rejection::Invalid(format!("a name has at most {MAX_NAME_BYTES} bytes")));
    }
    for (key, rate) in changes {
        if !KEYS.contains(&&**key) {
            return Err(Rejection::Invalid(format!(
                "unknown quota {key}; supported are {}",
                KEYS.join(", ")
            )));
        }
        if *rate == Some(0) {
            return Err(Rejection::Invalid(format!("{key} must be at least 1")));
        }
    }
    Ok(())
}
