//! Draws seeks, pauses, acknowledgements and rebalances for a consumer with `acknowledge_records`, and compares its
//! records, commits and errors with a model.

use crate::consumer::*;
use crate::mock::Broker;
use crate::types::OffsetSpec;
use async_trait::async_trait;
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeSet;
use strandline_effort::quick_or_whole;
use tokio::time::sleep;

const END: i64 = 24;
const COMMIT_INTERVAL: Duration = Duration::from_millis(40);

#[derive(Clone, Debug)]
enum Action {
    Poll(usize),
    Acknowledge(usize, Index),
    AcknowledgeAll(usize),
    Seek(usize, OffsetSpec),
    /// Seeks to an unacknowledged record, or just past it.
    SeekNear(usize, Index, i64),
    Pause(usize, bool),
    Commit,
    CommitAsync,
    Wait,
    Rebalance,
    Expel,
}

fn action() -> impl Strategy<Value = Action> {
    let partition = || 0..2_usize;
    let target = prop_oneof![
        4 => (0..=END).prop_map(OffsetSpec::Offset),
        1 => Just(OffsetSpec::Earliest),
        1 => Just(OffsetSpec::Latest),
    ];
    let other = prop_oneof![
        Just(Action::CommitAsync),
        Just(Action::Wait),
        Just(Action::Rebalance),
        Just(Action::Expel)
    ];
    prop_oneof![
        6 => (1..8_usize).prop_map(Action::Poll),
        6 => (partition(), any::<Index>()).prop_map(|(partition, index)| Action::Acknowledge(partition, index)),
        1 => partition().prop_map(Action::AcknowledgeAll),
        2 => (partition(), target).prop_map(|(partition, to)| Action::Seek(partition, to)),
        3 => (partition(), any::<Index>(), 0..2_i64).prop_map(|(p, index, past)| Action::SeekNear(p, index, past)),
        2 => (partition(), prop::bool::weighted(0.3)).prop_map(|(partition, on)| Action::Pause(partition, on)),
        3 => Just(Action::Commit),
        4 => other,
    ]
}

#[derive(Debug, Default)]
struct PartitionModel {
    position: i64,
    is_paused: bool,
    /// The unacknowledged records, and whether the position has moved since each was handed out.
    pending: BTreeMap<i64, bool>,
    /// The records that a seek has asked for, and that were not handed out since.
    given_back: BTreeSet<i64>,
}

impl PartitionModel {
    fn first_pending(&self) -> i64 {
        self.pending.keys().next().copied().unwrap_or(i64::MAX)
    }

    fn pick(&self, index: Index) -> Option<i64> {
        self.pending.keys().nth(index.index(self.pending.len().max(1))).copied()
    }

    fn left_behind(&self) -> Option<i64> {
        self.pending.range(..self.position).find(|(_, sought)| **sought).map(|(offset, _)| *offset)
    }

    fn abandoned(&self) -> Option<i64> {
        let behind = self.pending.range(..self.position).filter(|(_, sought)| **sought);
        behind.map(|(offset, _)| *offset).find(|offset| self.given_back.contains(offset))
    }
}

/// Pauses new partitions, so that the polls of a rebalance return no records.
struct Pauses;

#[async_trait]
impl RebalanceListener for Pauses {
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        partitions.iter().for_each(|partition| consumer.pause(partition).unwrap());
    }
}

fn tp(partition: usize) -> TopicPartition {
    TopicPartition::new("t", partition as i32)
}

struct Run {
    broker: Arc<Broker>,
    consumer: Consumer,
    is_eager: bool,
    model: [PartitionModel; 2],
}

impl Run {
    async fn apply(&mut self, action: Action) {
        match action {
            Action::Poll(max) => self.poll(max).await,
            Action::Acknowledge(partition, index) => {
                if let Some(offset) = self.model[partition].pick(index) {
                    self.model[partition].pending.remove(&offset);
                    self.consumer.acknowledge_offset(&tp(partition), offset);
                }
            }
            Action::AcknowledgeAll(partition) => {
                for offset in std::mem::take(&mut self.model[partition].pending).into_keys() {
                    self.consumer.acknowledge_offset(&tp(partition), offset);
                }
            }
            Action::Seek(partition, to) => self.seek(partition, to),
            Action::SeekNear(partition, index, past) => {
                if let Some(offset) = self.model[partition].pick(index) {
                    self.seek(partition, OffsetSpec::Offset(offset + past));
                }
            }
            Action::Pause(partition, on) => {
                self.model[partition].is_paused = on;
                self.set_paused(partition, on);
            }
            Action::Commit => {
                let result = self.consumer.commit().await;
                self.check_result(result);
                for (partition, model) in (0..).zip(&self.model) {
                    assert_eq!(
                        self.broker.committed("t", partition),
                        Some(model.position.min(model.first_pending()))
                    );
                }
            }
            Action::CommitAsync => self.consumer.commit_async().unwrap(),
            Action::Wait => sleep(2 * COMMIT_INTERVAL).await,
            Action::Rebalance => {
                self.consumer.subscribe(["t"]).unwrap();
                self.rebalance(self.is_eager).await;
            }
            Action::Expel => {
                self.broker.expel();
                self.rebalance(true).await;
            }
        }
        sleep(Duration::from_millis(2)).await;
        self.check_commits();
    }

