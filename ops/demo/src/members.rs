//! The consumers of the three groups. Each member has its own consumer; the members of a group share its
//! figures.

use super::payment::Payment;
use super::read_tracker::ReadTracker;
use super::recent::Rate;
use super::schedule::{self, Step, Steps};
use super::work::{Analytics, Notifications, Orders};
use super::{DemoContext, Group, TOPIC, Work};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Consumer, ConsumerRecord, Error, ErrorKind, OffsetSpec, TopicPartition,
};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Maximum number of records per poll.
const BATCH: usize = 1_000;
/// Distance to the high watermark at which a round of `demo.analytics` counts as finished, because new
/// records arrive all the time.
const CLOSE: i64 = 100;
/// Timeout of a poll, which limits how late a member notices its next step.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two rounds of `demo.analytics`.
const ROUND: Duration = Duration::from_secs(2);
/// Interval between adjustments of the number of members.
const RESIZE_INTERVAL: Duration = Duration::from_millis(500);
const COMMIT: Duration = Duration::from_secs(1);
const LEAVE: Duration = Duration::from_secs(4);
const AFTER_ERROR: Duration = Duration::from_millis(500);
const FETCH_BYTES: u32 = 512 << 10;
const PREFETCH_BYTES: usize = 1 << 20;

/// A group and the shared data of its members.
#[derive(Debug)]
pub(super) struct GroupState {
    name: &'static str,
    data: Mutex<GroupData>,
}

#[derive(Debug)]
struct GroupData {
    tracker: ReadTracker,
    work: GroupWork,
    members: usize,
    generation: Option<i32>,
    rebalances: u64,
    unreadable: u64,
    errors: u64,
    last_error: Option<String>,
    rate: Rate,
    lag: Option<u64>,
}

#[derive(Debug)]
enum GroupWork {
    Orders(Orders),
    Notifications(Notifications),
    Analytics(Box<Analytics>),
}

