//! Reports what a link would copy, and the obstacles to that. Changes nothing on either side.
//!
//! One node calls [`cluster`], every node calls [`node`], and [`add_nodes`] joins the results.
//!
//! * `topics`: sizes, settings and permissions of topics, and names that exist locally
//! * `access`: groups, rules, quotas, users and the brokers' logins
//! * `permissions`: the permissions for groups, `--hold-deletes` and reverse replication
//! * `values`: settings that will act differently on this cluster

mod access;
mod permissions;
mod topics;
mod values;

pub use permissions::Permissions;

use super::Links;
use super::remote::{Metadata, Remote, RemoteError, Target};
use crate::context::Context;
use crate::context::disk::size;
use futures::StreamExt;
use kafka_protocol::messages::{DescribeConfigsRequest, FetchRequest, ListOffsetsRequest};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_metadata::links::Link;
use strandline_wire::v1::{LinkCheck, LinkCheckNode, LinkFinding};
use tokio::time::timeout;

/// Time limit of [`node`]. [`cluster`] takes at most this for the first response, and [`SURVEY_TIMEOUT`] for the rest.
pub const REACH_TIMEOUT: Duration = Duration::from_secs(6);
pub const SURVEY_TIMEOUT: Duration = Duration::from_secs(12);
/// Most brokers that are asked at a time.
const BROKERS_AT_ONCE: usize = 64;
/// Speed for the estimate of the time: that of a network of 1 Gbit/s.
const ASSUMED_BYTES_PER_SECOND: u64 = 110_000_000;

/// The releases of Kafka by their newest version of Fetch.
const RELEASES: [(i16, &str); 10] = [
    (18, "4.1 or later"),
    (17, "3.9 to 4.0"),
    (16, "3.7 to 3.8"),
    (14, "3.5 to 3.6"),
    (13, "3.1 to 3.4"),
    (12, "2.7 to 3.0"),
    (11, "2.3 to 2.6"),
    (9, "2.1 to 2.2"),
    (8, "2.0"),
    (0, "before 2.0"),
];

/// One check of the other cluster.
struct Survey<'a> {
    context: &'a Context,
    image: Arc<Image>,
    link: &'a Link,
    remote: &'a Remote,
    remote_metadata: Metadata,
    result: LinkCheck,
}

impl Survey<'_> {
    /// Adds a finding that stands in the way of the move.
    fn obstacle(&mut self, kind: &str, message: impl Into<String>, remedy: impl Into<String>) {
        self.result.findings.push(finding(true, kind, message.into(), remedy.into()));
    }

    fn remark(&mut self, kind: &str, message: impl Into<String>, remedy: impl Into<String>) {
        self.result.findings.push(finding(false, kind, message.into(), remedy.into()));
    }

    /// Adds an obstacle for a request to which the other cluster has not responded.
    fn incomplete(&mut self, what: &str, why: impl std::fmt::Display) {
        self.obstacle("incomplete", format!("{what} could not be checked: {why}"), "run the check again");
    }

    async fn run(&mut self) {
        if let Ok(newest) = self.remote.version::<FetchRequest>(Target::Any, 0..=i16::MAX).await {
            let release =
                RELEASES.iter().find(|(first, _)| newest >= *first).map_or("", |(_, release)| *release);
            self.result.version = release.to_owned();
        }
        let needed = [
            self.remote.version::<FetchRequest>(Target::Any, 5..=12).await,
            self.remote.version::<ListOffsetsRequest>(Target::Any, 2..=7).await,
            self.remote.version::<DescribeConfigsRequest>(Target::Any, 1..=4).await,
        ];
        for version in needed {
            if let Err(error @ RemoteError::Unsupported(_)) = version {
                self.obstacle(
                    "old-version",
                    error.to_string(),
                    "the copy needs that request; upgrade the brokers",
                );
            }
        }
        self.topics().await;
        self.access().await;
    }
}

fn finding(blocks: bool, kind: &str, message: String, remedy: String) -> LinkFinding {
    LinkFinding { blocks, kind: kind.to_owned(), message, remedy }
}

/// The expected bytes per second.
fn speed(link: &Link) -> u64 {
    link.rate.unwrap_or(u64::MAX).clamp(1, ASSUMED_BYTES_PER_SECOND)
}

