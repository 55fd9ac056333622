//! `strandline migrate` and `strandline mirror`, and the subcommands that they share.
//!
//! The nodes run a link; these commands only give orders and show the progress. *Here* is the cluster of `--bootstrap`,
//! *there* the one at the other end.

mod check;
mod document;
mod dry_runs;
mod lacks;
pub mod migrate;
pub mod mirror;
mod records;
mod settings;
mod status;
mod users;
mod verify;
mod wait;

pub use settings::parse_since;

use crate::cli::{Global, parse_size};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::signals::Signals;
use serde_json::json;
use std::future::Future;
use std::time::Duration;
use strandline_client::links::{LackKind, LinkKind, LinkState, LinkStatus, LinkTopic, Links};
use strandline_client::{Admin, Reason, TopicPartition};

const NODES_GO_ON: &str = "the nodes go on; `strandline migrate status` shows how far they are";
const MAY_HAVE_HAPPENED: &str = "the operation may have taken effect";

/// The link that a command is about.
#[derive(Debug, clap::Args)]
pub struct LinkName {
    /// Name of the link, needed if the cluster has several
    #[arg(long, value_name = "NAME")]
    link: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct ResumeArgs {
    /// New limit in bytes per second for all nodes together, such as 50MB; 0 removes it
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    rate: Option<u64>,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct SkipArgs {
    /// The partition that has stopped
    #[arg(value_name = "TOPIC:PARTITION", value_parser = parse_partition)]
    partition: TopicPartition,
    /// An offset in the batch, as `status` shows it; the copy will lack all records of the batch
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    offset: i64,
    /// Only describe the batch
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    name: LinkName,
}

#[derive(Debug, clap::Args)]
pub struct FinishArgs {
    /// Also if topics are not open, if this cluster lacks something, or if changes to the other cluster cannot be undone
    #[arg(long)]
    force: bool,
    /// Only show what this cluster lacks, which --force would give up
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    name: LinkName,
}

/// A command's connection to the cluster.
struct Session {
    admin: Admin,
    links: Links,
    /// The kind of link that the command is made for.
    kind: LinkKind,
    out: Output,
}

impl Session {
    async fn connect(global: &Global, kind: LinkKind, out: Output) -> Result<Session, Failure> {
        let admin = super::connect(global).await?.admin();
        Ok(Session { links: admin.links(), admin, kind, out })
    }

    /// The beginning of this command's line, for hints.
    fn command(&self) -> &'static str {
        if self.kind == LinkKind::Kafka { "strandline migrate" } else { "strandline mirror" }
    }

    /// Returns the named link; without a name, the only one, or the only one of this command's kind.
    async fn find(&self, LinkName { link }: &LinkName) -> Result<LinkStatus, Failure> {
        let mut all = self.links.list().await?;
        let names: Vec<&str> = all.iter().map(|status| status.settings.name.as_str()).collect();
        let hint = match names.as_slice() {
            [] => format!("`{} start` creates one", self.command()),
            names => format!("name one of these with --link: {}", names.join(", ")),
        };
        let count = all.len();
        all.retain(|LinkStatus { settings, .. }| match link {
            Some(name) => settings.name == *name,
            None => count == 1 || settings.kind == self.kind,
        });
        let failure = match (all.pop(), link) {
            (Some(status), _) if all.is_empty() => return Ok(status),
            (_, Some(name)) => Failure::new(Exit::NotFound, format_args!("the cluster has no link {name}")),
            _ if count == 0 => Failure::new(Exit::NotFound, "the cluster has no link"),
            _ => Failure::usage(format_args!("the cluster has {count} links")),
        };
        Err(failure.hint(hint))
    }

    /// Like [`find`](Self::find), for a step that cannot be undone: refuses a link of the other command.
    async fn find_own(&self, name: &LinkName) -> Result<LinkStatus, Failure> {
        let status = self.find(name).await?;
        let (what, command) = match status.settings.kind {
            kind if kind == self.kind => return Ok(status),
            LinkKind::Kafka => ("a migration from Kafka", "migrate"),
            _ => ("a mirror", "mirror"),
        };
        let message = format!("link {} belongs to {what}", status.settings.name);
        Err(Failure::new(Exit::Refused, message).hint(format_args!("use `strandline {command}`")))
    }

    async fn pause(&self, name: &LinkName) -> Result<(), Failure> {
        let link = self.find(name).await?.settings.name;
        self.links.pause(&link).await?;
        self.out.show(&json!({ "link": link, "paused": true }), || {
            format!("paused link {link}; `{} resume` continues it", self.command())
        })
    }

    async fn copy_again(&self, name: &LinkName, topics: &[String], no_wait: bool) -> Result<(), Failure> {
        let status = self.find(name).await?;
        // A topic that was deleted here after its cutover is not in the status.
        if let Err(error) = self.links.copy_again(&status.settings.name, topics).await {
            return select(&status, topics).and(Err(error.into()));
        }
        if !no_wait {
            wait::until_copying(self, &status.settings.name, topics).await?;
        }
        self.show_first_pass(&status.settings.name, true).await
    }

    /// Shows the status of a link that was just started, when its copy has caught up.
    async fn show_first_pass(&self, link: &str, no_wait: bool) -> Result<(), Failure> {
        let status = wait::for_first_pass(self, link, no_wait).await?;
        status::show(self, &status, false)?;
        status::check_running(self, &status.topics)?;
        if no_wait || status.paused { Ok(()) } else { self.check_topics(link).await }
    }

    /// Names the state of the ingest pipeline that the link does not bring. `left_out` are topics without a whole copy.
    fn warn_of_ingest(&self, copied: &[&str], left_out: &[&str]) {
        for warning in strandline_backup::ingest_warnings(copied, left_out) {
            self.out.remark(&format!("warning: {warning}"));
        }
    }

    /// Keeps the gateways from counting events whose rules the link will never bring.
    async fn hold_ingestion(&self, status: &LinkStatus) {
        if let Some(warning) = strandline_backup::hold_unfinished_mirror(&self.admin, status).await {
            self.out.remark(&format!("warning: {warning}"));
        }
    }

    /// Fails if a topic that the link selects has no copy. A user who may only see the status has its problems.
    async fn check_topics(&self, link: &str) -> Result<(), Failure> {
        let left_out =
            match self.links.compare(link, &[], lacks::PATIENCE, |lack| lack.kind == LackKind::Topic).await {
                Err(error) if error.is_access_denied() || error.reason() == Some(Reason::Unsupported) => {
                    Vec::new()
                }
                lacks => lacks?,
            };
        lacks::refuse(&left_out, Exit::Warning, "the copy is not complete")
    }
}

fn topic_names<'a>(topics: impl IntoIterator<Item = &'a LinkTopic>) -> Vec<&'a str> {
    topics.into_iter().map(|topic| topic.name.as_str()).collect()
}

