//! The comparison of everything that a link copies, but the contents of records.

use super::{Links, non_empty, service};
use crate::call::Effect;
use crate::error::Result;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use strandline_wire::v1::{self, link_lack::Kind};
use tokio::time::Instant;

/// Interval between two comparisons.
const POLL: Duration = Duration::from_millis(500);

/// Something that only one of the two clusters has. Returned by [`Links::compare`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lack {
    /// The kind of thing that is lacking.
    pub kind: LackKind,
    /// The topic, if it is about one.
    pub topic: Option<String>,
    /// The partition, if it is about one.
    pub partition: Option<i32>,
    /// A sentence that names it, with the remedy if there is one.
    pub message: String,
    /// Whether only the other cluster is affected.
    pub there: bool,
    /// Whether the link may end it by itself.
    pub may_pass: bool,
}

/// The kind of a [`Lack`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LackKind {
    /// A part cannot be compared, or this release does not know the kind.
    Unknown,
    /// A topic that the link selects has no copy.
    Topic,
    /// A topic has fewer partitions on one side.
    Partitions,
    /// The copy of a partition is behind.
    Records,
    /// The copy of a topic or partition has stopped.
    Stopped,
    /// Another producer has written there after the cutover.
    Strays,
    /// Offsets were deleted before they were copied. See [`Links::accept_losses`].
    Missed,
    /// Keys that were deleted there may still have values here. See [`Links::accept_losses`].
    StaleKeys,
    /// A setting, user, access rule, quota or schema.
    State,
    /// The committed offsets of a group.
    Offsets,
    /// A topic was deleted on one side. The other side may keep its copy.
    Deleted,
}

const KINDS: [(Kind, LackKind, &str); 10] = [
    (Kind::Topic, LackKind::Topic, "topic"),
    (Kind::Partitions, LackKind::Partitions, "partitions"),
    (Kind::Records, LackKind::Records, "records"),
    (Kind::Stopped, LackKind::Stopped, "stopped"),
    (Kind::Strays, LackKind::Strays, "strays"),
    (Kind::Missed, LackKind::Missed, "missed"),
    (Kind::StaleKeys, LackKind::StaleKeys, "stale-keys"),
    (Kind::State, LackKind::State, "state"),
    (Kind::Offsets, LackKind::Offsets, "offsets"),
    (Kind::Deleted, LackKind::Deleted, "deleted"),
];

impl fmt::Display for LackKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(KINDS.iter().find(|(_, kind, _)| kind == self).map_or("unknown", |(.., name)| *name))
    }
}

impl Lack {
    fn parse(wire: v1::LinkLack) -> Self {
        let kind = KINDS
            .iter()
            .find(|(kind, ..)| *kind == wire.kind())
            .map_or(LackKind::Unknown, |(_, kind, _)| *kind);
        let v1::LinkLack { topic, partition, message, there, may_pass, .. } = wire;
        Lack { kind, topic: non_empty(topic), partition, message, there, may_pass }
    }
}

impl Links {
    /// Lists the topics, partitions, log ends, offsets of groups and other state of both clusters afresh, and returns the
    /// lacks for which `matters` is true. Waits up to `wait` for those that the link may end by itself; records that
    /// are written meanwhile do not count. [`verify`](Self::verify) compares the records themselves.
    pub fn compare<'a>(
        &'a self,
        link: &'a str,
        topics: &'a [String],
        wait: Duration,
        matters: fn(&Lack) -> bool,
    ) -> BoxFuture<'a, Result<Vec<Lack>>> {
        Box::pin(async move {
            let request = v1::CompareLinkRequest { link: link.to_owned(), topics: topics.to_vec() };
            let began = Instant::now();
            let mut owed = BTreeMap::new();
            loop {
                let what = "compare the clusters".to_owned();
                let mut found = call!(self, what, Effect::ReadOnly, compare_link, request)?.lacks;
                found.retain(|lack| {
                    lack.kind() != Kind::Records
                        || lack.reached
                            < *owed.entry((lack.topic.clone(), lack.partition)).or_insert(lack.owed)
                });
                let lacks: Vec<_> = found.into_iter().map(Lack::parse).filter(matters).collect();
                if began.elapsed() >= wait || !lacks.iter().any(|lack| lack.may_pass) {
                    return Ok(lacks);
                }
                tokio::time::sleep(POLL).await;
            }
        })
    }

    /// Lets the link forget the lacks [`Missed`](LackKind::Missed) and [`StaleKeys`](LackKind::StaleKeys) of these topics.
    pub async fn accept_losses(&self, link: &str, topics: &[String]) -> Result<()> {
        let request = v1::AcceptLossesRequest { link: link.to_owned(), topics: topics.to_vec() };
        call!(self, "accept the losses".to_owned(), Effect::Idempotent, accept_losses, request).map(drop)
    }
}