async fn reach(remote: &Remote, topics: Option<&[&str]>) -> Result<Metadata, String> {
    let late = |_| format!("no broker has responded within {} s", REACH_TIMEOUT.as_secs());
    timeout(REACH_TIMEOUT, remote.metadata(topics)).await.map_err(late)?.map_err(|error| error.to_string())
}

/// Surveys the other cluster. `link` need not be agreed, and its `cluster_id` may be empty. The result has no nodes.
pub async fn cluster(links: &Links, link: &Link) -> LinkCheck {
    let context = &*links.context;
    let remote = &links.remotes.unshared(link);
    let remote_metadata = match reach(remote, None).await {
        Ok(remote_metadata) => remote_metadata,
        Err(unreachable) => return LinkCheck { unreachable, ..LinkCheck::default() },
    };
    let cluster_id = remote_metadata.cluster_id.clone();
    let brokers = remote_metadata.brokers.len() as u32;
    let result = LinkCheck { cluster_id, brokers, ..LinkCheck::default() };
    let mut survey = Survey { context, image: context.image(), link, remote, remote_metadata, result };
    if timeout(SURVEY_TIMEOUT, Box::pin(survey.run())).await.is_err() {
        survey.incomplete(
            "some things",
            format_args!("the responses took more than {} s", SURVEY_TIMEOUT.as_secs()),
        );
    }
    let mut result = survey.result;
    let knows_size = result.findings.iter().all(|finding| finding.kind != topics::UNKNOWN_SIZE);
    result.duration_ms = knows_size.then(|| result.bytes.saturating_mul(1000) / speed(link));
    result
}

/// Tries every remote broker from this node, and reports the node's free space.
pub async fn node(links: &Links, link: &Link) -> LinkCheckNode {
    let context = &links.context;
    let remote = &links.remotes.unshared(link);
    let deadline = tokio::time::Instant::now() + REACH_TIMEOUT;
    let unreachable = match reach(remote, Some(&[])).await {
        Err(why) => vec![why],
        Ok(remote_metadata) => {
            let attempts = futures::stream::iter(remote_metadata.brokers).map(|(id, address)| async move {
                match tokio::time::timeout_at(deadline, remote.connect(id)).await {
                    Ok(connected) => connected.err().map(|error| format!("broker {id}: {error}")),
                    Err(_) => Some(format!("broker {id}: {address} has not responded in time")),
                }
            });
            let failures: Vec<_> = attempts.buffered(BROKERS_AT_ONCE).collect().await;
            failures.into_iter().flatten().collect()
        }
    };
    LinkCheckNode {
        node_id: context.id.0,
        free_bytes: Some(context.disk.room_bytes()),
        needed_bytes: 0,
        unreachable,
    }
}

/// Adds the results of the nodes, the space that each one needs, and the obstacles that follow. A node that has not
/// responded should have the reason in `unreachable`.
pub fn add_nodes(check: &mut LinkCheck, image: &Image, mut nodes: Vec<LinkCheckNode>) {
    let count = nodes.len().max(1) as u64;
    let new = check.topics.iter().filter(|topic| image.topic_by_name(&topic.name).is_none());
    let copies = new.map(|topic| topic.bytes.saturating_mul(u64::from(topic.replicas).min(count)));
    let needed = copies.fold(0, u64::saturating_add).div_ceil(count);
    for node in &mut nodes {
        let id = node.node_id;
        node.needed_bytes = needed;
        if let Some(free) = node.free_bytes.filter(|free| *free < needed) {
            let message = format!("node {id} needs about {} and has room for {}", size(needed), size(free));
            let remedy = "add disk space or nodes, or copy less with --since or --topic";
            check.findings.push(finding(true, "disk-space", message, remedy.to_owned()));
        }
        if let Some(first) = node.unreachable.first().filter(|_| check.unreachable.is_empty()) {
            let message = format!("node {id} cannot use every broker there: {first}");
            let remedy = "every node must reach the advertised address of every broker; check DNS, firewalls and link.hosts";
            check.findings.push(finding(true, "unreachable-broker", message, remedy.to_owned()));
        }
    }
    check.nodes = nodes;
}
