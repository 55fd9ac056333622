//! `strandline produce`: writes the lines of standard input, or the events or exported records in it, as records.
//!
//! ```text
//! stdin ─▶ [lines] a thread: blocks of whole lines ───┬─▶ send, in order ─▶ [tally] results, in order
//!     └──▶ [events] JSON or a table as lines of JSON ─┘
//! ```
//!
//! Lines with the same key go to the same partition, in the order in which they were read. The SDK retries
//! idempotently (with `--acks all`), so each line is in the topic once. Without `--keep-going`, reading stops
//! at the first line whose delivery fails. The topic then has everything that was read before it, apart from
//! lines that were in flight at that moment.

mod encode;
mod events;
mod lines;
mod read_ahead;
mod records;
mod retention;
mod tally;

use super::queue::DELIVERY_DELAY_MAX_MS;
use super::{connect, watch};
use crate::cli::{Global, parse_time};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_bytes};
use crate::pipeline::{EVENTS, Upload, pipeline_rules};
use crate::producer_args::ProducerArgs;
use crate::record_format::unescape;
use crate::signals::{Signals, StopSignal};
use bytes::Bytes;
use encode::{Encoder, EncodingArgs};
use events::{ColumnArgs, Columns, InputSummary};
use lines::{Block, Splitter};
use records::{Destination, RecordMaker, parse_header};
use retention::Retention;
use serde_json::json;
use std::time::Duration;
use strandline_client::schemas::codec::Codec;
use strandline_client::{Client, DeliveryHandle, Error, ErrorKind, Header, Producer, Record};
use strandline_input::{DecodingReader, Encoding};
use tally::{Counts, Tally};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Blocks read ahead of the producer.
const BLOCKS_AHEAD: usize = 4;
/// Time to wait for records in flight after an interruption.
const FINISH_WITHIN: Duration = Duration::from_secs(10);
/// Part of it after which the command says that it waits.
const REMARK_AFTER: Duration = Duration::from_millis(500);

/// Write a record for each line of standard input
///
/// The line end (LF or CR LF) is not part of the record, nor is a byte order mark; every other byte is. Input
/// that is marked as UTF-16 is converted to UTF-8. For the topic ingest.events, the input is a file of
/// events: JSON, an array, JSON Lines, CSV with a header, or a workbook (.xlsx), also compressed with gzip. A file
/// of events is checked before anything is written, and so is a pipe that ends within a second and 32 MiB. A topic
/// that does not exist is created if the cluster allows it (auto.create.topics.enable).
///
/// Prints a summary at the end. Exits with 0 only if every line was acknowledged, with 5 if the outcome of
/// some is unknown, and otherwise with the code of the first failure. If the ingest pipeline rejects events, the
/// command prints their number and the first reason, and exits with 8.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    seq 1000 | strandline produce numbers
    strandline produce orders --key-separator ':' --compression zstd < orders.txt
    strandline produce orders --partition 3 --acks leader < lines.txt
    strandline produce orders --key-separator '\t' < export.tsv
    strandline produce orders --header source=shop < orders.txt
    echo 'customer-7:' | strandline produce customers --key-separator ':' --tombstones
    strandline consume orders --exit-at-end --json | strandline produce copy --input records
    strandline produce orders --value-schema latest < orders.jsonl
    strandline produce reminders --delay 2h < lines.txt
    strandline produce ingest.events < export.csv
    strandline produce ingest.events --encoding windows-1252 < excel.csv
    strandline produce ingest.events --sheet January < sales.xlsx
    strandline produce orders --input events < orders.csv.gz
    strandline produce orders --json < lines.txt | jq .records_per_second")]
pub struct ProduceArgs {
    /// Name of the topic
    pub topic: String,
    /// Separator between key and value, with escapes such as \t; a line without it has no key
    #[arg(long, value_name = "TEXT", value_parser = separator)]
    pub key_separator: Option<Bytes>,
    /// Write a line with nothing after its key separator as a tombstone, which deletes the key in a compacted topic
    #[arg(long, requires = "key_separator")]
    pub tombstones: bool,
    /// Add this header to each record; may be repeated. With --input records, each line can have its own
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    pub headers: Vec<Header>,
    /// Content of the input; without this flag, events for the topic ingest.events (unless there is a key
    /// separator), otherwise lines
    #[arg(long, value_name = "KIND")]
    pub input: Option<Input>,
    /// Encoding of the input if it is not UTF-8, such as windows-1252; the records have UTF-8
    #[arg(long, value_name = "NAME", value_parser = strandline_input::encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Sheet of a workbook that has several; implies --input events
    #[arg(long, value_name = "NAME")]
    pub sheet: Option<String>,
    #[command(flatten)]
    pub columns: ColumnArgs,
    /// Write to this partition; by default the key decides, and lines without a key are spread
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    pub partition: Option<i32>,
    /// With --input records, let the key choose the partition, and not the partition that a record names
    #[arg(long, conflicts_with = "partition")]
    pub repartition: bool,
    /// Time before queues deliver each record, such as 10m or 2d; the topic needs delivery.delay.max.ms
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub delay: Option<Duration>,
    /// Continue after a line that failed or whose outcome is unknown
    #[arg(long)]
    pub keep_going: bool,
    #[command(flatten)]
    pub schemas: EncodingArgs,
    #[command(flatten)]
    pub producer: ProducerArgs,
}

