//! The status of a link as text, and the subcommand `status`.

use super::{LinkName, Session, document, plural, wait};
use crate::cli::parse_time;
use crate::exit::{Exit, Failure};
use crate::output::{grouped, human_bytes, time_of_ms};
use crate::table::{facts, list, or_dash, table};
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;
use strandline_client::links::{LinkGroup, LinkKind, LinkPartition, LinkState, LinkStatus, LinkTopic};
use strandline_client::shell;
use strandline_metadata::links::TopicMark;

/// Interval of `--watch`.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Most lines of one kind of remark. `--json` has all.
const MAX_REMARKS: usize = 20;
/// Moves the cursor to the top of the terminal and clears it.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(Debug, clap::Args)]
pub struct StatusArgs {
    /// Show it again every second, until Ctrl-C
    #[arg(long)]
    pub(super) watch: bool,
    /// First wait until the copy has every record that was written before this command; exits with 4 after TIME
    #[arg(
        long,
        value_name = "TIME",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "60s",
        value_parser = parse_time,
        conflicts_with = "watch"
    )]
    wait: Option<Duration>,
    /// Also show each partition with its offsets
    #[arg(long)]
    partitions: bool,
    #[command(flatten)]
    name: LinkName,
}

impl StatusArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut status = session.find(&self.name).await?;
        if self.watch {
            return self.watch(session, status).await;
        }
        if let Some(limit) = self.wait {
            status = wait::until_copied(session, &status.settings.name, limit).await?;
        }
        show(session, &status, self.partitions)?;
        check_running(session, &status.topics)?;
        if self.wait.is_some() { session.check_topics(&status.settings.name).await } else { Ok(()) }
    }

    async fn watch(&self, session: &Session, mut status: LinkStatus) -> Result<(), Failure> {
        let name = LinkName { link: Some(status.settings.name.clone()) };
        let (before, after) = if std::io::stdout().is_terminal() { (CLEAR, "") } else { ("", "\n") };
        loop {
            let text = || format!("{before}{}{after}", page(&status, self.partitions));
            session.out.show(&document::link(&status), text)?;
            tokio::time::sleep(WATCH_EVERY).await;
            status = session.find(&name).await?;
        }
    }
}

pub(super) fn show(session: &Session, status: &LinkStatus, with_partitions: bool) -> Result<(), Failure> {
    session.out.show(&document::link(status), || page(status, with_partitions))
}

pub(super) fn show_group(session: &Session, status: &LinkStatus, name: &str) -> Result<(), Failure> {
    let Some(group) = status.groups.iter().find(|group| group.name == name) else {
        let message = format!("link {} has no group {name}", status.settings.name);
        return Err(
            Failure::new(Exit::NotFound, message).hint("`strandline migrate status` lists its groups")
        );
    };
    let groups = std::slice::from_ref(group);
    session.out.show(&document::group(group), || {
        format!("{}\n{}", group_table(groups), lines("warning", group_warnings(groups)))
    })
}

/// Fails if one of the topics needs an operator.
pub(super) fn check_running<'a>(
    session: &Session,
    topics: impl IntoIterator<Item = &'a LinkTopic>,
) -> Result<(), Failure> {
    let mut all =
        topics.into_iter().flat_map(|topic| stops(topic).into_iter().map(move |stop| (topic, stop)));
    let Some((topic, first)) = all.next() else { return Ok(()) };
    let more = match all.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Err(Failure::new(Exit::Warning, format_args!("the copy has stopped at {first}{more}")).hint(remedy(
        session.command(),
        topic,
        &first,
    )))
}

/// Says how to go on after a stop. Nodes report the cause as text.
fn remedy(command: &str, topic: &LinkTopic, stop: &str) -> String {
    let is = |mark: TopicMark| topic.state == LinkState::Copying && stop.ends_with(&mark.to_string());
    if is(TopicMark::Recreated) {
        format!(
            "`{command} start {}` deletes the copy and makes a new one",
            shell::option("--again", &topic.name)
        )
    } else if is(TopicMark::Deleted) {
        format!(
            "the copy may have the only records of the topic, and you can keep it through `{command} finish`"
        )
    } else {
        "\"When something stops\" in the manual's page operate/migrating has the remedy for each cause"
            .to_owned()
    }
}

fn state_of(topic: &LinkTopic, is_stopped: bool) -> String {
    if is_stopped { "stopped".to_owned() } else { topic.state.to_string() }
}

