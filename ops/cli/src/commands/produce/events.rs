//! Converts files of events to lines of JSON: an array, objects over several lines, JSON Lines, CSV with a
//! header, or a workbook, each also compressed with gzip. Only a workbook is in memory as a whole.
//!
//! A file is read twice: the first time to find errors before anything is written, the decimal sign of its
//! amounts and the order of its dates. So is a pipe that ends soon. Other input can be read only once.

use super::lines::{self, Block, Blocks};
use super::read_ahead::{self, PipeInput};
use super::records::Destination;
use crate::pipeline::{ColumnChoice, DateOrder, Rules, Table, UnreadColumn, splits_exports};
use bytes::Bytes;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_input::{
    CheckedReader, Decimals, DecodingReader, Encoding, OpenedFile, Rows, UnpackError, otlp,
};
use tokio::sync::{mpsc, oneshot};

/// How to name the encoding, for messages.
const ADVICE: &str = "name its encoding, as in --encoding windows-1252";
/// A pipe is checked like a file if it ends within this many bytes and this time.
const PIPE_BYTES: usize = 32 << 20;
const PIPE_TIME: Duration = Duration::from_secs(1);

/// The columns that a table may have.
#[derive(Clone)]
pub enum Columns {
    /// Any columns: a row becomes a record as it is.
    Any,
    /// The members of an exported record.
    Records(Destination),
    /// Those that the rules of the ingest pipeline know, and others as well. The flag is set before the first row
    /// of a table is passed on.
    Of(Arc<Rules>, ColumnArgs, Arc<AtomicBool>),
}

impl Columns {
    fn rules(&self) -> Option<&Rules> {
        match self {
            Columns::Any | Columns::Records(_) => None,
            Columns::Of(rules, ..) => Some(rules),
        }
    }
}

/// The columns of a table for the ingest pipeline, in place of those that its rules find.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub struct ColumnArgs {
    /// Column with the client in a table for ingest.events, or none
    #[arg(long, value_name = "NAME")]
    client_column: Option<String>,
    /// Column with the metric in a table for ingest.events, or none
    #[arg(long, value_name = "NAME")]
    metric_column: Option<String>,
    /// Column with the amount in a table for ingest.events, or none
    #[arg(long, value_name = "NAME")]
    amount_column: Option<String>,
    /// Column with the time in a table for ingest.events, or none
    #[arg(long, value_name = "NAME")]
    time_column: Option<String>,
    /// Every row of a table for ingest.events is an event, even one that looks like a total
    #[arg(long)]
    no_totals: bool,
}

/// Reads events from standard input until its end, an error, or the end of the receiver. The findings are sent
/// before `blocks` is closed.
pub fn read_in_background(
    encoding: Option<&'static Encoding>,
    sheet: Option<String>,
    columns: Columns,
    blocks: mpsc::Sender<Block>,
    findings: oneshot::Sender<InputSummary>,
) {
    lines::in_background(move || {
        let send: &mut dyn FnMut(Bytes) -> io::Result<()> =
            &mut |block| blocks.blocking_send(Ok(block)).map_err(|_| ErrorKind::BrokenPipe.into());
        let sheet = sheet.as_deref();
        let mut read_it = || match file_of(&io::stdin())? {
            Some(file) => read_twice(file, encoding, sheet, &columns, send),
            None => match read_ahead::read(io::stdin(), PIPE_BYTES, PIPE_TIME)? {
                PipeInput::Whole(all) => read_twice(Cursor::new(all), encoding, sheet, &columns, send),
                PipeInput::Open(pipe) => match open(pipe, sheet)? {
                    OpenedFile::Table(table) => read_twice(Cursor::new(table), None, None, &columns, send),
                    OpenedFile::Stream(text) => {
                        read(text_of(text, encoding), &columns, Decimals::Unknown, None, send)
                    }
                },
            },
        };
        match read_it() {
            Ok(found) => drop(findings.send(found)),
            // Fails if the receiver is gone, which may be the error itself.
            Err(error) => drop(blocks.blocking_send(Err(error))),
        }
    });
}

