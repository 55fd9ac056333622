//! `strandline consume`: writes the records of a topic to standard output.
//!
//! The SDK counts records as processed when the consumer is polled again. This command polls again only after
//! it has written the previous records ([`writer`]). If a write fails, it closes the consumer with the
//! offsets of what was written. So a group's committed offsets never run ahead of the output.

mod decode;
mod ends;
mod select;
mod tail;
pub(super) mod writer;

use super::{connect, lost_progress};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::position;
use crate::record_format::{self, RecordFormat};
use crate::signals::Signals;
use decode::Decoder;
use ends::EndOffsets;
use select::Selector;
use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::shell;
use strandline_client::{
    Assignor, AutoOffsetReset, Client, Consumer, ErrorCode, ErrorKind, Isolation, OffsetSpec, TopicPartition,
};
use strandline_operations::decoder::{PartDecoder, PartDecoders};
use strandline_operations::filter::Filter;
use tail::Start;
use tokio::time::Instant;
use writer::Writer;

/// Maximum number of records that are read and written at a time.
const RECORDS_AT_ONCE: usize = 4096;
/// Time to wait for records before the command looks at the end offsets and its membership.
const POLL_TIMEOUT: Duration = Duration::from_millis(50);
/// Time that a write may take after a signal.
const WRITE_WITHIN: Duration = Duration::from_secs(3);
/// If a group member has no partition after this time, other members have them all.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Waiting time after which the command says what it waits for.
const REMARK_AFTER: Duration = Duration::from_secs(3);

/// Write the records of a topic to standard output
///
/// Keeps waiting for new records until Ctrl-C, unless --exit-at-end or --max-messages is given. Without
/// --group it reads every partition, beginning at --from.
///
/// With --group it joins the group, gets a share of the partitions, continues at the committed offsets, and
/// commits what it has written. It fails if the group's coordinator does not respond within --timeout. If it
/// loses the coordinator later, it waits and says so.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline consume orders
    strandline consume orders --from earliest --exit-at-end --format '%p %o %k %v'
    strandline consume orders --from 2026-01-31T12:00:00Z --partition 3 --max-messages 10
    strandline consume orders --from -10 --exit-at-end
    strandline consume orders --from 1h
    strandline consume orders --group billing
    strandline consume orders --decode
    strandline consume counts --key-decoder uuid --value-decoder int64 --format '%k %v'
    strandline consume orders --exit-at-end --filter 'acme value.total>=100'
    strandline consume orders --exit-at-end --json | jq -r .key")]
pub struct ConsumeArgs {
    /// Name of the topic
    pub topic: String,
    /// Consumer group to join; offsets are committed after records were written
    #[arg(long, value_name = "GROUP")]
    pub group: Option<String>,
    #[arg(
        long,
        value_name = "WHERE",
        default_value = "earliest",
        allow_hyphen_values = true,
        help = format!(
            "Where to begin: {}; or -N for the last N records of all partitions together. With --group, \
             `earliest` or `latest`, and only for partitions without a committed offset",
            position::HELP
        )
    )]
    pub from: Start,
    /// Read only this partition; may be repeated. With --group, uses the group's offsets without joining it,
    /// which is refused while the group has members
    #[arg(long = "partition", value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partitions: Vec<i32>,
    /// Stop after this many records
    #[arg(long, value_name = "N")]
    pub max_messages: Option<u64>,
    /// Stop when all records that existed at the start have been read
    #[arg(long)]
    pub exit_at_end: bool,
    #[arg(
        long,
        value_name = "FORMAT",
        help = format!("Output for each record, followed by a line end [default: %v]: {}", record_format::HELP)
    )]
    pub format: Option<RecordFormat>,
    /// Show keys and values that name a schema of the registry as JSON. Others are shown as they are, with the reason
    /// on standard error, or with --json in key_error and value_error
    #[arg(long)]
    pub decode: bool,
    /// Show and filter keys as int16, int32, int64, uint32, uint64, float32 or float64 (big-endian, as Kafka's
    /// serializers write them), uuid (text or 16 bytes), msgpack, or protobuf (fields by number, without a schema).
    /// A key that does not fit is shown as it is, with the reason as for --decode
    #[arg(long, value_name = "DECODER")]
    pub key_decoder: Option<PartDecoder>,
    /// Show and filter values with one of the decoders of --key-decoder
    #[arg(long, value_name = "DECODER")]
    pub value_decoder: Option<PartDecoder>,
    /// Write only the records that match all terms. A word or "some text" is found in the key, the value and the
    /// headers, in any letter case. `key`, `value`, `value.FIELD` and `header.NAME` are compared with = != < <= > >=,
    /// : (contains) or ~ (regular expression). Keys and values with a schema are compared as JSON. With --group, the
    /// other records are committed too
    #[arg(long, value_name = "TERMS")]
    pub filter: Option<Filter>,
    /// Records of transactions to read. Committed records end where the oldest open transaction of a partition begins
    #[arg(long, value_name = "LEVEL", default_value = "committed")]
    pub isolation: IsolationLevel,
}