fn page(status: &LinkStatus, with_partitions: bool) -> String {
    let mut page = summary(status);
    let mut add = |part: String| {
        if !part.is_empty() {
            page += &format!("\n{}\n", part.trim_end());
        }
    };
    if !status.topics.is_empty() {
        add(if with_partitions { partitions(status) } else { topic_table(&status.topics) });
    }
    if !status.groups.is_empty() {
        add(group_table(&status.groups));
    }
    let notes =
        status.topics.iter().filter_map(|topic| Some(format!("{}: {}", topic.name, topic.note.as_ref()?)));
    add([
        lines("stopped", status.topics.iter().flat_map(stops)),
        lines("problem", problems(status)),
        lines("waiting", status.topics.iter().flat_map(waits)),
        lines("warning", losses(status).chain(notes).chain(group_warnings(&status.groups))),
    ]
    .concat());
    page
}

fn summary(status: &LinkStatus) -> String {
    let settings = &status.settings;
    let counters = &status.counters;
    let bytes = |count: u64| human_bytes(count as f64);
    let mut copied = format!("{} from there", bytes(counters.bytes_in));
    if counters.bytes_out > 0 {
        copied += &format!(", {} back", bytes(counters.bytes_out));
    }
    if settings.bytes_per_second > 0 {
        copied += &format!(", at most {}/s", bytes(settings.bytes_per_second));
    }
    if let Some(since) = settings.since_ms {
        copied += &format!(", records since {}", time_of_ms(since));
    }
    let behind = match (settings.kind, status.behind()) {
        (LinkKind::Strandline, _) => {
            ("at risk", format!("a loss of the primary would cost {}", loss(status)))
        }
        _ if status.listing => ("behind", "not known yet".to_owned()),
        (_, behind) => {
            let time = behind.map(|behind| format!(", {}", span(behind))).unwrap_or_default();
            ("behind", plural(status.records_behind(), "record") + &time)
        }
    };
    facts([
        ("link", settings.name.clone()),
        ("there", format!("{} (cluster {})", settings.bootstrap.join(","), status.cluster_id_there)),
        ("login", status.login.clone()),
        ("state", state(status)),
        behind,
        ("copied", copied),
    ])
}

/// Counts the topics by state, and names the role of a cluster that has a mirror or is one.
fn state(status: &LinkStatus) -> String {
    let mut counts: BTreeMap<LinkState, usize> = BTreeMap::new();
    status.topics.iter().for_each(|topic| *counts.entry(topic.state).or_default() += 1);
    let parts: Vec<_> =
        counts.iter().map(|(state, count)| format!("{} {state}", plural(*count, "topic"))).collect();
    let role = match (status.settings.kind, counts.keys().collect::<Vec<_>>().as_slice()) {
        (_, []) if status.listing => "starting",
        (_, []) => "no topics",
        (LinkKind::Strandline, [LinkState::Open]) => "primary, ",
        (LinkKind::Strandline, [LinkState::Copying]) => "mirror, ",
        _ => "",
    };
    let stopped = match status.topics.iter().filter(|topic| topic.is_stopped()).count() {
        0 => String::new(),
        count => format!(" ({count} stopped)"),
    };
    format!("{role}{}{stopped}{}", parts.join(", "), if status.paused { ", paused" } else { "" })
}

/// Describes the records that only the open side has.
pub(super) fn loss(status: &LinkStatus) -> String {
    let known = plural(status.records_behind(), "record");
    match status.behind() {
        Some(behind) => format!("at most the last {} ({known} known)", span(behind)),
        None => format!("an unknown time, as not every partition can tell yet ({known} known)"),
    }
}

fn topic_table(topics: &[LinkTopic]) -> String {
    let rows = topics.iter().map(|topic| {
        // The figures of a stopped topic are those from before the stop.
        let is_known = !topic.is_stopped()
            && topic.partitions.iter().any(|partition| partition.records_behind.is_some());
        [
            topic.name.clone(),
            state_of(topic, topic.is_stopped()),
            topic.partitions.len().to_string(),
            or_dash(is_known.then(|| topic.records_behind())),
            or_dash(topic.behind().map(seconds)),
            or_dash(topic.verified_share().map(|share| (share * 100.0).floor())),
        ]
    });
    table(["topic", "state", "partitions", "records behind", "seconds behind", "verified %"], rows)
}

/// A table of all partitions. Both clusters have the records below the safe offset.
pub(super) fn partitions(status: &LinkStatus) -> String {
    let rows = status.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| {
            [
                topic.name.clone(),
                partition.partition.to_string(),
                state_of(topic, topic.stopped.is_some() || partition.stopped.is_some()),
                or_dash(partition.leader.map(|_| partition.high_watermark)),
                or_dash(partition.end_there),
                or_dash(partition.safe_offset),
                or_dash(partition.behind.map(seconds)),
            ]
        })
    });
    table(["topic", "partition", "state", "end here", "end there", "safe offset", "seconds behind"], rows)
}