/// Content of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Input {
    /// Each line is a record
    Lines,
    /// Each event is a record in JSON; the input is JSON, an array, JSON Lines, CSV with a header, or a workbook, also compressed with gzip
    Events,
    /// Each JSON object has the key, value, headers, partition and timestamp of a record, as from `consume --json` or a download of the dashboard
    Records,
}

fn separator(text: &str) -> Result<Bytes, String> {
    let bytes = unescape(text);
    match bytes.contains(&b'\n') {
        _ if bytes.is_empty() => Err("the separator must not be empty".to_owned()),
        true => Err("the separator must not contain a line feed, which ends a line".to_owned()),
        false => Ok(bytes.into()),
    }
}

pub async fn run(args: ProduceArgs, global: &Global, out: Output) -> Result<(), Failure> {
    let is_pipeline = args.topic == EVENTS;
    let kind = match (args.input, args.key_separator.is_some()) {
        (Some(Input::Events | Input::Records), true) => {
            return Err(Failure::usage(
                "--key-separator is for lines and cannot be used with --input events or records",
            ));
        }
        (None, false) if is_pipeline || args.sheet.is_some() => Input::Events,
        (Some(Input::Lines), _) | (None, true) if args.sheet.is_some() => {
            return Err(Failure::usage("--sheet is for events and cannot be used with lines"));
        }
        (kind, _) => kind.unwrap_or(Input::Lines),
    };
    if args.repartition && kind != Input::Records {
        return Err(Failure::usage("--repartition needs --input records"));
    }
    let is_upload = is_pipeline && kind == Input::Events;
    if !is_upload && args.columns != ColumnArgs::default() {
        return Err(Failure::usage(format_args!(
            "columns can be named only in a table of events for {EVENTS}"
        )));
    }
    let mut signals = Signals::listen()?;
    let client = connect(global).await?;
    if let Some(delay) = args.delay {
        check_delay(&client, &args.topic, delay).await?;
    }
    let encoder = Encoder::fetch(&args.schemas, &args.topic, &client).await?;
    let producer = args.producer.build(&client)?;
    // Reports an unknown topic before any input is read.
    let topic = producer.topic(&args.topic).await?;
    if let Some(partition) = args.partition
        && partition as usize >= topic.partitions.len()
    {
        return Err(super::no_partition(&args.topic, partition, topic.partitions.len()));
    }
    let keeps_partitions = args.partition.is_none() && !args.repartition;
    let partitions = keeps_partitions.then_some(topic.partitions.len());
    let destination = Destination { topic: args.topic.as_str().into(), partitions };
    let retention = match kind {
        Input::Records => Box::pin(Retention::fetch(&client, &args.topic)).await,
        Input::Lines | Input::Events => None,
    };
    let rules = if is_upload { Some(pipeline_rules(&client, &topic, out).await?) } else { None };
    let upload = rules.as_ref().map(|rules| Upload::new(&client, rules, &args.headers));
    let mut upload = upload.transpose().map_err(Failure::usage)?;
    let (tally, counts, tallying) = Tally::start(args.keep_going);
    let begun = Instant::now();
    let progress = tally::show_progress(&counts, out, begun);

    let (sender, mut blocks) = mpsc::channel(BLOCKS_AHEAD);
    let (findings_sender, mut findings) = oneshot::channel();
    match kind {
        Input::Lines => {
            let input = DecodingReader::new(std::io::stdin()).declared(args.encoding);
            lines::read_in_background(input, sender);
        }
        Input::Events | Input::Records => {
            let columns = match rules.as_ref().zip(upload.as_ref()) {
                Some((rules, upload)) => {
                    Columns::Of(rules.active.clone(), args.columns.clone(), upload.is_table.clone())
                }
                None if kind == Input::Records && !args.keep_going => Columns::Records(destination.clone()),
                // Only for the pipeline's topic it is known which columns a table may have.
                None => Columns::Any,
            };
            events::read_in_background(args.encoding, args.sheet.clone(), columns, sender, findings_sender);
        }
    }
    let mut sent = Vec::new();
    let maker = RecordMaker {
        args: &args,
        kind,
        destination,
        retention,
        encoder,
        codec: Codec::new(client.schemas()),
    };
    let sending = send_all(&producer, &maker, &mut upload, &mut blocks, &tally, &mut sent, out);
    let stopped = tokio::select! {
        biased;
        stop = signals.next() => Some(stop),
        done = sending => {
            if let Err(failure) = done {
                counts.note(failure);
            }
            None
        }
    };
    // The tally has room for the last records only when earlier ones have a result, so both happen together.
    let counting = async {
        tally.sent(&mut sent).await;
        drop(tally);
        tallying.await
    };
    let (counted, closed) = tokio::join!(counting, close(&producer, &mut signals, stopped, &counts, out));
    counted.map_err(|error| Failure::new(Exit::Failure, error))?;
    if let Err(error) = closed {
        counts.note(error.into());
    }
    progress.finish();
    let findings = findings.try_recv().unwrap_or_default();
    summary(&counts, begun.elapsed(), stopped, upload.as_ref(), findings, out)
}