/// The values of `--isolation`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum IsolationLevel {
    Committed,
    Uncommitted,
}

/// The optional steps between reading a record and writing it.
struct Stages {
    selector: Option<Selector>,
    decoder: Option<Decoder>,
}

pub async fn run(args: ConsumeArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let mut writer = Writer::new(&args, out, writer::standard_output()?)?;
    let prepared = tokio::select! {
        biased;
        stop = signals.next() => Err(Failure::interrupted(format_args!("interrupted by {stop} before reading began"))),
        prepared = prepare(&args, global, out) => prepared,
    };
    let (mut consumer, ends, stages) = prepared?;
    let is_writing = Arc::new(AtomicBool::new(false));
    crate::spawn(exit_if_blocked(is_writing.clone(), out));
    let is_endless = !args.exit_at_end && args.max_messages.is_none();

    let read = tokio::select! {
        biased;
        stop = signals.next() => match is_endless {
            // Nothing else ends such a command, so a signal is its normal end.
            true => Ok(()),
            false => Err(Failure::interrupted(format_args!("interrupted by {stop} before the end"))),
        },
        read = read(&args, &mut consumer, ends, stages, &mut writer, &is_writing, out) => read,
    };
    let handle = consumer.handle();
    // Commits what was written and leaves the group. A second signal does not wait for that.
    let closing = async {
        match writer.offsets_after_failure() {
            Some(written) => consumer.close_processed(&written).await,
            None => consumer.close().await,
        }
    };
    let closed = tokio::select! {
        biased;
        _ = signals.next() => return Err(Failure::interrupted("interrupted before the last offsets were committed")),
        closed = closing => closed,
    };
    lost_progress::report_skipped(&handle, out);
    read?;
    Ok(closed?)
}

/// Ends the process if a write blocks for [`WRITE_WITHIN`] after a signal, or until a second one. The reader of
/// a pipe may have stopped reading, and nothing else can interrupt the write.
async fn exit_if_blocked(is_writing: Arc<AtomicBool>, out: Output) {
    let Ok(mut signals) = Signals::listen() else { return };
    let stop = signals.next().await;
    let _ = tokio::time::timeout(WRITE_WITHIN, signals.next()).await;
    if is_writing.load(Ordering::Relaxed) {
        let message = format!("interrupted by {stop} while the reader of the output took no records");
        let _ = Failure::interrupted(message).report(out.json);
        std::process::exit(Exit::Interrupted as i32);
    }
}

/// Connects, checks the arguments against the cluster, and returns the consumer at its start position
/// together with the end offsets, and the stages that records pass.
async fn prepare(
    args: &ConsumeArgs,
    global: &Global,
    out: Output,
) -> Result<(Consumer, EndOffsets, Stages), Failure> {
    let client = connect(global).await?.with_isolation(match args.isolation {
        IsolationLevel::Committed => Isolation::Committed,
        IsolationLevel::Uncommitted => Isolation::Uncommitted,
    });
    let topic = client.topic(&args.topic).await?;
    let partitions = partitions(args, topic.partitions.len())?;
    if let Some(group) = &args.group {
        check_group(args, group, &client, out).await?;
    }
    let needs_ends = args.exit_at_end || matches!(args.from, Start::Last(_));
    let ends =
        if needs_ends { EndOffsets::fetch(&client, topic, &partitions).await? } else { EndOffsets::none() };
    // Such a position counts as the end, so the command could end before a fetch reports the error.
    if let Start::At(OffsetSpec::Offset(from)) = args.from
        && args.group.is_none()
        && let Some((tp, end)) = ends.before(from)
    {
        let earliest = client.admin().list_offsets([(tp.clone(), OffsetSpec::Earliest)]).await?;
        let start = earliest[tp].offset.unwrap_or(0);
        return Err(Failure::new(
            Exit::NotFound,
            format_args!(
                "offset {from} of {tp} is past the end of the log: the log starts at {start} and ends before {end}"
            ),
        ));
    }
    if let Some(remark) = ends.held_back() {
        out.remark(&remark);
    }
    let decoders = PartDecoders { key: args.key_decoder, value: args.value_decoder };
    let stages = Stages {
        selector: args.filter.clone().map(|filter| Selector::new(filter, decoders, &client, out)),
        decoder: Decoder::new(&client, args.decode, decoders, out),
    };
    let consumer = Box::pin(start(args, &client, &partitions, &ends)).await?;
    Ok((consumer, if args.exit_at_end { ends } else { EndOffsets::none() }, stages))
}