/// Checks the whole input, and then passes its events on.
fn read_twice(
    mut input: impl Read + Seek,
    encoding: Option<&'static Encoding>,
    sheet: Option<&str>,
    columns: &Columns,
    send: &mut dyn FnMut(Bytes) -> io::Result<()>,
) -> io::Result<InputSummary> {
    let start = input.stream_position()?;
    let text = match open(&mut input, sheet)? {
        OpenedFile::Table(table) => return read_twice(Cursor::new(table), None, None, columns, send),
        OpenedFile::Stream(text) => text,
    };
    let mut number = 0_u64;
    let mut look = |block: Bytes| -> io::Result<()> {
        if let Columns::Records(destination) = columns {
            for line in block.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()) {
                number += 1;
                let record = destination.read(&block.slice_ref(line));
                record.map_err(|why| io::Error::other(format!("record {number}: {why}")))?;
            }
        }
        Ok(())
    };
    let InputSummary { decimals, dates, has_ambiguous_amount, .. } =
        read(text_of(text, encoding), columns, Decimals::Known(None), None, &mut look)?;
    if has_ambiguous_amount && decimals != Decimals::Known(None) {
        // A row of totals may add up only now that the amounts have their true values.
        let text = reopen(&mut input, start, sheet)?;
        read(text_of(text, encoding), columns, decimals, dates, &mut |_| Ok(()))?;
    }
    let text = reopen(&mut input, start, sheet)?;
    read(text_of(text, encoding), columns, decimals, dates, send)
}

/// Returns the text of the input once more.
fn reopen<'a>(
    input: &'a mut (impl Read + Seek),
    start: u64,
    sheet: Option<&str>,
) -> io::Result<Box<dyn Read + 'a>> {
    input.seek(SeekFrom::Start(start))?;
    match open(input, sheet)? {
        OpenedFile::Stream(text) => Ok(text),
        OpenedFile::Table(_) => Err(io::Error::other("the file has changed while it was read")),
    }
}

/// Unpacks the input if it is compressed or a workbook.
fn open<'a>(input: impl Read + 'a, sheet: Option<&str>) -> io::Result<OpenedFile<'a>> {
    strandline_input::open(input, sheet).map_err(|error| {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(UnpackError::Sheet(why)) => {
                io::Error::new(error.kind(), format!("{why}; name the sheet with --sheet"))
            }
            _ => error,
        }
    })
}

/// The file that standard input reads, if it can be read again.
fn file_of(stdin: &io::Stdin) -> io::Result<Option<File>> {
    let file = File::from(stdin.as_fd().try_clone_to_owned()?);
    Ok(Some(file).filter(|file| file.metadata().is_ok_and(|data| data.is_file())))
}

fn text_of(input: impl Read, encoding: Option<&'static Encoding>) -> impl BufRead {
    BufReader::new(CheckedReader::new(DecodingReader::new(input).declared(encoding), ADVICE))
}

/// Facts about input that has been read.
#[derive(Default)]
pub struct InputSummary {
    /// The decimal sign of the amounts of a table, if a cell shows it.
    decimals: Decimals,
    /// Likewise, the order of day and month.
    dates: Option<DateOrder>,
    /// Whether the sum of a table depends on its decimal sign.
    has_ambiguous_amount: bool,
    /// For a table of the ingest pipeline: the columns that were read.
    pub columns: Option<String>,
    /// The other columns of such a table.
    pub unread_columns: Vec<UnreadColumn>,
    pub warnings: Vec<String>,
}