/// Refuses a delay that the topic does not allow. A topic without delays would deliver the records at once.
async fn check_delay(client: &Client, topic: &str, delay: Duration) -> Result<(), Failure> {
    let configs =
        client.admin().topic_configs(topic).await.map_err(|error| Failure::from(error).context("--delay"))?;
    let limit = configs.iter().find(|config| config.name == DELIVERY_DELAY_MAX_MS);
    let limit_ms: u128 = limit.and_then(|config| config.value.parse().ok()).unwrap_or(0);
    if delay.as_millis() <= limit_ms {
        return Ok(());
    }
    let message =
        format!("--delay is too long for topic {topic}, which has {DELIVERY_DELAY_MAX_MS}={limit_ms}");
    let hint = "`strandline queue create TOPIC GROUP --max-delay TIME` creates a topic with delays";
    Err(Failure::new(Exit::Refused, message).hint(hint))
}

/// Waits until every record has a result: within the delivery timeout, or after a signal for at most
/// [`FINISH_WITHIN`]. A second signal ends the wait.
async fn close(
    producer: &Producer,
    signals: &mut Signals,
    stopped: Option<StopSignal>,
    counts: &Counts,
    out: Output,
) -> Result<(), Error> {
    let stop = match stopped {
        Some(stop) => stop,
        None => tokio::select! {
            biased;
            stop = signals.next() => stop,
            closed = producer.clone().close() => return closed,
        },
    };
    let explained = async {
        tokio::time::sleep(REMARK_AFTER).await;
        out.remark(&format!(
            "waiting up to {} s for records that were sent and are not acknowledged; {stop} again gives them up",
            FINISH_WITHIN.as_secs()
        ));
        std::future::pending::<()>().await
    };
    tokio::select! {
        biased;
        _ = signals.next() => {}
        () = explained => {}
        closed = tokio::time::timeout(FINISH_WITHIN, producer.clone().close()) => {
            if let Ok(closed) = closed {
                return closed;
            }
        }
    }
    counts.note(Failure::interrupted(format_args!(
        "interrupted by {stop} before the cluster had acknowledged the last records"
    )));
    // Its error only says that records were given up. Their handles tell what is known of each.
    let _ = producer.clone().close_within(Duration::ZERO).await;
    Ok(())
}

/// Sends every line of every block, and stops early when the tally says so. The future may be dropped at any
/// point: records that were sent and not yet handed to the tally are in `sent`.
async fn send_all(
    producer: &Producer,
    maker: &RecordMaker<'_>,
    upload: &mut Option<Upload<'_>>,
    blocks: &mut mpsc::Receiver<Block>,
    tally: &Tally,
    sent: &mut Vec<(DeliveryHandle, usize)>,
    out: Output,
) -> Result<(), Failure> {
    let args = maker.args;
    let kind = maker.kind;
    let splitter = Splitter::new(args.key_separator.as_deref());
    let mut number = 0_u64;
    let mut retention = maker.retention.as_ref();
    while let Some(block) = blocks.recv().await {
        let block = block.map_err(|error| {
            Failure::new(Exit::Failure, format_args!("cannot read standard input: {error}"))
        })?;
        if number == 0
            && let Some(warning) = maker.warning(&block)
        {
            out.remark(&warning);
        }
        for (key, value) in splitter.split(&block) {
            if tally.must_stop() {
                return Ok(());
            }
            let is_json = kind != Input::Lines || maker.encoder.encodes_values();
            let is_blank = is_json && key.is_none() && value.trim_ascii().is_empty();
            number += u64::from(kind == Input::Lines || !is_blank);
            if is_blank {
                continue;
            }
            let draft = match maker.make(key, value).await {
                Ok(draft) => draft,
                Err(failure) => {
                    let unit = match kind {
                        Input::Lines => "line",
                        Input::Events => "event",
                        Input::Records => "record",
                    };
                    tally.unfit(failure.context(format_args!("{unit} {number}")));
                    match args.keep_going {
                        true => continue,
                        false => return Ok(()),
                    }
                }
            };
            if let Some(warning) =
                retention.and_then(|limit| limit.warning(&args.topic, number, draft.timestamp_ms))
            {
                out.remark(&warning);
                retention = None;
            }
            let bytes = draft.key.iter().chain(&draft.value).map(Bytes::len).sum::<usize>();
            let mut record = match upload {
                Some(upload) => {
                    let value = draft.value.clone().unwrap_or_default();
                    let Some(record) = upload.admit(number, draft.into(), &value) else { continue };
                    record
                }
                None => Record::from(draft),
            };
            if let Some(delay) = args.delay {
                let wall_ms = jiff::Timestamp::now().as_millisecond();
                record = record.deliver_at_ms(wall_ms.saturating_add(delay.as_millis() as i64));
            }
            match producer.send(record).await {
                Ok(handle) => sent.push((handle, bytes)),
                // Only this record is too large; later ones can still be sent.
                Err(error) if *error.kind() == ErrorKind::RecordTooLarge && args.keep_going => {
                    tally.refused(error)
                }
                Err(error) => {
                    tally.refused(error);
                    return Ok(());
                }
            }
        }
        tally.sent(sent).await;
    }
    Ok(())
}