/// Checks the group before anything is read: its coordinator must respond, and with `--partition` it must have
/// no members.
async fn check_group(args: &ConsumeArgs, group: &str, client: &Client, out: Output) -> Result<(), Failure> {
    let admin = client.admin();
    let mut asking = std::pin::pin!(admin.describe_group(group));
    let found = match tokio::time::timeout(REMARK_AFTER, &mut asking).await {
        Ok(found) => found,
        Err(_) => {
            out.remark(&format!("waiting for the coordinator of group {group}"));
            asking.await
        }
    };
    match found {
        Ok(found) if !args.partitions.is_empty() && !found.members.is_empty() => {
            let members = found.members.len();
            let s = if members == 1 { "" } else { "s" };
            let message = format!(
                "group {group} has {members} member{s}, and --partition needs a group without members"
            );
            Err(Failure::new(Exit::Refused, message).hint(
                "stop the members first, leave out --partition to join the group, or leave out --group to read without it",
            ))
        }
        Ok(_) => {
            // Only a remark depends on it, so a failure does not stop the command.
            let pending = super::group::pending_offsets(&admin, group).await.unwrap_or_default();
            if let Some(first) = pending.iter().find(|pending| *pending.partition.topic == *args.topic) {
                out.remark(&first.remark());
            }
            Ok(())
        }
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Ok(()),
        Err(error) => Err(Failure::from(error)),
    }
}

fn partitions(args: &ConsumeArgs, count: usize) -> Result<Vec<TopicPartition>, Failure> {
    let number = i32::try_from(count).unwrap_or(i32::MAX);
    if let Some(wrong) = args.partitions.iter().find(|p| **p >= number) {
        return Err(super::no_partition(&args.topic, *wrong, count));
    }
    let numbers = if args.partitions.is_empty() { (0..number).collect() } else { args.partitions.clone() };
    Ok(numbers.into_iter().map(|p| TopicPartition::new(args.topic.as_str(), p)).collect())
}

async fn start(
    args: &ConsumeArgs,
    client: &Client,
    partitions: &[TopicPartition],
    ends: &EndOffsets,
) -> Result<Consumer, Failure> {
    let builder = client.consumer();
    let Some(group) = &args.group else {
        let starts: Vec<(TopicPartition, OffsetSpec)> = match args.from {
            Start::At(spec) => partitions.iter().map(|tp| (tp.clone(), spec)).collect(),
            Start::Last(count) => tail::starts(client, ends, count).await?,
        };
        // If retention has removed the offset, the user must know instead of missing records.
        let consumer = builder.auto_offset_reset(AutoOffsetReset::Error).build()?;
        consumer.assign(partitions.to_vec())?;
        for (tp, spec) in starts {
            consumer.seek(&tp, spec)?;
        }
        return Ok(consumer);
    };
    let reset = match args.from {
        Start::At(OffsetSpec::Earliest) => AutoOffsetReset::Earliest,
        Start::At(OffsetSpec::Latest) => AutoOffsetReset::Latest,
        _ => {
            return Err(Failure::usage("with --group, --from must be `earliest` or `latest`").hint(
                format_args!(
                    "to begin elsewhere, run `strandline group reset {} --to POSITION {}` first",
                    shell::option("--topic", &args.topic),
                    shell::operand(group)
                ),
            ));
        }
    };
    let consumer = builder
        .group(group)
        // All members of a group need a common assignor, and most clients support one of these.
        .assignors([Assignor::CooperativeSticky, Assignor::Range, Assignor::RoundRobin])
        .auto_offset_reset(reset)
        .auto_commit_interval(Duration::from_secs(1))
        .build()?;
    if args.partitions.is_empty() {
        consumer.subscribe([args.topic.as_str()])?;
    } else {
        consumer.assign(partitions.to_vec())?;
    }
    Ok(consumer)
}

