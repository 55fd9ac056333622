//! Requests to stop as futures, and the other signals that a server must survive.

use crate::exit::{Exit, Failure};
use crate::logging;
use std::io::IsTerminal;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Time for which signals after one that was returned count as that one. coreutils' `timeout`, and supervisors that
/// signal a process and its group, send the same request to stop twice. A person who is impatient takes longer.
const REPEATED_WITHIN: Duration = Duration::from_millis(500);

/// The signal that asked the process to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    Interrupt,
    Terminate,
    /// The terminal of a server was closed.
    HangUp,
}

impl std::fmt::Display for StopSignal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            StopSignal::Interrupt => "SIGINT",
            StopSignal::Terminate => "SIGTERM",
            StopSignal::HangUp => "SIGHUP",
        })
    }
}

impl StopSignal {
    /// Exit code by the shell's convention: 128 plus the signal's number.
    pub fn exit_code(self) -> i32 {
        match self {
            StopSignal::Interrupt => 130,
            StopSignal::Terminate => 143,
            StopSignal::HangUp => 129,
        }
    }
}

/// Receives requests to stop.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// Gets one message when the terminal of a server is closed.
    hung_up: mpsc::Receiver<()>,
    last: Option<Instant>,
}

impl Signals {
    /// Takes over SIGINT and SIGTERM, which then no longer end the process. Must be called inside a runtime.
    pub fn listen() -> Result<Signals, Failure> {
        let interrupt = listen(SignalKind::interrupt())?;
        let terminate = listen(SignalKind::terminate())?;
        Ok(Signals { interrupt, terminate, hung_up: mpsc::channel(1).1, last: None })
    }

    /// Like [`Signals::listen`], for a process that serves until it is stopped.
    ///
    /// SIGHUP means two things. From a terminal that was closed it is a request to stop, unless the process runs under
    /// `nohup`. From log rotation and reload hooks it is none, like SIGUSR1 and SIGUSR2: these reopen the log file.
    pub fn listen_as_server() -> Result<Signals, Failure> {
        // SAFETY: the calls install no handler.
        let under_nohup = unsafe {
            // With `stty tostop`, a log line would suspend a server in the background.
            libc::signal(libc::SIGTTOU, libc::SIG_IGN);
            // A write beyond `ulimit -f` then fails with an error, which its caller handles.
            libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(libc::SIGHUP, std::ptr::null(), &raw mut action) == 0
                && action.sa_sigaction == libc::SIG_IGN
        };
        let terminals_at_start = terminals();
        let mut hangup = listen(SignalKind::hangup())?;
        let mut user1 = listen(SignalKind::user_defined1())?;
        let mut user2 = listen(SignalKind::user_defined2())?;
        let (closed, hung_up) = mpsc::channel(1);
        let mut closed = (!under_nohup).then_some(closed);
        crate::spawn(async move {
            loop {
                let signal = tokio::select! {
                    biased;
                    Some(()) = hangup.recv() => "SIGHUP",
                    Some(()) = user1.recv() => "SIGUSR1",
                    Some(()) = user2.recv() => "SIGUSR2",
                    else => return,
                };
                if terminals() == terminals_at_start || signal != "SIGHUP" {
                    logging::writer::reopen();
                    tracing::info!(
                        "received {signal}; the process continues with its configuration unchanged"
                    );
                } else if let Some(closed) = closed.take() {
                    // Only once: both the kernel and the shell send the signal.
                    let _ = closed.try_send(());
                }
            }
        });
        Ok(Signals { hung_up, ..Signals::listen()? })
    }

    /// Waits for the next signal, apart from repetitions of the last one.
    pub async fn next(&mut self) -> StopSignal {
        loop {
            let stop = tokio::select! {
                biased;
                _ = self.interrupt.recv() => StopSignal::Interrupt,
                _ = self.terminate.recv() => StopSignal::Terminate,
                Some(()) = self.hung_up.recv() => StopSignal::HangUp,
            };
            let now = Instant::now();
            if self.last.is_none_or(|last| now.duration_since(last) >= REPEATED_WITHIN) {
                self.last = Some(now);
                return stop;
            }
        }
    }
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::new(Exit::Failure, error).context("cannot listen for signals"))
}

/// Whether each standard stream is a terminal. One that was closed is none.
fn terminals() -> [bool; 3] {
    [std::io::stdin().is_terminal(), std::io::stdout().is_terminal(), std::io::stderr().is_terminal()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signal is this test's own: SIGINT and SIGTERM would stop other tests of the process.
    #[tokio::test]
    async fn a_signal_that_is_sent_twice_at_once_counts_once() {
        let own = || signal(SignalKind::user_defined2()).unwrap();
        let mut signals =
            Signals { interrupt: own(), terminate: own(), hung_up: mpsc::channel(1).1, last: None };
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