impl ResumeArgs {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let settings = session.find(&self.name).await?.settings;
        if let Some(rate) = self.rate {
            session.links.set_rate(&settings.name, rate).await?;
        }
        session.links.resume(&settings.name).await?;
        let rate = Some(self.rate.unwrap_or(settings.bytes_per_second)).filter(|rate| *rate > 0);
        session.out.show(&json!({ "link": settings.name, "paused": false, "bytes_per_second": rate }), || {
            let limit = rate.map(|rate| format!(" at up to {}/s", human_bytes(rate as f64)));
            format!("link {} copies{}", settings.name, limit.unwrap_or_default())
        })
    }
}

impl SkipArgs {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let SkipArgs { partition, offset, name, dry_run } = self;
        let status = session.find(&name).await?;
        let count = find_topic(&status, &partition.topic)?.partitions.len();
        if partition.partition as usize >= count {
            return Err(super::no_partition(&partition.topic, partition.partition, count));
        }
        if dry_run {
            return dry_runs::skip(session, find_topic(&status, &partition.topic)?, &partition, offset);
        }
        session.links.skip(&status.settings.name, &partition, offset).await?;
        let document = json!({
            "link": status.settings.name, "topic": &*partition.topic, "partition": partition.partition,
            "skipped_offset": offset,
        });
        session
            .out
            .show(&document, || format!("the copy of {partition} leaves out the batch at offset {offset}"))
    }
}