/// Passes the events on as lines of JSON.
fn read(
    mut input: impl BufRead,
    columns: &Columns,
    decimals: Decimals,
    dates: Option<DateOrder>,
    send: &mut dyn FnMut(Bytes) -> io::Result<()>,
) -> io::Result<InputSummary> {
    let splits_exports = columns.rules().is_some_and(splits_exports);
    let mut send = |block: Bytes| send(if splits_exports { without_exports(block)? } else { block });
    let mut findings = InputSummary::default();
    match first_byte(&mut input)? {
        None => {}
        Some(b'[' | b'{') if matches!(columns, Columns::Of(_, named, _) if *named != ColumnArgs::default()) =>
        {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "columns are named, and the input is not a table",
            ));
        }
        Some(b'[') => {
            let mut array = serde_json::Deserializer::from_reader(input);
            ForEach(|json: &str| send(one_line(json)))
                .deserialize(&mut array)
                .and_then(|()| array.end())
                .map_err(|error| malformed(&error, 0))?;
        }
        Some(b'{') => {
            if let Some((count, first)) = read_objects(input, matches!(columns, Columns::Of(..)), send)? {
                findings.warnings.push(format!(
                    "{count} lines are not JSON, the first is line {first}; they are kept as rejected events"
                ));
            }
        }
        Some(_) if matches!(columns, Columns::Records(_)) => {
            let why = "the input is not JSON; --input records reads the output of `consume --json`";
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        }
        Some(_) => {
            let invalid = |why: String| io::Error::new(ErrorKind::InvalidData, why);
            let other_rules = |why: String| match why.contains("no known field name") {
                true => invalid(format!(
                    "{why}; if a gateway has rules for such files, send it to POST /api/events"
                )),
                false => invalid(why),
            };
            let Columns::Of(rules, named, is_table) = columns else {
                let mut rows = Rows::open(input, |_| true).map_err(other_rules)?;
                while let Some(event) = rows.next_event().map_err(invalid)? {
                    send(one_line(&event))?;
                }
                return Ok(findings);
            };
            is_table.store(true, Ordering::Release);
            let names =
                [&named.client_column, &named.metric_column, &named.amount_column, &named.time_column]
                    .map(Clone::clone);
            let choice = ColumnChoice { names, no_totals: named.no_totals };
            let mut table = Table::open(input, rules, &choice, decimals, None)
                .map_err(other_rules)?
                .with_date_order(dates);
            while let Some(event) = table.next_event().map_err(invalid)? {
                send(one_line(&event))?;
            }
            findings.decimals = table.rows().found_decimals();
            findings.dates = table.date_order();
            let used = table
                .used()
                .into_iter()
                .map(|(what, name)| name.map_or(format!("no {what}"), |name| format!("{what} {name:?}")));
            findings.columns = Some(used.collect::<Vec<_>>().join(", "));
            findings.has_ambiguous_amount = table.rows().has_ambiguous_amount();
            findings.unread_columns = table.unread();
            findings.warnings = table.warnings();
        }
    }
    Ok(findings)
}

/// Replaces exports of OpenTelemetry among these lines by the events in them, as a gateway does.
fn without_exports(block: Bytes) -> io::Result<Bytes> {
    let mut lines = Vec::with_capacity(block.len());
    for line in block.split_inclusive(|byte| *byte == b'\n') {
        let text = std::str::from_utf8(line).unwrap_or_default().trim();
        match otlp::split(text, usize::MAX, &mut { otlp::MAX_SPLIT_BYTES }) {
            Ok(None) => lines.extend_from_slice(line),
            Ok(Some(events)) => {
                events.iter().for_each(|event| lines.extend_from_slice(&one_line(event.get())))
            }
            Err(why) => return Err(io::Error::new(ErrorKind::InvalidData, why)),
        }
    }
    Ok(lines.into())
}

/// Passes JSON Lines on as they are, block by block. From the first line on that is not one whole value, the
/// input is a sequence of values, wherever their lines end.
///
/// With `keeps_damaged`, a line that is not JSON is passed on: the ingest pipeline rejects it and keeps it for
/// audit, and the others count. That does not apply to the first line, without which nothing shows that these are
/// JSON Lines. Returns the number of such lines, and the first.
fn read_objects(
    input: impl Read,
    keeps_damaged: bool,
    mut send: impl FnMut(Bytes) -> io::Result<()>,
) -> io::Result<Option<(u64, u64)>> {
    let mut blocks = Blocks::new(input);
    let mut lines_above = 0;
    let mut damaged = None;
    while let Some(block) = blocks.next()? {
        let mut at = 0;
        let mut rest = None;
        for line in block.split_inclusive(|byte| *byte == b'\n') {
            match content_of(line) {
                Line::Whole => {}
                Line::Damaged(_) if keeps_damaged && lines_above > 0 => {
                    damaged.get_or_insert((0, lines_above + 1)).0 += 1;
                }
                Line::Damaged(error) => return Err(malformed(&error, lines_above)),
                Line::Part => {
                    rest = Some(block.slice(at..));
                    break;
                }
            }
            at += line.len();
            lines_above += 1;
        }
        if at > 0 {
            send(block.slice(..at))?;
        }
        if let Some(rest) = rest {
            let rest = Cursor::new(rest).chain(blocks.into_rest());
            let mut events = serde_json::Deserializer::from_reader(rest).into_iter::<Box<RawValue>>();
            events.try_for_each(|event| {
                send(one_line(event.map_err(|error| malformed(&error, lines_above))?.get()))
            })?;
            break;
        }
    }
    Ok(damaged)
}