fn summary(
    counts: &Counts,
    elapsed: Duration,
    stopped: Option<StopSignal>,
    upload: Option<&Upload<'_>>,
    findings: InputSummary,
    out: Output,
) -> Result<(), Failure> {
    let seconds = elapsed.as_secs_f64().max(1e-9);
    let records = counts.acknowledged();
    let bytes = counts.bytes();
    let repeated = counts.repeated();
    let failed = counts.failed();
    let unknown = counts.unknown();
    let first_error = counts.first_error();
    let gave_up = first_error.as_ref().is_some_and(|failure| failure.exit == Exit::Interrupted);
    let mut document = json!({
        "records": records, "bytes": bytes, "seconds": seconds,
        "records_per_second": records as f64 / seconds, "bytes_per_second": bytes as f64 / seconds,
        "repeated": repeated, "failed": failed, "unknown": unknown,
        "first_error": first_error.as_ref().map(|failure| &failure.message),
        "interrupted": stopped.is_some() || gave_up,
    });
    let rejected = upload.and_then(Upload::rejected);
    if let Some(upload) = upload {
        if let Some(columns) = &findings.columns {
            out.remark(&format!("columns: {columns}"));
        }
        if !findings.unread_columns.is_empty() {
            let unread: Vec<String> = findings.unread_columns.iter().map(ToString::to_string).collect();
            out.remark(&format!("not read: {}", unread.join(", ")));
        }
        document["unread_columns"] = json!(findings.unread_columns);
        let hints = [findings.warnings, upload.hints()].concat();
        for hint in &hints {
            out.remark(&format!("warning: {hint}"));
        }
        document["hints"] = json!(hints);
        document["rejected"] = json!(rejected.map_or(0, |(count, _)| *count));
        document["first_rejection"] = json!(rejected.map(|(_, first)| first));
    }
    let upload = upload.map(|upload| &upload.id).filter(|_| records + unknown > 0);
    if let Some(upload) = &upload {
        document["upload"] = json!(upload);
    }
    out.show(&document, || {
        let mut text = format!(
            "{}, {} in {seconds:.2} s: {} records/s, {}/s",
            watch::count(records as usize, "record"),
            human_bytes(bytes as f64),
            grouped((records as f64 / seconds) as u64),
            human_bytes(bytes as f64 / seconds)
        );
        text.extend(upload.iter().map(|upload| format!(", upload {upload}")));
        for (count, what) in [
            (repeated, "were there already (dedup.key)"),
            (failed, "failed (not in the topic)"),
            (rejected.map_or(0, |(count, _)| *count), "rejected (not in the sums)"),
            (unknown, "with unknown outcome"),
        ] {
            if count > 0 {
                text.push_str(&format!("\n{} {what}", grouped(count)));
            }
        }
        text
    })?;
    let failure = match (first_error, stopped) {
        (Some(failure), _) => failure.context("not every record was written"),
        (None, Some(stop)) => Failure::interrupted(format_args!(
            "interrupted by {stop}: {} records were written; the rest of the input was not, including lines that \
             were already read",
            grouped(records)
        )),
        (None, None) => {
            let Some((count, first)) = rejected else { return Ok(()) };
            let events = watch::count(*count as usize, "event");
            Failure::new(Exit::Warning, format_args!("the rules reject {events}; the first is {first}"))
                .hint("all other events count; GET /api/events?status=rejected lists the rejected records")
        }
    };
    // A single unknown outcome decides the exit code, however many lines certainly failed.
    Err(if unknown > 0 { failure.with_exit(Exit::OutcomeUnknown) } else { failure })
}