impl GroupState {
    /// The three groups.
    pub(super) fn all() -> Vec<Arc<GroupState>> {
        let group = |name, work| {
            let data = GroupData {
                tracker: ReadTracker::default(),
                work,
                members: 0,
                generation: None,
                rebalances: 0,
                unreadable: 0,
                errors: 0,
                last_error: None,
                rate: Rate::default(),
                lag: None,
            };
            Arc::new(GroupState { name, data: Mutex::new(data) })
        };
        vec![
            group("demo.orders", GroupWork::Orders(Orders::default())),
            group("demo.notifications", GroupWork::Notifications(Notifications::default())),
            group("demo.analytics", GroupWork::Analytics(Box::default())),
        ]
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    /// Begins a new second of the rates.
    pub(super) fn next_second(&self, now: Duration) {
        let mut data = self.data.lock();
        let read = data.tracker.read();
        data.rate.note(now, read);
    }

    /// Updates the lag from the high watermarks and the committed offsets.
    pub(super) fn ends(&self, ends: &BTreeMap<i32, i64>, committed: &BTreeMap<i32, i64>) {
        let mut data = self.data.lock();
        data.lag = Some(data.tracker.lag(ends, committed));
    }

    pub(super) fn figures(&self, context: &DemoContext) -> Group {
        let data = self.data.lock();
        let rate = context.rate_per_minute();
        let behind = data.lag.is_some_and(|lag| lag > u64::from(rate / 60).max(1_000));
        Group {
            group: self.name.to_owned(),
            phase: match &data.work {
                GroupWork::Orders(_) if behind => "rebalancing or catching up".to_owned(),
                GroupWork::Orders(_) => "keeping up; members join and leave".to_owned(),
                GroupWork::Notifications(_)
                    if schedule::notifications_limit(context.elapsed(), rate).is_some() =>
                {
                    format!("slow: handles {} % of the payments", schedule::SLOW_PERCENT)
                }
                GroupWork::Notifications(_) if behind => "catching up".to_owned(),
                GroupWork::Notifications(_) => "keeping up".to_owned(),
                GroupWork::Analytics(analytics) if analytics.is_replaying() => "replaying records".to_owned(),
                GroupWork::Analytics(_) => format!("reads new records every {} s", ROUND.as_secs()),
            },
            members: data.members,
            lag: data.lag,
            per_second: data.rate.per(Duration::from_secs(1)),
            read: data.tracker.read(),
            repeated: data.tracker.repeated(),
            unreadable: data.unreadable,
            rebalances: data.rebalances,
            errors: data.errors,
            last_error: data.last_error.clone(),
            work: data.work.figures(),
        }
    }

    fn take(&self, records: &[ConsumerRecord]) {
        let mut data = self.data.lock();
        let data = &mut *data;
        for record in records {
            let new = data.tracker.take(record.partition, record.offset);
            let Some(payment) = record.value.as_deref().and_then(Payment::read) else {
                data.unreadable += u64::from(new);
                continue;
            };
            match &mut data.work {
                GroupWork::Orders(orders) if new => {
                    data.unreadable += u64::from(!orders.take(&payment));
                }
                GroupWork::Notifications(notifications) if new => notifications.take(&payment),
                GroupWork::Analytics(analytics) if new => {
                    analytics.take(record.partition, record.offset, &payment);
                }
                GroupWork::Analytics(analytics) => {
                    analytics.take_again(record.partition, record.offset, &payment);
                }
                GroupWork::Orders(_) | GroupWork::Notifications(_) => {}
            }
        }
    }

    fn joined_generation(&self, generation: i32) {
        let mut data = self.data.lock();
        let before = data.generation.unwrap_or(generation);
        data.rebalances += u64::try_from(generation - before).unwrap_or(0);
        data.generation = Some(before.max(generation));
    }

    fn failed(&self, error: &Error) {
        let mut data = self.data.lock();
        data.errors += 1;
        data.last_error = Some(error.message().to_owned());
    }

    fn analytics<T>(&self, act: impl FnOnce(&mut Analytics) -> T) -> Option<T> {
        match &mut self.data.lock().work {
            GroupWork::Analytics(analytics) => Some(act(analytics)),
            GroupWork::Orders(_) | GroupWork::Notifications(_) => None,
        }
    }
}

impl GroupWork {
    fn figures(&self) -> Work {
        match self {
            GroupWork::Orders(orders) => orders.figures(),
            GroupWork::Notifications(notifications) => notifications.figures(),
            GroupWork::Analytics(analytics) => analytics.figures(),
        }
    }
}

/// Keeps the scheduled number of members running until the demonstration stops, then waits for them to leave.
pub(super) async fn run(group: Arc<GroupState>, context: Arc<DemoContext>) {
    let mut members: Vec<CancellationToken> = Vec::new();
    let mut tasks = JoinSet::new();
    while !context.stop.is_cancelled() {
        let wanted = match group.data.lock().work {
            GroupWork::Orders(_) => schedule::orders_members(context.elapsed()),
            GroupWork::Notifications(_) | GroupWork::Analytics(_) => 1,
        };
        while members.len() < wanted {
            let stop = context.stop.child_token();
            members.push(stop.clone());
            tasks.spawn(member(group.clone(), context.clone(), stop));
        }
        while members.len() > wanted {
            if let Some(last) = members.pop() {
                last.cancel();
            }
        }
        while tasks.try_join_next().is_some() {}
        tokio::select! {
            biased;
            () = context.stop.cancelled() => {}
            () = tokio::time::sleep(RESIZE_INTERVAL) => {}
        }
    }
    while tasks.join_next().await.is_some() {}
}

/// Counts a member until it is dropped.
struct MemberGuard<'a>(&'a GroupState);

impl<'a> MemberGuard<'a> {
    fn new(group: &'a GroupState) -> Self {
        group.data.lock().members += 1;
        MemberGuard(group)
    }
}

impl Drop for MemberGuard<'_> {
    fn drop(&mut self) {
        self.0.data.lock().members -= 1;
    }
}

/// Runs one member until it is stopped. After a fatal error it continues with a new consumer.
async fn member(group: Arc<GroupState>, context: Arc<DemoContext>, stop: CancellationToken) {
    let mut steps = Steps::default();
    while !stop.is_cancelled() {
        let mut consumer = match join(&group, &context) {
            Ok(consumer) => consumer,
            Err(error) => {
                group.failed(&error);
                pause(AFTER_ERROR, &stop).await;
                continue;
            }
        };
        let ended = {
            let reading = read(&group, &context, &mut consumer, &mut steps, &stop);
            tokio::select! {
                biased;
                () = stop.cancelled() => Ok(()),
                ended = reading => ended,
            }
        };
        if tokio::time::timeout(LEAVE, consumer.close()).await.is_err() {
            tracing::debug!(
                group = group.name,
                "a consumer of the demonstration did not leave its group in time"
            );
        }
        if let Err(error) = ended {
            group.failed(&error);
            pause(AFTER_ERROR, &stop).await;
        }
    }
}

