//! Tests of the processor in virtual time, with a store that fails on demand.

use super::super::normalise::{Amount, Event, EventId};
use super::super::store::*;
use super::*;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// A store that records what was written.
#[derive(Default)]
struct Fake {
    /// Number of calls that still fail.
    failing: Mutex<u32>,
    /// Offsets of events that are rejected when written as processed.
    poison: BTreeSet<i64>,
    /// Offsets of events that are rejected in any form.
    deadly: BTreeSet<i64>,
    /// Errors for the next writes of events; other writes succeed meanwhile.
    out_of_order: Mutex<Vec<StoreError>>,
    /// Events written per second, with a deadline of one second.
    rate: Option<u32>,
    /// Offset and status of each event written.
    taken: Mutex<Vec<(i64, Status)>>,
    next: Mutex<i64>,
    calls: Mutex<Vec<Duration>>,
    started: Option<Instant>,
}

fn down() -> StoreError {
    StoreError::Unavailable("down".into())
}

impl Fake {
    fn call(&self) -> Result<(), StoreError> {
        self.calls.lock().extend(self.started.map(|started| started.elapsed()));
        let mut failing = self.failing.lock();
        if *failing > 0 {
            *failing -= 1;
            return Err(down());
        }
        Ok(())
    }
}

#[async_trait]
impl Store for Fake {
    fn shared(&self) -> bool {
        false
    }
    async fn positions(&self) -> Result<BTreeMap<Source, Position>, StoreError> {
        unreachable!()
    }
    async fn drop_tail(&self, _: Source, _: std::ops::Range<i64>) -> Result<usize, StoreError> {
        unreachable!()
    }
    async fn input(&self) -> Result<Input, StoreError> {
        unreachable!()
    }
    async fn find_record(&self, _: RecordFilter) -> Result<Option<(Source, i64)>, StoreError> {
        unreachable!()
    }
    async fn clear(&self, _: i64) -> Result<bool, StoreError> {
        unreachable!()
    }
    async fn rewind(&self, _: Source, _: i64) -> Result<(), StoreError> {
        unreachable!()
    }
    async fn apply(&self, batches: Arc<[Batch]>) -> Result<Vec<(Source, i64)>, StoreError> {
        self.call()?;
        if let Some(error) = self.out_of_order.lock().pop() {
            return Err(error);
        }
        if let Some(rate) = self.rate {
            let events: usize = batches.iter().map(|batch| batch.writes.len()).sum();
            let wanted = SECOND * u32::try_from(events).unwrap() / rate;
            tokio::time::sleep(wanted.min(SECOND)).await;
            if wanted > SECOND {
                return Err(StoreError::Late(SECOND));
            }
        }
        for write in batches.iter().flat_map(|batch| &batch.writes) {
            let processed = write.verdict.status() == Status::Processed;
            if self.poison.contains(&write.offset) && processed || self.deadly.contains(&write.offset) {
                return Err(StoreError::Unavailable(format!("offset {} is refused", write.offset)));
            }
        }
        for batch in batches.iter() {
            let mut next = self.next.lock();
            if batch.from > *next {
                return Err(StoreError::Behind { of: batch.source, next: *next });
            }
            *next = batch.next;
            self.taken.lock().extend(batch.writes.iter().map(|write| (write.offset, write.verdict.status())));
        }
        Ok(Vec::new())
    }
    async fn probe(&self) -> Result<(), StoreError> {
        self.call()
    }
    async fn get(&self, _: Vec<EventLookup>) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
        unreachable!()
    }
    async fn list(&self, _: EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
        unreachable!()
    }
    async fn aggregate(&self, _: AggregateQuery) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
        unreachable!()
    }
    async fn offsets(&self) -> Result<BTreeMap<Source, i64>, StoreError> {
        unreachable!()
    }
    async fn merge(&self, _: crate::tenant::Tenant) -> Result<(), StoreError> {
        unreachable!()
    }
    async fn series(&self, _: SeriesQuery) -> Result<Vec<Series>, StoreError> {
        unreachable!()
    }
    async fn tenant_totals(
        &self,
        _: Option<std::ops::Range<i64>>,
    ) -> Result<BTreeMap<crate::tenant::Tenant, Totals>, StoreError> {
        unreachable!()
    }
    async fn expire(&self, _: Expiry) -> Result<bool, StoreError> {
        unreachable!()
    }
    async fn restore(&self, _: Arc<[Batch]>) -> Result<u64, StoreError> {
        unreachable!()
    }
    async fn remove(&self, _: Arc<crate::removal::Removal>) -> Result<bool, StoreError> {
        unreachable!()
    }
    async fn finished_removals(&self) -> Result<BTreeSet<String>, StoreError> {
        unreachable!()
    }
    async fn uploads(
        &self,
        _: crate::tenant::Tenant,
        _: u32,
    ) -> Result<Vec<crate::store::StoredUpload>, StoreError> {
        unreachable!()
    }
    async fn select(
        &self,
        _: crate::store::Selection,
    ) -> Result<Vec<crate::store::SelectedEvent>, StoreError> {
        unreachable!()
    }
    async fn totals(&self) -> Result<Totals, StoreError> {
        unreachable!()
    }
}

