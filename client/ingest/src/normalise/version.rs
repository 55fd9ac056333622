//! Versions of the rules.
//!
//! A version decides what is found in an event, and which events are the same. An installation keeps its
//! version, because its stores would count an event that is sent again under a new identity. All gateways have
//! to agree on it, so it is a part of the topic `ingest.events`: its `dedup.key` names the header in which
//! gateways write the identity, and each version has its own header. New topics get the latest version that
//! every node knows.
//!
//! An upgrade and a backup keep that setting, and every release can store it. A key in each gateway's configuration
//! would have to be kept equal by hand. The key of a record that a gateway wrote is the event's identity in every
//! version.

use std::fmt;
use strandline_client::{Client, Error, TopicDescription};

/// From this metadata version on, no node can run a release that refuses version 4.
const METADATA_VERSION_OF_V4: u32 = 15;

/// A version of the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RulesVersion {
    /// An event is client, metric, amount and time.
    V1,
    /// Ids of the sender distinguish events, CloudEvents have the identity that their standard defines, and so
    /// does an event without an amount by its text. Nested fields are also found in text and in lists.
    V2,
    /// Names of fields may be paths, and their order counts more than their letter case. A date is joined with a time
    /// of day, and implausible times are rejected.
    V3,
    /// The rows of a table are told apart by their cells, and by their number among equal rows. Amounts in a table
    /// may be written as in accounting. JSON is read as in version 3.
    V4,
}

impl RulesVersion {
    /// The newest version.
    pub const LATEST: Self = RulesVersion::V4;
    /// Every version.
    pub const ALL: [Self; 4] = [RulesVersion::V1, RulesVersion::V2, RulesVersion::V3, RulesVersion::V4];

    /// Name of the record header that contains the identity of the event.
    pub fn header(self) -> &'static str {
        match self {
            RulesVersion::V1 => "ingest-id",
            RulesVersion::V2 => "ingest-id-2",
            RulesVersion::V3 => "ingest-id-3",
            RulesVersion::V4 => "ingest-id-4",
        }
    }

    /// The `dedup.key` of topics that use this version.
    pub fn dedup_key(self) -> String {
        format!("header:{}", self.header())
    }

    /// Finds the version in the `dedup.key` of a topic; `None` if it was set to something else.
    ///
    /// # Errors
    /// If the version is later than those of this program.
    pub fn find(dedup_key: &str) -> Result<Option<Self>, String> {
        let found = Self::ALL.into_iter().find(|version| version.dedup_key() == dedup_key);
        let later = dedup_key.strip_prefix("header:ingest-id-").and_then(|number| number.parse::<u32>().ok());
        match (found, later) {
            (None, Some(later)) => Err(format!(
                "the ingest topics use version {later} of the rules, and this gateway knows versions 1 to {}; \
                 upgrade it",
                Self::LATEST
            )),
            _ => Ok(found),
        }
    }

    /// Finds the version for a new pipeline. During a rolling upgrade and after a rollback, the gateways of the
    /// previous release must be able to use it.
    ///
    /// # Errors
    /// If no node responds.
    pub async fn of_new_pipeline(client: &Client) -> Result<Self, Error> {
        let used = client.admin().metadata_version_in_use().await?;
        let is_upgraded = used.is_some_and(|used| used >= METADATA_VERSION_OF_V4);
        Ok(if is_upgraded { RulesVersion::V4 } else { RulesVersion::V3 })
    }

    /// Finds the version by the topic `ingest.events` alone, for programs other than gateways.
    ///
    /// # Errors
    /// As [`find`](Self::find) and [`of_new_pipeline`](Self::of_new_pipeline).
    pub async fn of_events(client: &Client, topic: &TopicDescription) -> Result<Self, String> {
        match topic.configs.get("dedup.key") {
            Some(key) => Ok(Self::find(key)?.unwrap_or(RulesVersion::V1)),
            None => Self::of_new_pipeline(client).await.map_err(|error| error.to_string()),
        }
    }

    /// The number of the version.
    pub fn number(self) -> u32 {
        self as u32 + 1
    }
}

impl fmt::Display for RulesVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_found_in_the_dedup_key_of_the_topic() {
        for version in RulesVersion::ALL {
            assert_eq!(RulesVersion::find(&version.dedup_key()), Ok(Some(version)));
        }
        assert_eq!(RulesVersion::find("header:ingest-id"), Ok(Some(RulesVersion::V1)), "as released");
        assert_eq!(RulesVersion::find("none"), Ok(None));
        assert!(RulesVersion::find("header:ingest-id-5").unwrap_err().contains("knows versions 1 to 4"));
    }
}