fn group_table(groups: &[LinkGroup]) -> String {
    let rows = groups.iter().map(|group| {
        [
            group.name.clone(),
            document::side(group).to_owned(),
            group.members_here.to_string(),
            or_dash(group.members_there),
            or_dash(group.synced_ago.map(seconds)),
        ]
    });
    table(["group", "runs", "members here", "members there", "seconds since copy"], rows)
}

fn group_warnings(groups: &[LinkGroup]) -> impl Iterator<Item = String> {
    groups.iter().filter_map(|group| {
        let is_split = group.members_here > 0 && group.members_there.is_some_and(|count| count > 0);
        let split = is_split.then_some("it has members on both sides, which process the same records");
        Some(format!("group {}: {}", group.name, group.problem.as_deref().or(split)?))
    })
}

fn stops(topic: &LinkTopic) -> Vec<String> {
    match &topic.stopped {
        Some(reason) => vec![format!("{}: {reason}", topic.name)],
        None => by_reason(topic, |partition| partition.stopped.clone()),
    }
}

/// Reasons why partitions of a topic make no progress for now.
pub(super) fn waits(topic: &LinkTopic) -> Vec<String> {
    by_reason(topic, |partition| match (&partition.waiting, partition.writers_there.as_slice()) {
        _ if partition.leader.is_none() => Some("no leader has reported".to_owned()),
        (waiting, []) => waiting.clone(),
        (_, writers) => Some(format!("written there by {}", writers.join(", "))),
    })
}

/// One line for each reason, with the partitions that have it: `orders:0,3: reason`.
fn by_reason(topic: &LinkTopic, reason: impl Fn(&LinkPartition) -> Option<String>) -> Vec<String> {
    let mut found: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for partition in &topic.partitions {
        if let Some(reason) = reason(partition) {
            found.entry(reason).or_default().push(partition.partition);
        }
    }
    let line = |(reason, numbers): (String, Vec<i32>)| match numbers.len() {
        count if count > 1 && count == topic.partitions.len() => format!("{}: {reason}", topic.name),
        _ => format!("{}:{}: {reason}", topic.name, list(numbers)),
    };
    found.into_iter().map(line).collect()
}

pub(super) fn problems(status: &LinkStatus) -> impl Iterator<Item = String> {
    let silent = status.silent_nodes.iter().map(|node| format!("node {node} does not respond"));
    status.problems.iter().cloned().chain(silent)
}

/// The counters that should be 0.
fn losses(status: &LinkStatus) -> impl Iterator<Item = String> {
    let counters = status.counters;
    [
        (
            counters.cut_records,
            "offsets cut here because the other cluster lacks them (`lost` prints their records)",
        ),
        (counters.missed_records, "offsets deleted before they were copied"),
        (counters.stray_writes, "writes there after the cutover (`strays` prints them)"),
    ]
    .into_iter()
    .filter(|(count, _)| *count > 0)
    .map(|(count, what)| format!("{what}: {}", grouped(count)))
}

/// The first [`MAX_REMARKS`] texts, each on a line that begins with `label`.
pub(super) fn lines(label: &str, mut texts: impl Iterator<Item = String>) -> String {
    let shown: String = texts.by_ref().take(MAX_REMARKS).map(|text| format!("{label}: {text}\n")).collect();
    match texts.count() {
        0 => shown,
        more => format!("{shown}{label}: and {more} more, which --json shows\n"),
    }
}

/// Seconds with one decimal, rounded up, so that a possible loss is never understated.
fn seconds(time: Duration) -> String {
    let tenths = time.as_millis().div_ceil(100);
    format!("{}.{}", tenths / 10, tenths % 10)
}

/// Formats a time in the unit that suits it, rounded up.
pub(super) fn span(time: Duration) -> String {
    let whole = time.as_millis().div_ceil(1000);
    match whole {
        ..120 => format!("{} s", seconds(time)),
        120..7200 => format!("{} min", whole.div_ceil(60)),
        7200..172_800 => format!("{} h", whole.div_ceil(3600)),
        _ => format!("{} days", whole.div_ceil(86_400)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_rounded_up() {
        let spans = [0, 1, 1_450, 120_001, 7_200_000, 200_000_000].map(|ms| span(Duration::from_millis(ms)));
        assert_eq!(spans, ["0.0 s", "0.1 s", "1.5 s", "3 min", "2 h", "3 days"]);
    }

    #[test]
    fn long_lists_of_remarks_are_cut_and_counted() {
        let text = lines("stopped", (0..MAX_REMARKS + 3).map(|number| number.to_string()));
        assert_eq!(text.lines().count(), MAX_REMARKS + 1);
        assert!(text.ends_with("stopped: and 3 more, which --json shows\n"), "{text}");
    }
}