#[derive(Default)]
struct Letters {
    failing: Mutex<u32>,
    sent: Mutex<Vec<DeadLetter>>,
}

#[async_trait]
impl DeadLetters for Letters {
    async fn has(&self, letter: &DeadLetter) -> bool {
        self.sent.lock().contains(letter)
    }

    async fn send(&self, letter: &DeadLetter) -> Result<(), String> {
        let mut failing = self.failing.lock();
        if *failing > 0 {
            *failing -= 1;
            return Err("no leader".into());
        }
        self.sent.lock().push(letter.clone());
        Ok(())
    }
}

const SECOND: Duration = Duration::from_secs(1);
const SOURCE: Source = Source { topic_id: [1; 16], partition: 4 };

fn work(count: i64) -> Work {
    let write = |offset| {
        let event = Event { client: "c".into(), metric: "m".into(), amount: Amount::zero(), time_ms: offset };
        Write {
            offset,
            id: event.id(),
            tenant: Default::default(),
            received_ms: 0,
            redriven: false,
            upload: None,
            undated: false,
            rules: None,
            verdict: Verdict::Processed(event),
            original: None,
        }
    };
    let batch = Batch {
        source: SOURCE,
        topic: "ingest.events".into(),
        from: 0,
        next: count,
        epoch: 0,
        writes: (0..count).map(write).collect(),
    };
    let data = |offset| {
        (
            (SOURCE, offset),
            DeadLetterData { value: format!("value {offset}").into(), redrives: 0, fails: false },
        )
    };
    Work { batches: vec![batch], letter_data: (0..count).map(data).collect() }
}

async fn run(
    store: Fake,
    letters: Letters,
    work: Work,
) -> (Result<BTreeSet<i64>, StoreBehind>, Arc<Fake>, Arc<Letters>) {
    let store = Arc::new(Fake { started: Some(Instant::now()), ..store });
    let letters = Arc::new(letters);
    let retry =
        RetryPolicy { attempts: 5, first: Duration::from_millis(100), longest: Duration::from_millis(1000) };
    let mut processor = Processor::new(store.clone(), letters.clone(), retry, Arc::default(), 7);
    let result = processor
        .write(work)
        .await
        .map(|mismatched_offsets| mismatched_offsets.into_iter().map(|(_, at)| at).collect());
    (result, store, letters)
}

fn processed(offsets: std::ops::Range<i64>) -> Vec<(i64, Status)> {
    offsets.map(|offset| (offset, Status::Processed)).collect()
}

