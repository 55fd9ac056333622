//! The thread that writes the log of a node or gateway. Once it runs, nothing else may write to standard error, which
//! can block forever. In other processes, the functions here write directly or do nothing.

use super::queue::{Counts, Kind, Queue};
use super::standard_error::StandardError;
use crate::exit::{Exit, Failure};
use serde_json::json;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use std::time::Duration;
use strandline_node::config::LogFormat;
use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Time for the last lines when the process ends in order.
const FLUSH: Duration = Duration::from_secs(3);
/// The same after a panic, and when the process must end at once.
const FLUSH_BRIEFLY: Duration = Duration::from_millis(500);

static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Starts the thread, and sends the messages of panics and fatal errors through it. Call it once.
pub(super) fn start(format: LogFormat) -> Result<Lines, Failure> {
    let write = move || {
        let notice = |Counts { audit, other }| {
            let lines = audit + other;
            let text = format!(
                "dropped {lines} log lines, {audit} of them audit lines: standard error was not read or could not be \
                 written"
            );
            own_line(format, Level::WARN, &text)
        };
        QUEUE.wait().write_to(&mut StandardError::new(), &notice);
    };
    std::thread::Builder::new()
        .name("log".to_owned())
        .spawn(write)
        .map_err(|error| Failure::new(Exit::Failure, error).context("cannot start the thread for the log"))?;
    let queue = QUEUE.get_or_init(Queue::default);
    std::panic::set_hook(Box::new(move |panic| last_words(format, &describe(panic))));
    strandline_node::env::report_fatal_errors_to(move |text| last_words(format, text));
    Ok(Lines { queue, kind: Kind::Other })
}

/// Logs an error whatever the level of the log is, and gives the thread a moment to write it.
fn last_words(format: LogFormat, text: &str) {
    write_error(&own_line(format, Level::ERROR, text));
    flush_briefly();
}

fn describe(panic: &PanicHookInfo<'_>) -> String {
    let text = format!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured { format!("{text}\n{backtrace}") } else { text }
}

/// Formats a line that no filter may hide.
fn own_line(format: LogFormat, level: Level, text: &str) -> String {
    let timestamp = format!("{:.6}", jiff::Timestamp::now());
    let level = level.as_str();
    match format {
        LogFormat::Text => format!("{timestamp} {level:>5} strandline: {text}\n"),
        LogFormat::Json => {
            let line =
                json!({ "timestamp": timestamp, "level": level, "message": text, "target": "strandline" });
            format!("{line}\n")
        }
    }
}

/// Writes the text of an error to standard error, after the lines that wait.
pub fn write_error(text: &str) {
    match QUEUE.get() {
        Some(queue) => queue.push(Kind::Error, text.as_bytes()),
        // If standard error is closed too, there is nowhere left to report to.
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Waits for the remaining lines to be written, for at most [`FLUSH`].
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH);
    }
}

/// Waits for the remaining lines to be written, for at most [`FLUSH_BRIEFLY`].
pub fn flush_briefly() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_BRIEFLY);
    }
}

/// Opens the log file again, if standard error is a file that has been renamed or deleted.
pub fn reopen() {
    if let Some(queue) = QUEUE.get() {
        queue.reopen();
    }
}

/// Lines that were dropped since the start, by the label `kind` of their metric.
pub fn dropped() -> [(&'static str, usize); 2] {
    let Counts { audit, other } = QUEUE.get().map(Queue::dropped).unwrap_or_default();
    [("audit", audit), ("other", other)]
}

/// Takes the lines of `tracing`, which writes each with one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lines {
    queue: &'static Queue,
    kind: Kind,
}

impl MakeWriter<'_> for Lines {
    type Writer = Lines;

    fn make_writer(&self) -> Lines {
        *self
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Lines {
        let kind = match (event.target(), *event.level()) {
            ("audit", _) => Kind::Audit,
            (_, Level::ERROR) => Kind::Error,
            _ => Kind::Other,
        };
        Lines { kind, ..*self }
    }
}

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(self.kind, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
