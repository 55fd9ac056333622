//! These tests use Tokio's paused clock. Time passes only while all tasks wait, so that every figure is
//! exact.

use super::*;
use crate::commands::bench::pace::Rate;

/// Responds after `takes`. A request that begins during the stall also waits until the stall is over.
#[derive(Clone)]
struct Fake {
    begun: Instant,
    takes: Duration,
    stall: std::ops::Range<u64>,
    sent: Arc<Mutex<Vec<u64>>>,
    outcome: Outcome,
}

impl Fake {
    fn new(takes: u64) -> Fake {
        let begun = Instant::now();
        let takes = Duration::from_millis(takes);
        Fake { begun, takes, stall: 0..0, sent: Arc::default(), outcome: Outcome::Acknowledged }
    }
}

impl Slot for Fake {
    async fn send(&mut self, n: u64) -> Outcome {
        self.sent.lock().unwrap().push(n);
        let now = self.begun.elapsed().as_millis() as u64;
        if self.stall.contains(&now) {
            sleep_until(self.begun + Duration::from_millis(self.stall.end)).await;
        }
        tokio::time::sleep(self.takes).await;
        self.outcome.clone()
    }
}

fn plan(rate: Rate, warmup: u64, end: u64) -> Plan {
    Plan {
        schedule: Schedule { rate, end: Duration::from_secs(end) },
        warmup: Duration::from_secs(warmup),
        timeout: Duration::from_secs(15),
        exact: false,
        heed_retry_after: false,
    }
}

async fn go(plan: Plan, slots: usize, fake: Fake) -> (Measurement, Vec<Point>) {
    let mut seconds = Vec::new();
    let mut signals = Signals::listen().unwrap();
    let watched = CpuArgs::default();
    let (measurement, idle) =
        run(plan, vec![fake; slots], &watched, &mut signals, |point, _| seconds.push(point.clone()))
            .await
            .unwrap();
    assert_eq!(idle.len(), slots, "slots are given back");
    (measurement, seconds)
}

fn close(found: f64, wanted: f64) {
    assert!((found - wanted).abs() <= 2.0 + wanted / 100.0, "{found}, not {wanted}");
}

#[tokio::test(start_paused = true)]
async fn every_request_is_sent_once_at_its_time() {
    let fake = Fake::new(5);
    let (measurement, seconds) = go(plan(Rate::PerSecond(100.0), 0, 3), 4, fake.clone()).await;
    let mut sent = fake.sent.lock().unwrap().clone();
    sent.sort_unstable();
    assert_eq!(sent, (0..300).collect::<Vec<_>>());
    assert_eq!((measurement.total.acknowledged, measurement.due, measurement.started), (300, Some(300), 300));
    close(measurement.total.latency.max_ms(), 6.0);
    close(measurement.total.lag.max_ms(), 1.0);
    assert_eq!(measurement.points.len(), 3);
    seconds.iter().for_each(|point| close(point.acknowledged, 100.0));
    close(measurement.elapsed.as_millis() as f64, 3000.0);
}

#[tokio::test(start_paused = true)]
async fn a_stall_is_in_the_latency_of_every_request_that_it_delayed() {
    // 1 s without a response, one slot: the 100 requests that were due meanwhile waited from 1 s down to nothing.
    let fake = Fake { stall: 1000..2000, ..Fake::new(1) };
    let (measurement, _) = go(plan(Rate::PerSecond(100.0), 0, 5), 1, fake).await;
    assert_eq!((measurement.total.acknowledged, measurement.due), (500, Some(500)));
    close(measurement.total.latency.max_ms(), 1001.0);
    // A closed loop would have one slow request among five hundred; here a fifth of all are slow.
    assert!(measurement.total.latency.at_ms(0.9) > 450.0, "{}", measurement.total.latency.at_ms(0.9));
    close(measurement.total.lag.max_ms(), 990.0);
}

