//! Tenants: the owners of events. Lists, aggregates, dead letters and quotas are each tenant's own.
//! `ops/docs/develop/ingest-rules.md` describes them for users.

mod ledger;
mod quotas;
mod rules;

pub(crate) use ledger::{Period, Refusal};
pub(crate) use quotas::{Quotas, arrivals};
pub use rules::{Quota, TenantRule, TenantRules};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::sync::Arc;
use unicode_normalization::UnicodeNormalization;

/// The name of a topic that need not exist. A permission on it covers the events of the caller's own tenant.
pub const OWN_EVENTS: &str = "ingest.tenant";

/// Name of the tenant that owns all events that have no other.
const DEFAULT: &str = "default";

/// The name of a tenant: 1 to [`MAX_BYTES`](Self::MAX_BYTES) bytes in Unicode form NFC. Case matters, as in the
/// names of users. Names may contain `/` and `.`, so they must be escaped in paths. Cloning is cheap, and the
/// default tenant sorts first.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tenant(Option<Arc<str>>);

impl Tenant {
    /// Longest name, in bytes of UTF-8.
    pub const MAX_BYTES: usize = 128;

    /// Parses a name.
    ///
    /// # Errors
    /// Why the name is invalid.
    pub fn parse(name: &str) -> Result<Tenant, String> {
        if name == DEFAULT {
            return Ok(Tenant::default());
        }
        let too_long = || format!("the name of a tenant has at most {} bytes", Self::MAX_BYTES);
        // Composition shortens a text by less than this factor.
        if name.len() > 4 * Self::MAX_BYTES {
            return Err(too_long());
        }
        let name: Arc<str> =
            if name.is_ascii() { name.into() } else { name.nfc().collect::<String>().into() };
        if name.is_empty() {
            Err("the name of a tenant cannot be empty".into())
        } else if name.len() > Self::MAX_BYTES {
            Err(too_long())
        } else if name.trim().len() != name.len() || name.chars().any(is_unreadable) {
            Err(format!(
                "the name of a tenant has no invisible characters and no spaces at its ends: {name:?}"
            ))
        } else {
            Ok(Tenant(Some(name)))
        }
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or(DEFAULT)
    }

    /// Whether this is the tenant `default`, which owns the events from before tenants were turned on.
    pub fn is_default(&self) -> bool {
        self.0.is_none()
    }
}

/// Whether a character is invisible, changes the direction of text, or stands for damaged text.
fn is_unreadable(c: char) -> bool {
    c.is_control()
        || (c.is_whitespace() && c != ' ')
        || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
        || matches!(c, '\u{feff}' | char::REPLACEMENT_CHARACTER)
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl std::str::FromStr for Tenant {
    type Err = String;

    fn from_str(name: &str) -> Result<Tenant, String> {
        Tenant::parse(name)
    }
}

impl Serialize for Tenant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Tenant {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tenant, D::Error> {
        Tenant::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
