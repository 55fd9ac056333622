//! A share partition with the agreed progress, and a log in memory.

use proptest::prelude::*;
use std::collections::BTreeSet;
use strandline_core::clock::ClockJump;
use strandline_core::share::{
    Lock, Now, Outcome, Receipt, RecordFacts, Rules, SharePartition, StaleAcknowledgement,
};
use strandline_metadata::share::{Due, SharePosition, ShareProgress, ShareSave};
use strandline_record::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};

const LOCK_MS: u64 = 1_000;
const RULES: Rules = Rules {
    delivery_limit: 3,
    locks_max: 100,
    open_max: 100,
    backoff_ms: 0,
    backoff_max_ms: 10_000,
    is_ordered: false,
    has_letters: true,
};
const RELEASE: Outcome = Outcome::Release { delay_ms: None };

struct Leader {
    core: SharePartition,
    agreed: ShareProgress,
    log: Vec<RecordFacts>,
    now: Now,
    serial: u64,
}

fn keyed(keys: &[u64]) -> Vec<RecordFacts> {
    keys.iter().map(|key| RecordFacts { key: Some(*key), ..RecordFacts::default() }).collect()
}

fn offsets(receipts: &[Receipt]) -> Vec<i64> {
    receipts.iter().map(|receipt| receipt.offset.0).collect()
}

impl Leader {
    fn new(rules: Rules, log: Vec<RecordFacts>) -> Self {
        let agreed = ShareProgress::new(&SharePosition::at(Offset(0)), 1, 0);
        let core = SharePartition::new(rules, 1, agreed.cursor, &mut agreed.open(), Offset(0));
        Leader {
            core,
            agreed,
            log,
            now: Now { monotonic_ms: 0, wall_ms: 0, is_confirmed: true, jump: None },
            serial: 0,
        }
    }

    fn end(&self) -> Offset {
        Offset(self.log.len() as i64)
    }

    fn fail_over(&mut self) {
        let rules = self.core.rules();
        let agreed = &self.agreed;
        self.core =
            SharePartition::new(rules, agreed.revision, agreed.cursor, &mut agreed.open(), self.end());
    }

    fn pass(&mut self, ms: u64) {
        self.now.monotonic_ms += ms;
        self.now.wall_ms += ms as i64;
        if let Some(ClockJump { without_ms: Some(without_ms), .. }) = &mut self.now.jump {
            *without_ms += ms as i64;
        }
        self.core.tick(self.now);
    }

    /// Sets all clocks forward, or back if negative.
    fn jump(&mut self, by_ms: i64) {
        let without_ms = self.now.jump.map_or(Some(self.now.wall_ms), |jump| jump.without_ms);
        self.now.wall_ms += by_ms;
        self.now.is_confirmed = false;
        self.now.jump = Some(ClockJump { to_ms: self.now.wall_ms, without_ms });
    }

    fn send_delayed(&mut self, delay_ms: i64) {
        let timestamp_ms = self.now.wall_ms;
        self.log.push(RecordFacts { key: None, timestamp_ms, deliver_at_ms: Some(timestamp_ms + delay_ms) });
    }

    /// Accepts the available records, and returns their offsets.
    fn work(&mut self) -> Vec<i64> {
        let receipts = self.fetch(9);
        for receipt in &receipts {
            self.acknowledge(*receipt, Outcome::Accept).unwrap();
        }
        self.save();
        offsets(&receipts)
    }

