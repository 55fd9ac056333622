//! The trace of a run: one line per occurrence, in order. Two runs of one seed by the same build write the
//! same bytes (I20). A trace that is not written to a file is only hashed.
//!
//! Always recorded ([`Trace::note`]): faults, roles, client events. Recorded on request ([`Trace::detail`]):
//! every write to the simulated network and every log line of the nodes.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Arc;

/// Number of notes kept for the report of a failure.
const RECENT: usize = 400;

/// Level of detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// Only notes.
    Notes,
    /// Notes, network writes and log lines.
    Everything,
}

/// Clones share the same trace.
#[derive(Clone)]
pub struct Trace {
    inner: Arc<Mutex<Inner>>,
    detail: Detail,
}

struct Inner {
    now_us: u64,
    digest: crc_fast::Digest,
    lines: u64,
    file: Option<BufWriter<std::fs::File>>,
    failed: Option<io::Error>,
    recent: VecDeque<String>,
    line: String,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trace")
    }
}

impl Trace {
    /// Creates a trace that is hashed and not stored, except for the newest notes.
    pub fn new(detail: Detail) -> Trace {
        let inner = Inner {
            now_us: 0,
            digest: crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc64Nvme),
            lines: 0,
            file: None,
            failed: None,
            recent: VecDeque::new(),
            line: String::new(),
        };
        Trace { inner: Arc::new(Mutex::new(inner)), detail }
    }

    /// Also writes the trace to `path`.
    #[allow(clippy::disallowed_methods, reason = "a file of the runner, not of a node")]
    pub fn to_file(self, path: &Path) -> io::Result<Trace> {
        self.inner.lock().file = Some(BufWriter::new(std::fs::File::create(path)?));
        Ok(self)
    }

    /// Sets the simulated time (microseconds since the start) of the next lines.
    pub fn set_now(&self, now_us: u64) {
        self.inner.lock().now_us = now_us;
    }

    pub fn now_us(&self) -> u64 {
        self.inner.lock().now_us
    }

    /// Whether [`Trace::detail`] records anything. Callers check it before they build expensive lines.
    pub fn wants_detail(&self) -> bool {
        self.detail >= Detail::Everything
    }

    /// Records a line for the report of a failure. `who`: a host, or the component that acted.
    pub fn note(&self, who: &str, what: fmt::Arguments<'_>) {
        self.inner.lock().line(who, what, true);
    }

    /// Records a line that only the full trace needs.
    pub fn detail(&self, who: &str, what: fmt::Arguments<'_>) {
        if self.wants_detail() {
            self.inner.lock().line(who, what, false);
        }
    }

    /// Hash of all bytes so far, and the number of lines.
    pub fn hash(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        (inner.digest.finalize(), inner.lines)
    }

    /// Newest notes, oldest first.
    pub fn recent(&self) -> Vec<String> {
        self.inner.lock().recent.iter().cloned().collect()
    }

    /// Flushes the trace file.
    ///
    /// # Errors
    /// The first error that occurred while writing it.
    pub fn finish(&self) -> io::Result<()> {
        let mut inner = self.inner.lock();
        if let Some(error) = inner.failed.take() {
            return Err(error);
        }
        inner.file.as_mut().map_or(Ok(()), Write::flush)
    }

    /// Flushes the trace file if possible. For panic handlers, which may run while a line is being written.
    pub fn write_out(&self) {
        if let Some(mut inner) = self.inner.try_lock()
            && let Some(file) = &mut inner.file
            && let Err(error) = file.flush()
        {
            inner.failed = Some(error);
        }
    }
}

impl Inner {
    fn line(&mut self, who: &str, what: fmt::Arguments<'_>, keep: bool) {
        use fmt::Write as _;
        let mut line = std::mem::take(&mut self.line);
        line.clear();
        let s = self.now_us / 1_000_000;
        let us = self.now_us % 1_000_000;
        writeln!(line, "{s:>4}.{us:06} {who:<10} {what}").expect("infallible on a String");
        self.digest.update(line.as_bytes());
        self.lines += 1;
        if let Some(file) = &mut self.file
            && let Err(error) = file.write_all(line.as_bytes())
        {
            self.failed.get_or_insert(error);
        }
        if keep {
            if self.recent.len() == RECENT {
                self.recent.pop_front();
            }
            self.recent.push_back(line.trim_end().to_owned());
        }
        self.line = line;
    }
}

/// Sends the log lines of nodes and clients into the trace, with simulated time.
#[derive(Clone)]
pub struct LogLines(pub Trace);

impl io::Write for LogLines {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        for line in text.lines() {
            self.0.detail("log", format_args!("{line}"));
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl tracing_subscriber::fmt::MakeWriter<'_> for LogLines {
    type Writer = LogLines;

    fn make_writer(&self) -> LogLines {
        self.clone()
    }
}