#[tokio::test(start_paused = true)]
async fn a_record_that_fails_in_a_second_store_gets_no_second_letter() {
    let poisoned = || Fake { poison: BTreeSet::from([0]), ..Fake::default() };
    let (_, _, letters) = run(poisoned(), Letters::default(), work(1)).await;
    let sent = Mutex::new(letters.sent.lock().clone());
    let (_, store, letters) = run(poisoned(), Letters { sent, ..Letters::default() }, work(1)).await;
    assert_eq!(*store.taken.lock(), [(0, Status::Failed)]);
    assert_eq!(letters.sent.lock().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn no_event_fails_because_of_temporary_errors() {
    // Fewer failures than attempts per event.
    let (result, store, letters) =
        run(Fake { failing: Mutex::new(4), ..Fake::default() }, Letters::default(), work(1)).await;
    assert_eq!(result, Ok(BTreeSet::from([0])));
    assert_eq!(*store.taken.lock(), processed(0..1));
    assert_eq!(*letters.sent.lock(), []);
    // Delays double, and each is between half and all of its maximum.
    let calls = store.calls.lock().clone();
    let delays: Vec<Duration> = calls.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert_eq!(delays.len(), 4);
    for (delay, full) in delays.iter().zip([100, 200, 400, 800]) {
        let full = Duration::from_millis(full);
        assert!(*delay >= full / 2 && *delay <= full + Duration::from_millis(1), "{delays:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_event_fails_because_of_an_outage() {
    let (result, store, letters) =
        run(Fake { failing: Mutex::new(500), ..Fake::default() }, Letters::default(), work(20)).await;
    assert_eq!(result, Ok(BTreeSet::from([0])));
    assert_eq!(*store.taken.lock(), processed(0..20));
    assert_eq!(*letters.sent.lock(), []);
    assert!(store.calls.lock().last().is_some_and(|last| *last > Duration::from_secs(100)));
}

/// As with a lock on the table of events, or a full disk, while the totals can still be written.
#[tokio::test(start_paused = true)]
async fn no_event_fails_while_the_store_reports_its_own_problem() {
    let full = || StoreError::OutOfOrder("disk full".into());
    for error in [full(), StoreError::Late(SECOND)] {
        let store = Fake { out_of_order: Mutex::new(vec![error; 50]), ..Fake::default() };
        let (result, store, letters) = run(store, Letters::default(), work(1)).await;
        assert!(result.is_ok());
        assert_eq!(*store.taken.lock(), processed(0..1));
        assert_eq!(*letters.sent.lock(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_event_is_dead_lettered_once_and_the_others_are_written_in_order() {
    let store = Fake { poison: BTreeSet::from([3, 11]), ..Fake::default() };
    let letters = Letters { failing: Mutex::new(3), ..Letters::default() };
    let (result, store, letters) = run(store, letters, work(20)).await;
    assert_eq!(result, Ok(BTreeSet::from([3, 11])));
    let expected: Vec<_> = (0..20)
        .map(|offset| (offset, if [3, 11].contains(&offset) { Status::Failed } else { Status::Processed }))
        .collect();
    assert_eq!(*store.taken.lock(), expected);
    assert_eq!(*store.next.lock(), 20);
    let sent = letters.sent.lock();
    assert_eq!(sent.len(), 2);
    assert_eq!((sent[0].origin.as_str(), sent[0].attempts), ("ingest.events-4@3", 5));
    assert_eq!((&sent[0].value[..], sent[0].key()), (&b"value 3"[..], sent[0].id.to_string()));
    assert!(sent[0].error.contains("offset 3 is refused"), "{}", sent[0].error);
}

#[tokio::test(start_paused = true)]
async fn an_event_is_skipped_if_even_its_failure_record_is_rejected() {
    let store = Fake { deadly: BTreeSet::from([1]), ..Fake::default() };
    let (result, store, letters) = run(store, Letters::default(), work(3)).await;
    assert_eq!(result, Ok(BTreeSet::from([1])));
    assert_eq!(*store.taken.lock(), [(0, Status::Processed), (2, Status::Processed)]);
    assert_eq!((letters.sent.lock().len(), *store.next.lock()), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn a_simulated_failure_affects_only_its_event() {
    let mut work = work(4);
    work.letter_data.get_mut(&(SOURCE, 2)).unwrap().fails = true;
    let (result, store, letters) = run(Fake::default(), Letters::default(), work).await;
    assert_eq!(result, Ok(BTreeSet::from([2])));
    let p = Status::Processed;
    let f = Status::Failed;
    assert_eq!(*store.taken.lock(), [(0, p), (1, p), (2, f), (3, p)]);
    assert!(letters.sent.lock()[0].error.contains("simulateFailure"));
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_after_a_gap() {
    let mut work = work(4);
    work.batches[0].from = 1;
    work.batches[0].writes.remove(0);
    let (result, store, _) = run(Fake::default(), Letters::default(), work).await;
    assert_eq!(result, Err(StoreBehind { of: SOURCE, next: 0 }));
    assert_eq!(*store.taken.lock(), []);
}

#[tokio::test(start_paused = true)]
async fn transactions_shrink_for_a_slow_store() {
    let began = Instant::now();
    let store = Arc::new(Fake { rate: Some(100), started: Some(began), ..Fake::default() });
    let retry = RetryPolicy { attempts: 5, first: Duration::ZERO, longest: Duration::ZERO };
    let mut processor = Processor::new(store.clone(), Arc::new(Letters::default()), retry, Arc::default(), 7);
    for _ in 0..10 {
        processor.write(work(800)).await.unwrap();
    }
    assert_eq!(store.taken.lock().len(), 8000);
    // At least 80 s. Without remembering the size, every call would time out seven times: 150 s.
    let took = began.elapsed();
    assert!(took < SECOND * 90, "{took:?}");
}