impl FinishArgs {
    async fn run(self, session: &Session) -> Result<(), Failure> {
        let status = session.find_own(&self.name).await?;
        let link = &status.settings.name;
        let topics = names(&status, &[])?;
        if self.dry_run {
            let lacking = session.lacks(link, &[], Duration::ZERO, |lack| !lack.there).await?;
            let copies = status
                .topics
                .iter()
                .filter(|topic| matches!(topic.state, LinkState::Copying | LinkState::Closing));
            let behind: Option<u64> =
                copies.flat_map(|topic| &topic.partitions).map(|p| p.records_behind).sum();
            let document = json!({
                "link": link, "finished": false, "dry_run": true, "topics": topics, "records_behind": behind,
                "lacks": lacks::document(&lacking),
            });
            return session.out.show(&document, || {
                let lacks = status::lines("lacks", lacking.iter().map(|lack| lack.message.clone()));
                let behind =
                    behind.map_or_else(|| "an unknown number of records".to_owned(), |n| plural(n, "record"));
                let is_done =
                    lacking.is_empty() && status.topics.iter().all(|topic| topic.state == LinkState::Open);
                let condition = if is_done || self.force { "" } else { "with --force, " };
                format!("{lacks}{condition}would finish link {link}, and leave {behind} uncopied")
            });
        }
        // The nodes decide. This gives the link time for the last offsets, and tells what --force gives up.
        let wait = if self.force { Duration::ZERO } else { lacks::PATIENCE };
        let lacking = match self.force || session.kind == LinkKind::Kafka {
            true => session.lacks(link, &[], wait, |lack| !lack.there).await.unwrap_or_default(),
            false => Vec::new(),
        };
        if self.force {
            session.hold_ingestion(&status).await;
        }
        session.links.finish(link, self.force).await?;
        let lacking = if self.force { lacking } else { Vec::new() };
        session.out.show(
            &json!({ "link": link, "finished": true, "topics": topics, "lacks": lacks::document(&lacking) }),
            || {
                let given_up = status::lines("given up", lacking.iter().map(|lack| lack.message.clone()));
                format!(
                    "{given_up}finished link {link}; this cluster keeps its {}",
                    plural(topics.len(), "topic")
                )
            },
        )
    }
}

/// Runs a command until SIGINT or SIGTERM. `consequence` is then part of the error; without one, a signal is the
/// command's normal end.
async fn interruptible(
    consequence: Option<&str>,
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    tokio::select! {
        biased;
        _ = signals.next() => {
            consequence.map_or(Ok(()), |text| Err(Failure::interrupted(format_args!("interrupted; {text}"))))
        }
        done = command => done,
    }
}

fn find_topic<'a>(status: &'a LinkStatus, name: &str) -> Result<&'a LinkTopic, Failure> {
    status.topic(name).ok_or_else(|| {
        Failure::new(Exit::NotFound, format_args!("link {} has no topic {name}", status.settings.name))
    })
}

/// Returns the named topics of a link, or all if none is named.
fn select<'a>(status: &'a LinkStatus, named: &[String]) -> Result<Vec<&'a LinkTopic>, Failure> {
    named.iter().try_for_each(|name| find_topic(status, name).map(drop))?;
    Ok(status.topics.iter().filter(|topic| named.is_empty() || named.contains(&topic.name)).collect())
}

/// The names of the topics that [`select`] returns.
fn names(status: &LinkStatus, named: &[String]) -> Result<Vec<String>, Failure> {
    Ok(select(status, named)?.into_iter().map(|topic| topic.name.clone()).collect())
}

fn partitions_of(topic: &LinkTopic) -> impl Iterator<Item = TopicPartition> {
    topic.partitions.iter().map(|partition| TopicPartition::new(topic.name.as_str(), partition.partition))
}

/// Formats `1 topic` and `1 200 topics`.
fn plural(count: impl TryInto<u64>, noun: &str) -> String {
    match count.try_into().unwrap_or(0) {
        1 => format!("1 {noun}"),
        count => format!("{} {noun}s", grouped(count)),
    }
}

fn parse_partition(text: &str) -> Result<TopicPartition, String> {
    let parts = text.rsplit_once(':').and_then(|(topic, number)| Some((topic, number.parse::<i32>().ok()?)));
    match parts {
        Some((topic, number)) if !topic.is_empty() && number >= 0 => Ok(TopicPartition::new(topic, number)),
        _ => Err(format!("`{text}` is not a partition such as orders:3")),
    }
}
