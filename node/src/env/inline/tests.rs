//! Inline rounds on a real runtime, with a worker whose rounds last until the test ends them.

use super::*;
use std::sync::mpsc::{Receiver, Sender, channel};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::{Builder, Runtime};

const DEADLINE: Duration = Duration::from_secs(30);

type Outcome = fn() -> io::Result<()>;

struct GatedWorker {
    is_short: bool,
    /// Whether the round that has begun is inline.
    rounds: Sender<bool>,
    outcomes: Receiver<Outcome>,
}

impl Worker for GatedWorker {
    fn name(&self) -> &'static str {
        "gated"
    }

    fn has_short_rounds(&self) -> bool {
        true
    }

    fn is_round_short(&self) -> bool {
        self.is_short
    }

    fn run(&mut self) -> io::Result<()> {
        let _ = self.rounds.send(tokio::task::try_id().is_some());
        self.outcomes.recv().map_or(Ok(()), |outcome| outcome())
    }
}

struct Fixture {
    /// Dropped first, which ends every round.
    outcomes: Sender<Outcome>,
    rounds: Receiver<bool>,
    failures: Receiver<String>,
    shared: Arc<SharedWorker>,
    host: InlineHost,
    runtime: Runtime,
}

impl Fixture {
    /// Returns during the worker's first round.
    fn new(is_short: bool) -> Fixture {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let ((begun, rounds), (outcomes, awaited), (failed, failures)) = (channel(), channel(), channel());
        let on_fatal = move |_: &str, error: &io::Error| drop(failed.send(error.to_string()));
        let host = InlineHost::new(ThreadHost::new(Arc::new(on_fatal)));
        let worker = Box::new(GatedWorker { is_short, rounds: begun, outcomes: awaited });
        let shared = runtime.block_on(async { host.share(worker, Handle::current()) });
        assert_eq!(rounds.recv_timeout(DEADLINE), Ok(false));
        Fixture { outcomes, rounds, failures, shared, host, runtime }
    }

    /// Ends the current round, and wakes the worker from a task as under a light load. Returns whether the new round is
    /// inline.
    fn next_round(&self) -> bool {
        self.outcomes.send(|| Ok(())).unwrap();
        let shared = self.shared.clone();
        self.runtime.spawn(async move {
            while shared.state.lock().phase != Phase::Idle {
                tokio::time::sleep(QUICK).await;
            }
            shared.state.lock().pace = Pace { round: Duration::ZERO, pause: QUICK, last_end: Instant::now() };
            shared.wake_thread();
            // The thread that polls the timers continues, and the other one sleeps.
            tokio::time::sleep(QUICK).await;
            shared.wake();
        });
        self.rounds.recv_timeout(DEADLINE).unwrap()
    }

    fn begin_inline_round(&self) {
        // On a busy machine the worker's thread takes over some of them.
        assert!((0..1000).any(|_| self.next_round()), "no round was inline");
    }
}

#[test]
fn timers_and_sockets_are_served_while_an_inline_round_hangs() {
    use std::io::{Read, Write};
    let fixture = Fixture::new(true);
    let (mut near, far) = std::os::unix::net::UnixStream::pair().unwrap();
    near.set_read_timeout(Some(DEADLINE)).unwrap();
    far.set_nonblocking(true).unwrap();
    fixture.runtime.spawn(async move {
        let mut far = tokio::net::UnixStream::from_std(far).unwrap();
        let byte = far.read_u8().await.unwrap();
        tokio::time::sleep(WATCH).await;
        far.write_u8(byte).await.unwrap();
    });
    fixture.begin_inline_round();
    near.write_all(&[7]).unwrap();
    near.read_exact(&mut [0]).unwrap();
}

#[test]
fn a_wake_up_during_an_inline_round_is_served_by_the_thread() {
    let fixture = Fixture::new(true);
    fixture.begin_inline_round();
    fixture.shared.wake();
    fixture.outcomes.send(|| Ok(())).unwrap();
    assert_eq!(fixture.rounds.recv_timeout(DEADLINE), Ok(false));
}

#[test]
fn an_error_or_a_panic_of_an_inline_round_is_fatal_and_no_round_follows() {
    let cases: [(Outcome, &str); 2] =
        [(|| Err(io::Error::other("no sync")), "no sync"), (|| panic!("planted"), "the worker panicked")];
    for (outcome, expected) in cases {
        let fixture = Fixture::new(true);
        fixture.begin_inline_round();
        fixture.outcomes.send(outcome).unwrap();
        assert_eq!(fixture.failures.recv_timeout(DEADLINE).unwrap(), expected);
        fixture.shared.wake();
        assert!(fixture.rounds.recv_timeout(3 * WATCH).is_err());
    }
}

#[test]
fn a_long_round_is_never_inline() {
    let fixture = Fixture::new(false);
    assert!(!(0..10).any(|_| fixture.next_round()));
}

#[test]
fn no_round_is_inline_beside_that_of_another_worker() {
    let fixture = Fixture::new(true);
    let _other = fixture.host.permit.try_acquire().unwrap();
    assert!(!(0..10).any(|_| fixture.next_round()));
}

#[test]
fn only_quick_and_frequent_rounds_with_pauses_are_inline() {
    let mut pace = Pace { round: QUICK, pause: WATCH, last_end: Instant::now() };
    let mut suits_after = |count: u32, round_us: u64, pause_us: u64| {
        for _ in 0..count {
            let began = pace.last_end + Duration::from_micros(pause_us);
            pace.record(began, began + Duration::from_micros(round_us));
        }
        pace.suits_inline()
    };
    assert!(suits_after(50, 300, 2_000));
    assert!(!suits_after(1, 10_000, 2_000), "one stall");
    assert!(suits_after(50, 300, 2_000));
    assert!(!suits_after(50, 2_000, 5_000), "a slow disk");
    assert!(!suits_after(50, 300, 100), "a busy journal");
    assert!(!suits_after(50, 300, 40_000), "rare writes");
}