    async fn poll(&mut self, max: usize) {
        let records = self.consumer.poll(max, Duration::from_millis(100)).await.unwrap();
        let has_records = self.model.iter().any(|model| !model.is_paused && model.position < END);
        assert_eq!(!records.is_empty(), has_records);
        for record in records {
            let model = &mut self.model[record.partition as usize];
            assert!(!model.is_paused);
            assert_eq!(record.offset, model.position);
            model.pending.insert(record.offset, false);
            model.given_back.remove(&record.offset);
            model.position += 1;
        }
    }

    fn seek(&mut self, partition: usize, to: OffsetSpec) {
        self.consumer.seek(&tp(partition), to).unwrap();
        let model = &mut self.model[partition];
        model.pending.values_mut().for_each(|sought| *sought = true);
        model.position = match to {
            OffsetSpec::Offset(offset) => offset,
            OffsetSpec::Latest => END,
            _ => 0,
        };
        if let OffsetSpec::Offset(offset) = to {
            model.given_back.insert(offset);
        }
    }

    fn set_paused(&self, partition: usize, on: bool) {
        let result =
            if on { self.consumer.pause(&tp(partition)) } else { self.consumer.resume(&tp(partition)) };
        result.unwrap();
    }

    /// Polls until the consumer has its next assignment. With `releases`, that begins at the group's offsets.
    async fn rebalance(&mut self, releases: bool) {
        for partition in self.consumer.assignment() {
            self.consumer.pause(&partition).unwrap();
        }
        for _ in 0..4 {
            match self.consumer.poll(1, Duration::from_millis(50)).await {
                Ok(records) => assert!(records.is_empty()),
                Err(error) => assert_eq!(error.kind(), &ErrorKind::Rebalanced, "{error}"),
            }
        }
        let lost = self.consumer.take_lost_progress();
        for (partition, model) in self.model.iter_mut().enumerate().filter(|_| releases) {
            let position = self.broker.committed("t", partition as i32).unwrap_or(0);
            let is_reported =
                lost.iter().any(|lost| lost.partition == tp(partition) && !lost.offsets.is_empty());
            let is_repeated = model.pending.range(position..).any(|(offset, _)| *offset < model.position);
            assert!(is_reported || !is_repeated, "{model:?} is read again from {position}: {lost:?}");
            model.position = position;
        }
        self.check_commits();
        for partition in 0..2 {
            if releases {
                let model = &mut self.model[partition];
                model.pending = model.pending.split_off(&model.position);
                model.pending.values_mut().for_each(|sought| *sought = true);
            }
            self.set_paused(partition, self.model[partition].is_paused);
        }
    }

    /// Checks the commits that the broker has received since the last call.
    fn check_commits(&self) {
        check_commits(&self.broker, &self.model);
    }

    fn check_result(&self, result: Result<()>) {
        assert_eq!(result.err().map(|error| error.kind().clone()), commit_error(&self.model));
    }
}

fn check_commits(broker: &Broker, model: &[PartitionModel]) {
    for call in std::mem::take(&mut broker.state.lock().calls) {
        let Some((partition, offset)) = call.strip_prefix("commit ").and_then(|rest| rest.split_once(' '))
        else {
            continue;
        };
        let model = &model[partition.parse::<usize>().unwrap()];
        assert!(
            offset.parse::<i64>().unwrap() <= model.first_pending(),
            "{call} passes a record of {model:?}"
        );
    }
}

fn commit_error(model: &[PartitionModel]) -> Option<ErrorKind> {
    model.iter().enumerate().find_map(|(partition, model)| {
        Some(ErrorKind::Unacknowledged { partition: tp(partition), offset: model.abandoned()? })
    })
}

async fn run(is_automatic: bool, is_eager: bool, actions: Vec<Action>) {
    let (broker, _server, client) = Broker::start();
    broker.create("t", &[END, END]);
    let consumer = client
        .build()
        .unwrap()
        .consumer()
        .group("g")
        .acknowledge_records(true)
        .auto_commit(is_automatic)
        .auto_commit_interval(COMMIT_INTERVAL)
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .heartbeat_interval(Duration::from_millis(50))
        .assignors([if is_eager { Assignor::Range } else { Assignor::CooperativeSticky }])
        .rebalance_listener(Pauses)
        .build()
        .unwrap();
    let mut run = Run { broker, consumer, is_eager, model: Default::default() };
    run.apply(Action::Rebalance).await;
    for action in actions {
        run.apply(action).await;
    }
    let closed = run.consumer.close().await;
    check_commits(&run.broker, &run.model);
    for (partition, model) in (0..).zip(&run.model) {
        let committed = run.broker.committed("t", partition).unwrap_or(0);
        let is_held_back = model.left_behind().is_some_and(|offset| committed <= offset);
        assert!(closed.is_err() || !is_held_back, "close ignores {model:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_whole(64, 2000)))]

    #[test]
    fn no_commit_passes_an_unacknowledged_record(
        is_automatic: bool,
        is_eager: bool,
        actions in prop::collection::vec(action(), 1..60),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(run(is_automatic, is_eager, actions));
    }
}
