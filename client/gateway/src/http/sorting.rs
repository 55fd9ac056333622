//! The orders of the lists of topics and groups. Pure.

use crate::live::{GroupSummary, TopicSummary};
use serde::Deserialize;
use std::cmp::Ordering;
use utoipa::ToSchema;

/// The member of a topic by which a list is sorted.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum TopicSort {
    #[default]
    Name,
    Partitions,
    ReplicationFactor,
    /// Partitions without a leader, then those that are under-replicated.
    Health,
    End,
    Rate,
    Depth,
    Records,
    Bytes,
    DiskBytes,
    BytesIn,
    BytesOut,
}

impl TopicSort {
    pub(super) fn compare(self, a: &TopicSummary, b: &TopicSummary) -> Ordering {
        match self {
            TopicSort::Name => a.name.cmp(&b.name),
            TopicSort::Partitions => a.partitions.cmp(&b.partitions),
            TopicSort::ReplicationFactor => a.replication_factor.cmp(&b.replication_factor),
            TopicSort::Health => (a.leaderless, a.under_replicated).cmp(&(b.leaderless, b.under_replicated)),
            TopicSort::End => a.end.cmp(&b.end),
            TopicSort::Rate => a.rate.total_cmp(&b.rate),
            TopicSort::Depth => a.depth.cmp(&b.depth),
            TopicSort::Records => a.records.cmp(&b.records),
            TopicSort::Bytes => a.bytes.cmp(&b.bytes),
            TopicSort::DiskBytes => a.disk_bytes.cmp(&b.disk_bytes),
            TopicSort::BytesIn => a.bytes_in.unwrap_or(0.0).total_cmp(&b.bytes_in.unwrap_or(0.0)),
            TopicSort::BytesOut => a.bytes_out.unwrap_or(0.0).total_cmp(&b.bytes_out.unwrap_or(0.0)),
        }
    }
}

/// The member of a group by which a list is sorted.
#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) enum GroupSort {
    #[default]
    Group,
    State,
    Partitions,
    Rate,
    Lag,
    Missed,
}

impl GroupSort {
    pub(super) fn compare(self, a: &GroupSummary, b: &GroupSummary) -> Ordering {
        match self {
            GroupSort::Group => a.group.cmp(&b.group),
            GroupSort::State => a.state.cmp(&b.state),
            GroupSort::Partitions => a.partitions.cmp(&b.partitions),
            GroupSort::Rate => a.rate.total_cmp(&b.rate),
            GroupSort::Lag => a.lag.cmp(&b.lag),
            GroupSort::Missed => a.missed.cmp(&b.missed),
        }
    }
}

/// Sorts the entries and returns one page of them. Equal entries keep their order.
pub(super) fn page<T>(
    mut entries: Vec<T>,
    compare: impl Fn(&T, &T) -> Ordering,
    descending: bool,
    page: usize,
    size: usize,
) -> Vec<T> {
    entries.sort_by(|a, b| if descending { compare(b, a) } else { compare(a, b) });
    entries.into_iter().skip(page.saturating_mul(size)).take(size).collect()
}
