//! SIGINT and SIGTERM as futures.

use crate::exit::{Exit, Failure};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

/// Time for which signals after one that was returned count as that one. coreutils' `timeout`, and supervisors that
/// signal a process and its group, send the same request to stop twice. A person who is impatient takes longer.
const REPEATED_WITHIN: Duration = Duration::from_millis(500);

/// The signal that asked the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Interrupt,
    Terminate,
}

impl std::fmt::Display for Stop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Stop::Interrupt => "SIGINT",
            Stop::Terminate => "SIGTERM",
        })
    }
}

impl Stop {
    /// Exit code by the shell's convention: 128 plus the signal's number.
    pub fn exit_code(self) -> i32 {
        match self {
            Stop::Interrupt => 130,
            Stop::Terminate => 143,
        }
    }
}

/// Receives both signals.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    last: Option<Instant>,
}

impl Signals {
    /// Takes over both signals, which then no longer end the process. Must be called inside a
    /// runtime.
    pub fn listen() -> Result<Signals, Failure> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::new(Exit::Failure, error).context("cannot listen for signals"))
        };
        let (interrupt, terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
        Ok(Signals { interrupt, terminate, last: None })
    }

    /// Waits for the next signal, apart from repetitions of the last one.
    pub async fn next(&mut self) -> Stop {
        loop {
            let stop = tokio::select! {
                biased;
                _ = self.interrupt.recv() => Stop::Interrupt,
                _ = self.terminate.recv() => Stop::Terminate,
            };
            let now = Instant::now();
            if self.last.is_none_or(|last| now.duration_since(last) >= REPEATED_WITHIN) {
                self.last = Some(now);
                return stop;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signal is this test's own: SIGINT and SIGTERM would stop other tests of the process.
    #[tokio::test]
    async fn a_signal_that_is_sent_twice_at_once_counts_once() {
        let own = || signal(SignalKind::user_defined2()).unwrap();
        let mut signals = Signals { interrupt: own(), terminate: own(), last: None };
        // SAFETY: the process handles this signal since the line before.
        let send = || assert_eq!(unsafe { libc::raise(libc::SIGUSR2) }, 0);
        send();
        signals.next().await;
        assert!(signals.last.is_some());
        // However slowly this test runs, the next signal comes within the time.
        signals.last = Some(Instant::now() + Duration::from_secs(3600));
        send();
        assert!(tokio::time::timeout(Duration::from_millis(100), signals.next()).await.is_err());
        signals.last = Some(Instant::now());
        tokio::time::sleep(REPEATED_WITHIN).await;
        send();
        signals.next().await;
    }
}