/// Content of a line of JSON.
enum Line {
    /// One value, or nothing.
    Whole,
    /// Several values, or one that continues in the next line.
    Part,
    /// Something else.
    Damaged(serde_json::Error),
}

fn content_of(line: &[u8]) -> Line {
    let mut values = 0;
    for value in serde_json::Deserializer::from_slice(line).into_iter::<IgnoredAny>() {
        match value {
            Ok(_) => values += 1,
            Err(error) if error.is_eof() => return Line::Part,
            Err(error) => return Line::Damaged(error),
        }
    }
    if values > 1 { Line::Part } else { Line::Whole }
}

/// A value as one line. JSON has line ends only between its tokens, where a space means the same.
fn one_line(json: &str) -> Bytes {
    let mut line: Vec<u8> =
        json.bytes().map(|byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }).collect();
    line.push(b'\n');
    line.into()
}

/// Returns the first byte that is neither a space nor a line end, without consuming it. Tabs are kept,
/// because the first column of a table may have no name.
fn first_byte(input: &mut impl BufRead) -> io::Result<Option<u8>> {
    loop {
        let read = match input.fill_buf() {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other?,
        };
        let length = read.len();
        let found = read.iter().position(|byte| !b" \r\n".contains(byte));
        let first = found.map(|at| read[at]);
        input.consume(found.unwrap_or(length));
        if first.is_some() || length == 0 {
            return Ok(first);
        }
    }
}

/// Names the line of an error in JSON that began after `lines_above` lines.
fn malformed(error: &serde_json::Error, lines_above: u64) -> io::Error {
    if error.is_io() {
        return io::Error::new(error.io_error_kind().unwrap_or(ErrorKind::Other), error.to_string());
    }
    let place = format!(" at line {} column {}", error.line(), error.column());
    let text = error.to_string();
    let what = text.strip_suffix(&place).unwrap_or(&text);
    let line = lines_above + error.line() as u64;
    io::Error::new(ErrorKind::InvalidData, format!("invalid JSON in line {line}: {what}"))
}

/// Passes each element of an array on as soon as it has been read.
struct ForEach<F>(F);

impl<'de, F: FnMut(&str) -> io::Result<()>> DeserializeSeed<'de> for ForEach<F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de, F: FnMut(&str) -> io::Result<()>> Visitor<'de> for ForEach<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(event) = elements.next_element::<Box<RawValue>>()? {
            (self.0)(event.get()).map_err(de::Error::custom)?;
        }
        Ok(())
    }
}

#[cfg(all(test, feature = "ingest"))]
mod tests {
    use super::*;
    use strandline_ingest::normalise::RulesConfig;

    fn events_of(text: &str, columns: &Columns) -> Result<Vec<String>, String> {
        let mut all = Vec::new();
        let mut send = |block: Bytes| {
            all.extend_from_slice(&block);
            Ok(())
        };
        read(text.as_bytes(), columns, Decimals::Unknown, None, &mut send)
            .map_err(|error| error.to_string())?;
        Ok(String::from_utf8(all).unwrap().lines().map(str::to_owned).collect())
    }

    fn events(text: &str) -> Result<Vec<String>, String> {
        events_of(
            text,
            &Columns::Of(
                Arc::new(Rules::compile(RulesConfig::default()).unwrap()),
                ColumnArgs::default(),
                Arc::default(),
            ),
        )
    }