    fn save(&mut self) {
        let Some(changes) = self.core.begin_save() else { return };
        let save = ShareSave {
            group: "g".into(),
            partition: TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) },
            leader_epoch: LeaderEpoch(1),
            expected: Some((1, changes.revision)),
            cursor: changes.cursor,
            changes: changes.ranges,
        };
        self.agreed = ShareProgress::saved(Some(&self.agreed), &save, 1, 0);
        assert_eq!(self.core.saved(), self.agreed.revision);
    }

    fn fetch(&mut self, most: usize) -> Vec<Receipt> {
        let end = self.end();
        let core = &mut self.core;
        let records = || (0..).map(Offset).zip(self.log.iter().copied());
        core.set_visible(Offset(0)..end);
        if let Some((after, within)) = core.wanted_scan() {
            let all = records().filter_map(|(offset, it)| Some(Due { time_ms: it.deliver_at_ms?, offset }));
            let all: BTreeSet<Due> = all.filter(|due| *due > after && within.contains(&due.offset)).collect();
            let lowest = all.iter().map(|due| due.offset).min();
            // So few that scans are repeated.
            core.scanned(all.iter().copied().take(2).collect(), all.len() as u64, lowest);
        }
        core.admit(&mut records(), end, most);
        for (offset, facts) in records().filter(|(_, facts)| self.now.may_follow_jump(*facts)) {
            core.note_after_jump(offset, facts);
        }
        core.admit_due(most, self.now);
        while let Some(offset) = core.unread() {
            core.read(offset, self.log[offset.0 as usize]);
        }
        self.serial += 1;
        let serial = self.serial;
        let epoch = LeaderEpoch(1);
        let lock = Lock { member: Some("m".into()), serial, duration_ms: LOCK_MS, origin: None };
        let chosen = core.choose(most, true).into_iter();
        let receipts = chosen.map(|offset| {
            let deliveries = core.acquire(offset, &lock, self.now).unwrap();
            Receipt { offset, reset: 1, leader_epoch: epoch, record_epoch: epoch, serial, deliveries }
        });
        receipts.collect()
    }

    fn acknowledge(&mut self, receipt: Receipt, outcome: Outcome) -> Result<(), StaleAcknowledgement> {
        self.core.acknowledge(&receipt, &outcome, LOCK_MS, self.now)
    }
}

#[test]
fn a_raised_start_finishes_only_the_records_below_it_and_never_goes_back() {
    let mut leader = Leader::new(RULES, Vec::new());
    leader.send_delayed(500);
    leader.send_delayed(500);
    assert!(leader.work().is_empty());
    leader.core.raise_start(Offset(1));
    leader.pass(1_000);
    assert_eq!(leader.work(), [1]);
    assert_eq!(leader.core.counters().removed, 0);

    leader.log.extend(keyed(&[1, 2, 3]));
    leader.core.set_visible(Offset(0)..Offset(5));
    for (asked, reached) in [(3, 3), (1, 3), (9, 5)] {
        leader.core.raise_start(Offset(asked));
        leader.save();
        assert_eq!(leader.agreed.start_offset(), Offset(reached));
    }
}

#[test]
fn a_released_record_and_the_successor_of_a_key_wait_for_the_save() {
    let mut leader = Leader::new(Rules { is_ordered: true, ..RULES }, keyed(&[1, 2, 1, 2]));
    let first = leader.fetch(9);
    assert_eq!(offsets(&first), [0, 1]);
    leader.acknowledge(first[0], Outcome::Accept).unwrap();
    leader.acknowledge(first[1], RELEASE).unwrap();
    assert_eq!(leader.fetch(9), []);
    leader.save();
    assert_eq!(offsets(&leader.fetch(9)), [1, 2]);
}

#[test]
fn the_backoff_doubles_and_the_last_delivery_is_alone() {
    let mut leader = Leader::new(Rules { backoff_ms: 100, ..RULES }, keyed(&[1, 2]));
    for backoff_ms in [100, 200] {
        assert_eq!(offsets(&leader.fetch(9)), [0, 1]);
        leader.pass(LOCK_MS);
        leader.save();
        leader.fail_over();
        leader.pass(backoff_ms);
        assert_eq!(leader.fetch(9), []);
        leader.pass(backoff_ms / 5 + 1);
    }
    let last = leader.fetch(9);
    assert_eq!((offsets(&last), last[0].deliveries), (vec![0], 3));
    leader.acknowledge(last[0], RELEASE).unwrap();
    assert_eq!(leader.core.dead().count(), 0, "no letter before the save");
    leader.save();
    assert_eq!(leader.core.dead().map(|dead| (dead.0, dead.1)).collect::<Vec<_>>(), [(Offset(0), 3)]);
}