fn join(group: &GroupState, context: &DemoContext) -> Result<Consumer, Error> {
    let consumer = context
        .client
        .consumer()
        .group(group.name)
        .auto_offset_reset(AutoOffsetReset::Earliest)
        .auto_commit_interval(COMMIT)
        .fetch_max_bytes(FETCH_BYTES)
        .prefetch_bytes(PREFETCH_BYTES)
        .build()?;
    consumer.subscribe([TOPIC])?;
    Ok(consumer)
}

async fn pause(time: Duration, stop: &CancellationToken) {
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = tokio::time::sleep(time) => {}
    }
}

/// Reads at the scheduled speed. Can be cancelled at any point: records of the last poll are then read again
/// by another member.
async fn read(
    group: &GroupState,
    context: &DemoContext,
    consumer: &mut Consumer,
    steps: &mut Steps,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let analytics = matches!(group.data.lock().work, GroupWork::Analytics(_));
    let notifications = matches!(group.data.lock().work, GroupWork::Notifications(_));
    let mut present = None;
    let mut replaying: BTreeMap<i32, i64> = BTreeMap::new();
    loop {
        if analytics && let Some(step) = steps.due(context.elapsed()) {
            replaying = take_step(group, consumer, step);
        }
        let limit = notifications
            .then(|| schedule::notifications_limit(context.elapsed(), context.rate_per_minute()))
            .flatten();
        let most = match limit {
            // About five polls per second.
            Some(limit) => ((limit / 5.0) as usize).clamp(1, BATCH),
            None => BATCH,
        };
        let records = match consumer.poll(most, POLL_TIMEOUT).await {
            Ok(records) => records,
            Err(error) => {
                recover_position(consumer, error, group)?;
                continue;
            }
        };
        for lost in consumer.take_lost_progress() {
            if matches!(lost.cause.kind(), ErrorKind::OffsetOutOfRange { .. }) {
                group.failed(&lost.cause);
            }
        }
        match consumer.membership() {
            Some((_, generation)) => {
                present.get_or_insert_with(|| MemberGuard::new(group));
                group.joined_generation(generation);
            }
            None => present = None,
        }
        replaying.retain(|partition, from| check_replay_start(group, consumer, *partition, *from));
        group.take(&records);
        if let Some(limit) = limit {
            pause(Duration::from_secs_f64(records.len() as f64 / limit), stop).await;
        } else if analytics && is_close(consumer) && group.analytics(|a| a.is_replaying()) == Some(false) {
            pause(ROUND, stop).await;
        } else {
            // `poll` returns prefetched records without waiting, so give other tasks a chance to run.
            tokio::task::yield_now().await;
        }
    }
}

/// Whether the consumer is close to the high watermark of all its partitions.
fn is_close(consumer: &Consumer) -> bool {
    let close = |partition: &TopicPartition| {
        consumer.lag(partition).is_none_or(|lag| lag.high_watermark - lag.position <= CLOSE)
    };
    consumer.assignment().iter().all(close)
}

/// Handles the truncation of a log after an unclean election: continues at its current end.
fn recover_position(consumer: &Consumer, error: Error, group: &GroupState) -> Result<(), Error> {
    if let ErrorKind::Truncated { partition, end_offset, .. } = error.kind() {
        let moved = consumer.seek(partition, OffsetSpec::Offset(*end_offset));
        group.failed(&error);
        return moved.or(Ok(()));
    }
    Err(error)
}

/// Carries out a step and returns the start offset of each partition that is replayed.
fn take_step(group: &GroupState, consumer: &Consumer, step: Step) -> BTreeMap<i32, i64> {
    match step {
        Step::Mark => {
            group.analytics(Analytics::mark);
            BTreeMap::new()
        }
        Step::Replay => {
            let mut from = group.analytics(Analytics::replay).unwrap_or_default();
            from.retain(|partition, from| {
                let is_retained = check_replay_start(group, consumer, *partition, *from);
                let to = OffsetSpec::Offset(*from);
                let moved = is_retained && consumer.seek(&TopicPartition::new(TOPIC, *partition), to).is_ok();
                if is_retained && !moved {
                    // The partition is not assigned to this member at the moment.
                    group.analytics(|analytics| analytics.cannot_replay(*partition));
                }
                moved
            });
            from
        }
    }
}

/// Whether the log still contains the start of a replay. If not, the replay is cancelled, because there is
/// nothing to compare with.
fn check_replay_start(group: &GroupState, consumer: &Consumer, partition: i32, from: i64) -> bool {
    let lag = consumer.lag(&TopicPartition::new(TOPIC, partition));
    let is_retained = lag.is_none_or(|lag| lag.log_start_offset <= from);
    if !is_retained {
        group.analytics(|analytics| analytics.cannot_replay(partition));
    }
    is_retained
}