#[tokio::test(start_paused = true)]
async fn requests_that_too_few_slots_do_not_reach_are_reported() {
    // Two slots of 10 ms are 200 requests a second; 1000 were due.
    let (measurement, _) = go(plan(Rate::PerSecond(500.0), 0, 2), 2, Fake::new(10)).await;
    assert_eq!(measurement.due, Some(1000));
    close(measurement.started as f64, 400.0);
    assert_eq!(measurement.total.acknowledged, measurement.started);
    assert!(measurement.total.lag.max_ms() > 1000.0, "{}", measurement.total.lag.max_ms());
}

#[tokio::test(start_paused = true)]
async fn the_warm_up_is_sent_and_not_counted() {
    let fake = Fake::new(1);
    let (measurement, seconds) = go(plan(Rate::PerSecond(100.0), 2, 5), 2, fake.clone()).await;
    assert_eq!(fake.sent.lock().unwrap().len(), 500);
    assert_eq!((measurement.total.acknowledged, measurement.due, measurement.started), (300, Some(300), 300));
    assert_eq!(measurement.warmup_acknowledged, 200);
    assert_eq!((seconds.len(), measurement.points.len()), (5, 3));
    close(measurement.elapsed.as_millis() as f64, 3000.0);
}

#[tokio::test(start_paused = true)]
async fn requests_left_over_from_a_slow_warm_up_are_not_measured() {
    // Two slots of 10 ms are 200 requests a second; 500 are due.
    let fake = Fake::new(10);
    let (measurement, _) = go(plan(Rate::PerSecond(500.0), 2, 3), 2, fake.clone()).await;
    assert_eq!(measurement.due, Some(500));
    close(measurement.started as f64, 200.0);
    assert!(measurement.total.latency.max_ms() < 700.0, "{}", measurement.total.latency.max_ms());
    let sent = fake.sent.lock().unwrap().clone();
    let different: std::collections::BTreeSet<_> = sent.iter().collect();
    assert_eq!(different.len(), sent.len(), "each once");
    assert!(sent.iter().any(|n| (380..=420).contains(n)) && !sent.iter().any(|n| (500..1000).contains(n)));
}

#[tokio::test(start_paused = true)]
async fn a_closed_loop_keeps_every_slot_busy() {
    let (measurement, _) = go(plan(Rate::Max, 0, 2), 3, Fake::new(10)).await;
    close(measurement.total.acknowledged as f64, 600.0);
    assert_eq!((measurement.due, measurement.total.lag.max_ms() < 0.1), (None, true));
}

#[tokio::test(start_paused = true)]
async fn refused_and_timed_out_requests_are_counted_separately() {
    let refused = Fake { outcome: Outcome::Refused(Some(Duration::from_secs(1))), ..Fake::new(1) };
    let (measurement, _) = go(plan(Rate::PerSecond(10.0), 0, 2), 2, refused).await;
    assert_eq!((measurement.total.refused, measurement.total.retry_after[&1]), (20, 20));
    // Told to wait for a second, each of two slots comes at 0, 1 and 2 s.
    let refused = Fake { outcome: Outcome::Refused(Some(Duration::from_secs(1))), ..Fake::new(1) };
    let heeding = Plan { heed_retry_after: true, ..plan(Rate::Max, 0, 3) };
    assert_eq!(go(heeding, 2, refused).await.0.total.refused, 6);
    let (measurement, _) = go(plan(Rate::PerSecond(1.0), 0, 3), 8, Fake::new(60_000)).await;
    assert_eq!((measurement.total.failed, measurement.total.errors["no response in time"]), (3, 3));
    close(measurement.elapsed.as_millis() as f64, 17_000.0);
}

/// In real time, since the kernel's timer does not follow the paused clock.
#[tokio::test]
async fn slots_that_share_the_exact_timer_send_every_request_once_and_in_order() {
    let fake = Fake::new(1);
    let exact = Plan { exact: true, ..plan(Rate::PerSecond(1500.0), 0, 2) };
    let (measurement, _) = go(exact, 3000, fake.clone()).await;
    assert_eq!(*fake.sent.lock().unwrap(), (0..3000).collect::<Vec<_>>());
    assert_eq!((measurement.total.acknowledged, measurement.due), (3000, Some(3000)));
    assert!(fake.begun.elapsed() > Duration::from_millis(1999), "none is sent early");
}
