//! Compares a cluster's settings, log ends and committed offsets with those that it should have.

use crate::count;
use crate::failure::Failure;
use crate::format::Manifest;
use std::collections::BTreeMap;
use strandline_client::{Admin, Isolation, OffsetSpec, TopicPartition};

/// The request that turns the settings of a topic or a group into others, in a restore and in `strandline apply`.
#[derive(Clone)]
pub struct SettingsChange {
    pub set: BTreeMap<String, String>,
    pub unset: Vec<String>,
}

impl SettingsChange {
    /// Compares two sets of settings.
    pub fn between(current: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> SettingsChange {
        let mut set = wanted.clone();
        set.retain(|key, value| current.get(key) != Some(&*value));
        let unset = current.keys().filter(|key| !wanted.contains_key(*key)).cloned().collect();
        SettingsChange { set, unset }
    }

    /// Whether the settings are equal.
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty()
    }
}

/// Returns a warning if logs end before those in the backup.
pub(crate) async fn records(admin: &Admin, manifest: &Manifest) -> Result<Vec<String>, Failure> {
    let mut saved = BTreeMap::new();
    for topic in &manifest.topics {
        for (number, partition) in (0..).zip(&topic.partitions) {
            saved.insert(TopicPartition::new(topic.name.as_str(), number), partition.end);
        }
    }
    let asked: Vec<_> = saved.keys().map(|tp| (tp.clone(), OffsetSpec::Latest)).collect();
    let ends = admin.with_isolation(Isolation::Uncommitted).list_offsets(asked).await?;
    Ok(shortfall("the log end offset", &saved, |tp| ends.get(tp)?.offset).into_iter().collect())
}

/// Returns a warning for each group that lacks offsets of the backup.
pub(crate) async fn offsets(admin: &Admin, manifest: &Manifest) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    for group in &manifest.groups {
        let found = admin.group_offsets(&group.group).await?;
        let saved = group
            .offsets
            .iter()
            .map(|one| (TopicPartition::new(one.topic.as_str(), one.partition), one.offset));
        let what = format!("the offset of group '{}'", group.group.escape_debug());
        warnings.extend(shortfall(&what, &saved.collect(), |tp| Some(found.get(tp)?.position.offset)));
    }
    Ok(warnings)
}

/// Names the offsets that are missing or too low. A higher one comes from a client that has started already.
fn shortfall(
    what: &str,
    saved: &BTreeMap<TopicPartition, i64>,
    found: impl Fn(&TopicPartition) -> Option<i64>,
) -> Option<String> {
    let mut short = saved.iter().filter(|&(tp, offset)| found(tp) < Some(*offset));
    let (tp, offset) = short.next()?;
    let partitions = count(short.count() + 1, "partition");
    Some(format!(
        "{what} is missing or below the backup's in {partitions}, such as {tp}, where it should be {offset}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_or_lower_offset_is_lacking() {
        let saved = [(TopicPartition::new("orders", 0), 7)].into();
        let lacks =
            [None, Some(6), Some(7), Some(8)].map(|found| shortfall("it", &saved, |_| found).is_some());
        assert_eq!(lacks, [true, true, false, false]);
    }
}