#[test]
fn a_clock_that_is_not_confirmed_dates_no_backoff() {
    let mut leader = Leader::new(RULES, keyed(&[1]));
    leader.now = Now { wall_ms: 1 << 40, is_confirmed: false, ..leader.now };
    let receipt = leader.fetch(1)[0];
    leader.acknowledge(receipt, Outcome::Release { delay_ms: Some(100) }).unwrap();
    leader.save();
    leader.pass(101);
    let receipt = leader.fetch(1)[0];
    leader.acknowledge(receipt, Outcome::Release { delay_ms: Some(500) }).unwrap();
    leader.now = Now { wall_ms: 0, is_confirmed: true, ..leader.now };
    leader.pass(400);
    leader.save();
    assert_eq!(leader.fetch(1), []);
    leader.pass(101);
    assert_eq!(offsets(&leader.fetch(1)), [0]);
}

#[test]
fn across_a_jump_of_all_clocks_each_delay_counts_from_the_sending() {
    let mut leader = Leader::new(RULES, Vec::new());
    leader.send_delayed(5_000);
    leader.jump(600_000);
    leader.send_delayed(1_000);
    leader.pass(999);
    assert_eq!(leader.fetch(9), []);
    leader.pass(1);
    assert_eq!(leader.work(), [1]);
    leader.fail_over();
    leader.pass(3_999);
    assert_eq!(leader.fetch(9), []);
    leader.pass(1);
    assert_eq!(leader.work(), [0]);
    leader.pass(600_000);
    assert_eq!(leader.fetch(9), [], "the cursor does not admit the newer record again");
    leader.save();
    assert_eq!(leader.agreed.open().count(), 0);
}

#[test]
fn a_further_jump_shortens_neither_a_delay_nor_a_backoff() {
    let mut leader = Leader::new(RULES, keyed(&[1]));
    leader.jump(600_000);
    leader.send_delayed(1_000);
    let receipt = leader.fetch(9)[0];
    leader.acknowledge(receipt, Outcome::Release { delay_ms: Some(100) }).unwrap();
    leader.save();
    leader.jump(600_000);
    assert_eq!(leader.fetch(9), []);
    leader.pass(101);
    assert_eq!(leader.work(), [0]);
}

#[test]
fn delays_go_on_after_the_clocks_were_set_back() {
    let mut leader = Leader::new(RULES, Vec::new());
    leader.pass(900_000);
    leader.send_delayed(0);
    assert_eq!(leader.work(), [0]);
    leader.jump(-600_000);
    leader.send_delayed(1_000);
    assert_eq!(leader.fetch(9), []);
    leader.pass(1_000);
    assert_eq!(leader.work(), [1]);
}

#[test]
fn a_member_acknowledges_all_of_its_ranges_or_none() {
    let mut leader = Leader::new(RULES, keyed(&[1, 2, 3]));
    leader.fetch(2);
    let accept = |first, last| (Offset(first)..=Offset(last), Outcome::Accept);
    let mut send = |member, ranges: &[_]| leader.core.acknowledge_ranges(member, ranges, leader.now);
    assert_eq!(send("m", &[accept(0, i64::MAX)]), Err(Offset(2)));
    assert_eq!(send("m", &[accept(0, 1), accept(1, 1)]), Err(Offset(1)));
    assert_eq!(send("other", &[accept(0, 1)]), Err(Offset(0)));
    assert_eq!(send("m", &[accept(0, 1)]), Ok(()));
}

#[test]
fn a_late_receipt_counts_only_while_nobody_else_holds_the_record() {
    let mut leader = Leader::new(RULES, keyed(&[1, 2, 3]));
    let late = leader.fetch(3);
    leader.pass(LOCK_MS);
    leader.save();
    assert_eq!(offsets(&leader.fetch(1)), [0]);
    assert_eq!(leader.acknowledge(late[0], Outcome::Accept), Err(StaleAcknowledgement::HeldByOther));
    assert_eq!(leader.acknowledge(late[1], Outcome::Accept), Ok(()));
    assert_eq!(leader.acknowledge(late[2], Outcome::Renew), Ok(()));
    assert_eq!(leader.fetch(9), []);
    leader.acknowledge(late[2], RELEASE).unwrap();
    assert_eq!(
        leader.acknowledge(late[2], Outcome::Renew),
        Err(StaleAcknowledgement::LockEnded),
        "the release overtook it"
    );
    leader.save();
    assert_eq!(leader.fetch(9)[0].deliveries, 2);
}