async fn read(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    mut ends: EndOffsets,
    Stages { mut selector, decoder }: Stages,
    writer: &mut Writer<File>,
    is_writing: &AtomicBool,
    out: Output,
) -> Result<(), Failure> {
    let mut left = args.max_messages.unwrap_or(u64::MAX);
    let begun = Instant::now();
    let mut membership_watch = MembershipWatch::default();
    let mut sought = BTreeSet::new();
    while left > 0 && !writer::is_output_closed() {
        // A group commits all records of a poll, so it must not get more than can be written.
        let is_limited = selector.is_none() || args.group.is_some();
        let room = usize::try_from(left).ok().filter(|_| is_limited);
        let most = RECORDS_AT_ONCE.min(room.unwrap_or(usize::MAX));
        let polled = consumer.poll(most, POLL_TIMEOUT).await;
        lost_progress::report(consumer, out);
        let records = match polled {
            Ok(records) => records,
            Err(error) => match error.kind() {
                // Every partition reports this once, because it is assigned before the seek to its start.
                ErrorKind::NoOffset(tp) if args.group.is_none() && sought.insert(tp.clone()) => continue,
                ErrorKind::NoOffset(_) if args.group.is_none() => return Err(replaced(&args.topic)),
                // This was reported above, and the consumer joins again.
                ErrorKind::Rebalanced => continue,
                _ => return Err(error.into()),
            },
        };
        // Decoding may fail or be interrupted before these records are written.
        writer.begin();
        for record in &records {
            // The group counts everything that this member was given as processed, so everything is written.
            if left > 0 && (args.group.is_some() || ends.includes(record)) {
                if let Some(selector) = &mut selector
                    && !selector.matches(record).await?
                {
                    continue;
                }
                match &decoder {
                    Some(decoder) => writer.add_decoded(record, &decoder.decode(record).await?),
                    None => writer.add(record),
                }
                left -= 1;
            }
        }
        is_writing.store(true, Ordering::Relaxed);
        let written = writer.flush();
        is_writing.store(false, Ordering::Relaxed);
        written?;
        let subscribed = args.group.is_some() && args.partitions.is_empty();
        let member = !subscribed || consumer.membership().is_some();
        if let Some(group) = args.group.as_deref()
            && membership_watch.should_report(member, Instant::now())
        {
            out.remark(&format!(
                "currently not a member of group {group}; waiting for its coordinator or its other members"
            ));
        }
        if !args.exit_at_end {
            continue;
        }
        ends.update_from(consumer);
        let share = consumer.assignment();
        let is_done = match subscribed {
            true => !share.is_empty() && ends.all_reached_in(&share),
            false => ends.all_reached(),
        };
        if is_done {
            return Ok(());
        }
        if ends.are_of_another_topic() {
            return Err(replaced(&args.topic));
        }
        if !subscribed {
            continue;
        }
        if share.is_empty() && member && begun.elapsed() >= ASSIGNMENT_TIMEOUT {
            out.remark("nothing to read: other members of the group have all partitions");
            return Ok(());
        }
    }
    Ok(())
}

fn replaced(topic: &str) -> Failure {
    Failure::new(Exit::NotFound, format_args!("topic {topic} was deleted and created again"))
        .hint("run the command again to read the new topic")
}

/// Notices when this consumer has not been a member of its group for a while.
#[derive(Default)]
struct MembershipWatch {
    since: Option<Instant>,
    is_reported: bool,
}

impl MembershipWatch {
    /// Returns true once for each absence that lasts [`REMARK_AFTER`].
    fn should_report(&mut self, is_member: bool, now: Instant) -> bool {
        if is_member {
            *self = MembershipWatch::default();
            return false;
        }
        let since = *self.since.get_or_insert(now);
        let is_long = now.duration_since(since) >= REMARK_AFTER;
        is_long && !std::mem::replace(&mut self.is_reported, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_long_absence_from_the_group_is_reported_once() {
        let begun = Instant::now();
        let mut membership_watch = MembershipWatch::default();
        let mut at =
            |seconds, member| membership_watch.should_report(member, begun + Duration::from_secs(seconds));
        assert_eq!([at(0, false), at(2, false), at(3, false), at(4, false)], [false, false, true, false]);
        assert_eq!([at(5, true), at(6, false), at(8, false), at(9, false)], [false, false, false, true]);
    }

    #[test]
    fn partitions_that_do_not_exist_are_refused() {
        let args = |partitions| ConsumeArgs {
            topic: "t".into(),
            group: None,
            from: Start::At(OffsetSpec::Earliest),
            partitions,
            max_messages: None,
            exit_at_end: false,
            format: None,
            decode: false,
            key_decoder: None,
            value_decoder: None,
            filter: None,
            isolation: IsolationLevel::Committed,
        };
        assert_eq!(partitions(&args(vec![]), 3).unwrap().len(), 3);
        assert_eq!(partitions(&args(vec![2]), 3).unwrap(), [TopicPartition::new("t", 2)]);
        assert_eq!(partitions(&args(vec![0, 3]), 3).unwrap_err().exit, Exit::NotFound);
    }
}