    #[test]
    fn every_kind_of_file_becomes_one_event_per_line() {
        for text in [
            "[{\"client\":\"a\"}, {\"client\":\"b\"}]",
            "{\"client\":\"a\"}\n{\"client\":\"b\"}\n",
            "{\"client\":\"a\"}{\"client\":\"b\"}\n",
            "\n client\na\n\nb\n",
        ] {
            assert_eq!(events(text).unwrap(), [r#"{"client":"a"}"#, r#"{"client":"b"}"#], "{text}");
        }
        assert_eq!(events("{\n\"client\":\n\"a\"}\r\n{}").unwrap(), [r#"{ "client": "a"}"#, "{}"]);
        assert_eq!(events(" \n").unwrap(), [""; 0]);
        for (text, why) in [
            ("hello\n", "or CSV with a header"),
            ("[{}", "JSON in line 1"),
            ("{\n\"a\"", "JSON in line 2"),
            ("{}\n{}\n{\"a\":\n", "JSON in line 4"),
        ] {
            let found = events(text).expect_err(text);
            assert!(found.contains(why), "{text}: {found}");
        }
    }

    #[test]
    fn amounts_keep_the_spelling_on_which_the_identity_of_a_row_depends() {
        for (decimal_comma, text, first) in [
            (true, "id;amount\na;950\nb;12,50\n", r#"{"id":"a","amount":950}"#),
            (true, "id;amount\na;1.200\n", r#"{"id":"a","amount":"1.200"}"#),
            (true, "id;amount;tax\na;1,200;\nb;5;0.19\n", r#"{"id":"a","amount":"1,200"}"#),
            (false, "id;amount;tax\na;950;\nb;1,200;0,23\n", r#"{"id":"a","amount":"950"}"#),
            (false, "id,amount,sizes\na,1.250,\nb,5,\"38,40\"\n", r#"{"id":"a","amount":"1.250"}"#),
        ] {
            let rules = Rules::compile(RulesConfig { decimal_comma, ..RulesConfig::default() }).unwrap();
            let columns = Columns::Of(Arc::new(rules), ColumnArgs::default(), Arc::default());
            let mut all = Vec::new();
            let mut send = |block: Bytes| {
                all.extend_from_slice(&block);
                Ok(())
            };
            read_twice(Cursor::new(text), None, None, &columns, &mut send).unwrap();
            assert_eq!(String::from_utf8(all).unwrap().lines().next(), Some(first), "{text}");
        }
    }

    #[test]
    fn events_over_several_lines_stay_whole_wherever_they_are() {
        let text = "{\"client\":\"a\"}\n{\n  \"client\": \"b\",\n  \"amount\": 2\n}\n{\"client\":\"c\"}\n";
        let found = events(text).unwrap();
        assert_eq!(
            found,
            [r#"{"client":"a"}"#, r#"{   "client": "b",   "amount": 2 }"#, r#"{"client":"c"}"#]
        );
        assert_eq!(events_of(text, &Columns::Any).unwrap(), found);
    }

    #[test]
    fn an_export_of_logs_is_an_event_for_each_record() {
        let export = r#"{"resourceLogs":[{"scopeLogs":[{"logRecords":[{"a":1},{"a":2}]}]}]}"#;
        let text = format!("{{}}\n{export}\n{{\n}}");
        assert_eq!(events(&text).unwrap(), ["{}", r#"{"log":{"a":1}}"#, r#"{"log":{"a":2}}"#, "{ }"]);
        assert_eq!(events_of(export, &Columns::Any).unwrap(), [export]);
    }

    #[test]
    fn input_whose_first_line_is_damaged_is_not_taken_for_json_lines() {
        for text in ["{\"a\":1},\n{\"a\":2}\n", "{ // by hand\n\"a\": 1\n}\n", "{'a': 1}\n"] {
            let found = events(text).expect_err(text);
            assert!(found.contains("invalid JSON in line 1"), "{text}: {found}");
        }
    }

    #[test]
    fn a_damaged_line_is_left_to_the_pipeline_and_refused_for_other_topics() {
        let text = "{}\n{\"a\":tru}\n{}\n";
        assert_eq!(events(text).unwrap(), ["{}", "{\"a\":tru}", "{}"]);
        assert!(events_of(text, &Columns::Any).unwrap_err().contains("JSON in line 2"));
        for text in ["// exported\n{\"a\":1}\n", "```json\n{\"a\":1}\n```\n", "# by hand\n{\"a\":1}\n"] {
            let found = events_of(text, &Columns::Any).expect_err(text);
            assert!(found.contains("not the header of a table"), "{text}: {found}");
        }
    }
}
