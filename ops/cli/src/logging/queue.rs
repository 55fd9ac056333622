//! The bounded queue between the threads that log and the one thread that writes.
//!
//! Invariants: adding a line never waits for the reader of the log; lines keep their order; each line is written or
//! counted as dropped; other lines never take the room of audit lines.

use std::io::Write;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Room for waiting lines other than audit lines. The writer holds at most as much again.
const OTHER_BYTES: usize = 1 << 20;
/// Further room for errors, so that the reason for an exit is queued even after a flood.
const ERROR_BYTES: usize = 64 << 10;
/// Room for waiting audit lines.
const AUDIT_BYTES: usize = 4 << 20;

/// The kind of a line, which decides how much room it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Audit,
    Error,
    Other,
}

/// A number for audit lines, and one for all others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub audit: usize,
    pub other: usize,
}

impl Counts {
    fn of(&mut self, kind: Kind) -> &mut usize {
        if kind == Kind::Audit { &mut self.audit } else { &mut self.other }
    }
}

/// The destination of the lines.
pub trait Sink: Write {
    /// Opens the log file again, if it has been renamed.
    fn reopen(&mut self);
}

#[derive(Debug, Default)]
pub struct Queue {
    state: Mutex<State>,
    /// Wakes the writer.
    work: Condvar,
    /// Wakes those who wait in [`Queue::flush`].
    written: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<(Kind, Vec<u8>)>,
    /// Size of `lines`.
    bytes: Counts,
    dropped: Counts,
    /// Start of the write that is under way.
    writing_since: Option<Instant>,
    reopen: bool,
}

impl Queue {
    /// Adds a line with its line end, or drops it if there is no room.
    pub fn push(&self, kind: Kind, line: &[u8]) {
        let room = match kind {
            Kind::Audit => AUDIT_BYTES,
            Kind::Error => OTHER_BYTES + ERROR_BYTES,
            Kind::Other => OTHER_BYTES,
        };
        let mut state = self.lock();
        if *state.bytes.of(kind) + line.len() > room {
            *state.dropped.of(kind) += 1;
            return;
        }
        *state.bytes.of(kind) += line.len();
        state.lines.push((kind, line.to_vec()));
        drop(state);
        self.work.notify_one();
    }

    /// Lines that were dropped since the start.
    pub fn dropped(&self) -> Counts {
        self.lock().dropped
    }

    /// Makes the writer call [`Sink::reopen`] before its next lines.
    pub fn reopen(&self) {
        self.lock().reopen = true;
        self.work.notify_one();
    }

    /// Waits until all lines are written, for at most `patience`. The time for which the current write has already
    /// been blocked counts, so repeated calls do not add up while nobody reads.
    pub fn flush(&self, patience: Duration) {
        let state = self.lock();
        let left = patience.saturating_sub(state.writing_since.map_or(Duration::ZERO, |at| at.elapsed()));
        let busy = |state: &mut State| !state.lines.is_empty() || state.writing_since.is_some();
        drop(self.written.wait_timeout_while(state, left, busy));
    }

    /// Writes lines forever. `notice` formats the line that reports dropped ones.
    pub fn write_to(&self, sink: &mut dyn Sink, notice: &dyn Fn(Counts) -> String) -> ! {
        let mut reported = Counts::default();
        // Whether a failed write has left a part of a line.
        let mut torn = false;
        loop {
            let idle = |state: &mut State| state.lines.is_empty() && !state.reopen;
            let mut state = self.work.wait_while(self.lock(), idle).unwrap_or_else(PoisonError::into_inner);
            let lines = std::mem::take(&mut state.lines);
            let reopen = std::mem::take(&mut state.reopen);
            let dropped = state.dropped;
            (state.bytes, state.writing_since) = (Counts::default(), Some(Instant::now()));
            drop(state);
            if reopen {
                sink.reopen();
            }
            for (kind, line) in lines {
                let written = write_line(sink, &line, &mut torn);
                let mut state = self.lock();
                state.writing_since = Some(Instant::now());
                if !written {
                    *state.dropped.of(kind) += 1;
                }
            }
            let new = Counts { audit: dropped.audit - reported.audit, other: dropped.other - reported.other };
            if dropped != reported && write_line(sink, notice(new).as_bytes(), &mut torn) {
                reported = dropped;
            }
            self.lock().writing_since = None;
            self.written.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The panic hook logs, so a poisoned lock must not panic again.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes one line and returns whether all of it was written. One call for each line keeps it whole in a pipe that
/// other processes write to as well.
fn write_line(sink: &mut dyn Sink, line: &[u8], torn: &mut bool) -> bool {
    if *torn && sink.write_all(b"\n").is_err() {
        return false;
    }
    *torn = false;
    let Ok(begun) = sink.write(line) else { return false };
    *torn = sink.write_all(&line[begun..]).is_err();
    !*torn
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::sync::Arc;

    const GUARD: Duration = Duration::from_secs(120);

    /// A file on a disk that takes so many more bytes.
    #[derive(Clone, Default)]
    struct Disk(Arc<Mutex<(Vec<u8>, usize)>>);

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let (content, free) = &mut *self.0.lock().unwrap();
            let taken = bytes.len().min(*free);
            content.extend(&bytes[..taken]);
            *free -= taken;
            if taken == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(taken) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Sink for Disk {
        fn reopen(&mut self) {}
    }

    impl Disk {
        fn write_from(queue: &Arc<Queue>, free: usize) -> Disk {
            let disk = Disk(Arc::new(Mutex::new((Vec::new(), free))));
            let queue = queue.clone();
            let mut sink = disk.clone();
            std::thread::spawn(move || {
                queue.write_to(&mut sink, &|lost| format!("lost {} and {}\n", lost.audit, lost.other));
            });
            disk
        }

        fn text(&self) -> String {
            String::from_utf8(self.0.lock().unwrap().0.clone()).unwrap()
        }
    }

    #[test]
    fn a_flood_of_log_lines_displaces_neither_audit_lines_nor_errors() {
        let queue = Arc::new(Queue::default());
        let flood = format!("{}\n", "x".repeat(1023));
        (0..1030).for_each(|_| queue.push(Kind::Other, flood.as_bytes()));
        queue.push(Kind::Audit, b"denied\n");
        queue.push(Kind::Error, b"fatal\n");
        assert_eq!(queue.dropped(), Counts { audit: 0, other: 6 });
        let disk = Disk::write_from(&queue, usize::MAX);
        queue.flush(GUARD);
        assert!(disk.text() == flood.repeat(1024) + "denied\nfatal\nlost 0 and 6\n");
    }

    #[test]
    fn log_lines_that_a_full_disk_refuses_are_reported_when_it_has_room() {
        let queue = Arc::new(Queue::default());
        let disk = Disk::write_from(&queue, 6);
        [(Kind::Other, "one\n"), (Kind::Other, "two\n"), (Kind::Audit, "three\n")]
            .into_iter()
            .for_each(|(kind, line)| queue.push(kind, line.as_bytes()));
        queue.flush(GUARD);
        disk.0.lock().unwrap().1 = usize::MAX;
        queue.push(Kind::Other, b"four\n");
        queue.flush(GUARD);
        assert_eq!(disk.text(), "one\ntw\nfour\nlost 1 and 1\n");
    }
}
