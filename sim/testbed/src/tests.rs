use super::*;
use std::io::ErrorKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn all_clocks_keep_pace_also_while_a_process_hangs() {
    run_for(SECOND);
    let process = Process::with_test_clock();
    let began = Instant::now();
    let woken = process.spawn(async {
        sleep(2 * SECOND).await;
        Instant::now()
    });
    run_for(SECOND);
    process.hang(3 * SECOND);
    let woken = block_on(woken).unwrap();
    assert_eq!(SECOND + began.elapsed(), elapsed());
    assert_eq!(began.elapsed(), 4 * SECOND + step::LENGTH);
    assert!((woken - began).abs_diff(4 * SECOND) < step::LENGTH, "{:?}", woken - began);
}

#[test]
fn a_dropped_process_closes_its_connections_and_frees_its_address() {
    let process = Process::new();
    let mut listener = net::listen("a:1").unwrap();
    process.spawn(async move {
        let mut stream = listener.accept().await;
        stream.write_u8(7).await.unwrap();
        std::future::pending::<()>().await;
    });
    assert_eq!(net::listen("a:1").unwrap_err().kind(), ErrorKind::AddrInUse);
    block_on(async {
        let mut stream = net::connect("a:1").unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 7);
        drop(process);
        assert_eq!(net::connect("a:1").unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert_eq!(stream.read_u8().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    });
    net::listen("a:1").unwrap();
}

#[test]
#[should_panic(expected = "the test hangs")]
fn an_endless_wait_fails() {
    block_on(std::future::pending::<()>());
}

#[test]
#[should_panic(expected = "a task spins")]
fn a_task_that_never_waits_fails() {
    let process = Process::new();
    process.spawn(async {
        while elapsed() < SECOND {
            tokio::task::yield_now().await;
        }
    });
    run_for(SECOND);
}

#[test]
#[should_panic(expected = "a task of a process has panicked")]
fn a_panic_in_a_process_fails_even_if_it_is_caught() {
    let process = Process::new();
    process.spawn(async { std::panic::catch_unwind(|| assert_eq!(elapsed(), SECOND)).is_err() });
    run_for(SECOND);
}