#[test]
fn new_records_at_the_offsets_of_lost_ones_are_delivered() {
    let mut leader = Leader::new(RULES, keyed(&[1, 2, 3]));
    for receipt in leader.fetch(3) {
        leader.acknowledge(receipt, Outcome::Accept).unwrap();
    }
    leader.save();
    leader.log.truncate(1);
    leader.fail_over();
    leader.log.extend(keyed(&[4, 5]));
    assert_eq!(offsets(&leader.fetch(9)), [1, 2]);
}

#[test]
fn scattered_finished_records_share_a_range_unless_one_between_them_is_open() {
    let facts = |n: i64| RecordFacts { deliver_at_ms: Some(n % 2 * 500), ..RecordFacts::default() };
    let mut leader = Leader::new(RULES, (0..9).map(facts).collect());
    let held = leader.fetch(9);
    assert_eq!(offsets(&held), [0, 2, 4, 6, 8]);
    leader.core.request_save();
    leader.save();
    for n in [0, 1, 3, 4] {
        leader.acknowledge(held[n], Outcome::Accept).unwrap();
    }
    let ranges = leader.core.begin_save().unwrap().ranges;
    assert_eq!(ranges, [(Offset(0)..Offset(3), None), (Offset(6)..Offset(9), None)]);
}

proptest! {
    #[test]
    fn every_record_ends_once_in_the_order_of_its_key_and_never_early(
        records in prop::collection::vec((0..4u64, prop::option::of(0..5_000i64)), 1..30),
        steps in prop::collection::vec((0..8u8, 0..20usize), 0..150),
    ) {
        let facts = |&(key, deliver_at_ms)| RecordFacts { key: Some(key), timestamp_ms: 0, deliver_at_ms };
        let rules = Rules { is_ordered: true, open_max: 6, backoff_ms: 50, delivery_limit: 1_000, ..RULES };
        let mut leader = Leader::new(rules, records.iter().map(facts).collect());
        let mut held = Vec::new();
        let mut accepted = BTreeSet::new();
        let mut saved = BTreeSet::new();
        let calm = [(0, 0), (2, usize::MAX), (4, 0), (6, 19)].into_iter().cycle().take(4 * 60);
        for (kind, n) in steps.into_iter().chain(calm) {
            match kind {
                0 | 1 => for receipt in leader.fetch(n % 3 + 1) {
                    let at = receipt.offset.0 as usize;
                    prop_assert!(!saved.contains(&at));
                    prop_assert!(records[at].1.unwrap_or(0) <= leader.now.wall_ms);
                    let mut earlier = (0..at).filter(|it| records[*it] == (records[at].0, None));
                    prop_assert!(earlier.all(|it| saved.contains(&it)));
                    held.push(receipt);
                },
                2 | 3 if !held.is_empty() => {
                    let receipt = held[n.min(held.len() - 1)];
                    let other = [RELEASE, Outcome::Renew][n % 2].clone();
                    let outcome = if kind == 2 { Outcome::Accept } else { other };
                    if leader.acknowledge(receipt, outcome).is_ok() && kind == 2 {
                        accepted.insert(receipt.offset.0 as usize);
                    }
                }
                4 | 5 => {
                    leader.save();
                    saved.append(&mut accepted);
                    prop_assert!(leader.agreed.open_count() <= 6);
                }
                6 => leader.pass(n as u64 * 100),
                7 => {
                    leader.fail_over();
                    accepted.clear();
                    held.retain(|receipt| leader.core.has_admitted(receipt.offset) == Some(true));
                }
                _ => {}
            }
        }
        prop_assert_eq!(saved.len(), records.len());
        prop_assert_eq!(leader.agreed.start_offset(), leader.end());
    }
}
