//! The window against a model of a broker: random sends, refusals, lost responses, broken connections whose
//! requests arrive late or never, responses out of order, expired batches and epoch bumps.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, VecDeque};
use strandline_effort::quick_or_whole;

const FIRST: Identity = Identity { id: 9, epoch: 0 };

#[derive(Clone, Copy, Debug)]
struct Copy {
    batch: u64,
    ticket: Ticket,
    identity: Identity,
    sequence: i32,
    count: i32,
}

/// The log of one partition with Kafka's producer state: an epoch and the last five batches.
#[derive(Default)]
struct Broker {
    log: Vec<u64>,
    epoch: Option<i16>,
    recent: VecDeque<(i32, i32)>,
}

impl Broker {
    fn append(&mut self, copy: &Copy) -> Outcome {
        let last = sequence_plus(copy.sequence, copy.count - 1);
        match self.epoch {
            Some(epoch) if copy.identity.epoch < epoch => return Outcome::IdentityLost,
            Some(epoch) if copy.identity.epoch == epoch => {
                if self.recent.contains(&(copy.sequence, last)) {
                    return Outcome::Appended;
                }
                let newest = self.recent.back().expect("an epoch begins with a batch").1;
                if copy.sequence != sequence_plus(newest, 1) {
                    return Outcome::OutOfOrder;
                }
            }
            Some(_) if copy.sequence != 0 => return Outcome::OutOfOrder,
            // An unknown producer may start with any sequence, because the broker may have deleted its state
            // with the records.
            _ => self.recent.clear(),
        }
        self.epoch = Some(copy.identity.epoch);
        self.recent.push_back((copy.sequence, last));
        if self.recent.len() > 5 {
            self.recent.pop_front();
        }
        self.log.push(copy.batch);
        Outcome::Appended
    }
}

#[derive(Clone, Debug)]
enum Action {
    Push,
    Send,
    /// The broker appends the next request of the current connection.
    Serve,
    /// The broker refuses the next request temporarily.
    Refuse,
    /// The broker refuses the next request for good.
    Reject,
    /// The client receives one of the responses.
    Respond(prop::sample::Index),
    Break,
    /// The broker appends a request of a connection that the client has given up.
    ServeLate(prop::sample::Index),
    /// The oldest batches expire.
    Expire(u64),
    Recover,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let action = prop_oneof![
        6 => Just(Action::Push),
        8 => Just(Action::Send),
        8 => Just(Action::Serve),
        2 => Just(Action::Refuse),
        1 => Just(Action::Reject),
        8 => any::<prop::sample::Index>().prop_map(Action::Respond),
        2 => Just(Action::Break),
        4 => any::<prop::sample::Index>().prop_map(Action::ServeLate),
        1 => (1..4u64).prop_map(Action::Expire),
        3 => Just(Action::Recover),
    ];
    prop::collection::vec(action, 0..200)
}

struct World {
    window: Window<u64>,
    broker: Broker,
    identity: Identity,
    next_batch: u64,
    live: VecDeque<Copy>,
    responses: Vec<(Ticket, Outcome)>,
    given_up: Vec<VecDeque<Copy>>,
    outstanding: Vec<Ticket>,
    verdicts: BTreeMap<u64, Verdict>,
}

impl World {
    fn new() -> Self {
        World {
            window: Window::new(5, true),
            broker: Broker::default(),
            identity: FIRST,
            next_batch: 0,
            live: VecDeque::new(),
            responses: Vec::new(),
            given_up: Vec::new(),
            outstanding: Vec::new(),
            verdicts: BTreeMap::new(),
        }
    }

    fn end(&mut self, ended: impl IntoIterator<Item = (u64, Verdict)>) {
        for (batch, verdict) in ended {
            assert_eq!(self.verdicts.insert(batch, verdict), None, "batch {batch} ended twice");
        }
    }

    fn send(&mut self) {
        let Some(outgoing) = self.window.take() else { return };
        let (identity, sequence) = outgoing.stamp.expect("idempotent");
        let batch = *outgoing.batch;
        let ticket = outgoing.ticket;
        let count = self.count(batch);
        self.outstanding.push(ticket);
        self.live.push_back(Copy { batch, ticket, identity, sequence, count });
    }

    fn count(&self, batch: u64) -> i32 {
        1 + (batch % 3) as i32
    }

    fn settle(&mut self, ticket: Ticket, outcome: Outcome) {
        self.outstanding.retain(|t| *t != ticket);
        let ended = self.window.settle(ticket, outcome);
        self.end(ended);
    }

    fn recover(&mut self) {
        if self.window.awaits_recovery().is_some() {
            self.identity.epoch += 1;
            let ended = self.window.recover(self.identity);
            self.end(ended);
        }
    }

    fn act(&mut self, action: &Action) {
        match action {
            Action::Push => {
                if self.window.room() > 0 {
                    let batch = self.next_batch;
                    self.next_batch += 1;
                    self.window.push(batch, self.count(batch), Some(self.identity));
                }
            }
            Action::Send => self.send(),
            Action::Serve | Action::Refuse | Action::Reject => {
                if let Some(copy) = self.live.pop_front() {
                    let outcome = match action {
                        Action::Refuse => Outcome::NotAppended,
                        Action::Reject => Outcome::Rejected,
                        _ => self.broker.append(&copy),
                    };
                    self.responses.push((copy.ticket, outcome));
                }
            }
            Action::Respond(which) => {
                if !self.responses.is_empty() {
                    let (ticket, outcome) = self.responses.remove(which.index(self.responses.len()));
                    self.settle(ticket, outcome);
                }
            }
            Action::Break => {
                self.responses.clear();
                self.given_up.push(std::mem::take(&mut self.live));
                for ticket in std::mem::take(&mut self.outstanding) {
                    self.settle(ticket, Outcome::Unknown);
                }
            }
            Action::ServeLate(which) => {
                if !self.given_up.is_empty() {
                    let at = which.index(self.given_up.len());
                    if let Some(copy) = self.given_up[at].pop_front() {
                        self.broker.append(&copy);
                    }
                }
            }
            Action::Expire(n) => {
                let due = self.next_batch.saturating_sub(5) + n;
                let ended = self.window.expire(|batch| *batch < due);
                self.end(ended);
            }
            Action::Recover => self.recover(),
        }
        self.check_window();
    }

    /// Sequences ascend without overlap (a gap is a batch that was acknowledged out of turn), and at most
    /// five batches are in flight.
    fn check_window(&self) {
        let w = &self.window;
        assert!(w.entries.len() <= 5);
        if !w.broken {
            let starts = w.entries.iter().skip(1).map(|e| e.sequence).chain([w.next_sequence]);
            for (entry, next) in w.entries.iter().zip(starts) {
                assert!(entry.sequence + entry.count <= next, "{w:?}");
            }
        }
    }

    /// Stops all faults. Every batch must end, and the log must agree with its verdict.
    fn heal(mut self) {
        for _ in 0..200 {
            self.recover();
            while self.window.has_waiting() {
                self.send();
            }
            while let Some(copy) = self.live.pop_front() {
                let outcome = self.broker.append(&copy);
                self.responses.push((copy.ticket, outcome));
            }
            for (ticket, outcome) in std::mem::take(&mut self.responses) {
                self.settle(ticket, outcome);
            }
        }
        assert!(self.window.is_empty(), "something never ended: {:?}", self.window);
        for mut late in std::mem::take(&mut self.given_up) {
            while let Some(copy) = late.pop_front() {
                self.broker.append(&copy);
            }
        }
        let log = &self.broker.log;
        assert!(log.windows(2).all(|pair| pair[0] < pair[1]), "out of order, or twice: {log:?}");
        assert_eq!(self.verdicts.len() as u64, self.next_batch, "every batch has a verdict");
        for (batch, verdict) in &self.verdicts {
            let is_in_log = log.contains(batch);
            match verdict {
                Verdict::Appended => {
                    assert!(is_in_log, "batch {batch} was acknowledged and is not in {log:?}")
                }
                Verdict::Failed => {
                    assert!(!is_in_log, "batch {batch} was reported as failed and is in {log:?}")
                }
                Verdict::Indeterminate => {}
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: quick_or_whole(200, 2000), ..ProptestConfig::default() })]
    #[test]
    fn the_log_holds_each_batch_at_most_once_in_order_and_verdicts_are_true(actions in actions()) {
        let mut world = World::new();
        for action in &actions {
            world.act(action);
        }
        world.heal();
    }
}

/// Pushes batches of a producer that the broker knows already.
fn push(window: &mut Window<&'static str>, names: &[&'static str]) {
    for name in names {
        window.push(name, 1, Some(FIRST));
    }
    window.known = true;
}

fn take_all(window: &mut Window<&'static str>) -> Vec<(Ticket, i32)> {
    std::iter::from_fn(|| window.take().map(|out| (out.ticket, out.stamp.unwrap().1))).collect()
}

#[test]
fn the_first_batch_under_an_identity_goes_alone() {
    let mut window = Window::new(5, true);
    for name in ["a", "b", "c"] {
        window.push(name, 1, Some(FIRST));
    }
    let first = take_all(&mut window);
    assert_eq!(first.len(), 1);
    // If b were outstanding as well, the broker could accept it as the producer's first batch.
    window.settle(first[0].0, Outcome::NotAppended);
    let again = take_all(&mut window);
    assert_eq!((again.len(), again[0].1), (1, 0));
    window.settle(again[0].0, Outcome::Appended);
    assert_eq!(take_all(&mut window).len(), 2);
}

#[test]
fn nothing_is_sent_behind_an_indeterminate_batch_until_its_outcome_is_known() {
    for (outcome, epoch) in [(Outcome::Appended, 0), (Outcome::Unknown, 1)] {
        let mut window = Window::new(5, true);
        push(&mut window, &["a"]);
        let given_up = take_all(&mut window);
        assert_eq!(window.expire(|_| true), [("a", Verdict::Indeterminate)]);
        push(&mut window, &["b"]);
        assert!(!window.has_waiting());
        window.settle(given_up[0].0, outcome);
        if epoch > 0 {
            assert_eq!(window.recover(Identity { epoch, ..FIRST }), []);
        }
        assert_eq!(window.take().unwrap().stamp.unwrap().0.epoch, epoch, "b is sent");
    }
}

#[test]
fn a_refused_batch_waits_for_later_ones_and_all_are_sent_again_with_their_sequences() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a", "b", "c"]);
    let sent = take_all(&mut window);
    assert_eq!(sent.iter().map(|s| s.1).collect::<Vec<_>>(), [0, 1, 2]);
    assert_eq!(window.settle(sent[0].0, Outcome::NotAppended), None);
    assert!(!window.has_waiting(), "b and c are outstanding");
    window.settle(sent[1].0, Outcome::OutOfOrder);
    assert!(!window.has_waiting());
    window.settle(sent[2].0, Outcome::OutOfOrder);
    assert!(window.awaits_recovery().is_none(), "an echo is no gap");
    let oldest = take_all(&mut window);
    assert_eq!(oldest.iter().map(|s| s.1).collect::<Vec<_>>(), [0]);
    assert_eq!(window.settle(oldest[0].0, Outcome::Appended), Some(("a", Verdict::Appended)));
    let again = take_all(&mut window);
    assert_eq!(again.iter().map(|s| s.1).collect::<Vec<_>>(), [1, 2]);
    for (name, (ticket, _)) in ["b", "c"].into_iter().zip(again) {
        assert_eq!(window.settle(ticket, Outcome::Appended), Some((name, Verdict::Appended)));
    }
}

#[test]
fn a_refused_batch_is_not_sent_again_while_an_earlier_one_has_no_response() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a", "b"]);
    let sent = take_all(&mut window);
    // A new leader that has forgotten the producer would take the second copy of b for the oldest batch.
    window.settle(sent[1].0, Outcome::NotAppended);
    assert!(!window.has_waiting());
    window.settle(sent[0].0, Outcome::Unknown);
    assert_eq!(take_all(&mut window).iter().map(|s| s.1).collect::<Vec<_>>(), [0]);
}

#[test]
fn no_batch_is_pushed_that_would_make_the_broker_forget_an_unsettled_one() {
    let mut window = Window::new(5, true);
    push(&mut window, &["known"]);
    let [(known, _)] = take_all(&mut window)[..] else { panic!("one batch") };
    window.settle(known, Outcome::Appended);
    push(&mut window, &["a", "b", "c", "d", "e"]);
    let sent = take_all(&mut window);
    for (ticket, _) in &sent[1..] {
        window.settle(*ticket, Outcome::Appended);
    }
    assert_eq!((window.settle(sent[0].0, Outcome::Unknown), window.room()), (None, 0));
    let again = window.take().expect("it is sent again").ticket;
    assert_eq!(window.settle(again, Outcome::Appended), Some(("a", Verdict::Appended)));
    assert_eq!(window.room(), 5);
}

#[test]
fn after_a_final_refusal_the_batches_behind_it_continue_under_a_new_epoch() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a", "b", "c"]);
    let sent = take_all(&mut window);
    assert_eq!(window.settle(sent[0].0, Outcome::Rejected), Some(("a", Verdict::Failed)));
    assert!(window.awaits_recovery().is_none(), "b and c are outstanding");
    assert_eq!(window.room(), 0);
    window.settle(sent[1].0, Outcome::OutOfOrder);
    window.settle(sent[2].0, Outcome::OutOfOrder);
    assert_eq!(window.awaits_recovery(), Some(FIRST));
    let next = Identity { epoch: 1, ..FIRST };
    assert_eq!(window.recover(next), []);
    window.known = true;
    let again: Vec<_> = std::iter::from_fn(|| window.take().map(|o| (*o.batch, o.stamp.unwrap()))).collect();
    assert_eq!(again, [("b", (next, 0)), ("c", (next, 1))]);
}

#[test]
fn the_sequence_of_a_refused_last_batch_is_reused_without_a_new_epoch() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a", "too large"]);
    let sent = take_all(&mut window);
    assert_eq!(window.settle(sent[1].0, Outcome::Rejected), Some(("too large", Verdict::Failed)));
    assert!(window.awaits_recovery().is_none());
    push(&mut window, &["c"]);
    assert_eq!(take_all(&mut window)[0].1, 1);
}

#[test]
fn after_an_unknown_outcome_a_batch_never_gets_another_sequence() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a", "b"]);
    let sent = take_all(&mut window);
    window.settle(sent[0].0, Outcome::Unknown);
    window.settle(sent[1].0, Outcome::NotAppended);
    let again = take_all(&mut window);
    window.settle(again[0].0, Outcome::OutOfOrder);
    assert_eq!(window.recover(Identity { epoch: 1, ..FIRST }), [("a", Verdict::Indeterminate)]);
    assert_eq!(take_all(&mut window).len(), 1, "b continues");
}

#[test]
fn a_batch_that_expires_without_a_response_is_indeterminate_and_one_never_sent_has_failed() {
    let mut window = Window::new(5, true);
    push(&mut window, &["sent"]);
    let sent = take_all(&mut window);
    push(&mut window, &["waiting"]);
    let ended = window.expire(|_| true);
    assert_eq!(ended, [("sent", Verdict::Indeterminate), ("waiting", Verdict::Failed)]);
    assert_eq!(window.settle(sent[0].0, Outcome::Appended), None, "its user has been told");
    assert!(window.is_empty() && window.awaits_recovery().is_none());
    push(&mut window, &["next"]);
    assert_eq!(take_all(&mut window)[0].1, 1);
}

#[test]
fn a_window_keeps_its_epoch_until_it_is_empty() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a"]);
    let bumped = Identity { epoch: 1, ..FIRST };
    assert_eq!(window.push("b", 1, Some(bumped)), Some((FIRST, 1)));
    for (ticket, _) in take_all(&mut window) {
        window.settle(ticket, Outcome::Appended);
    }
    assert_eq!(window.push("c", 1, Some(bumped)), Some((bumped, 0)));
}

#[test]
fn without_idempotence_an_unknown_outcome_is_final_and_a_refusal_is_retried() {
    let mut window: Window<&str> = Window::new(2, false);
    window.push("a", 1, None);
    window.push("b", 1, None);
    let a = window.take().unwrap().ticket;
    let out = window.take().unwrap();
    assert_eq!(out.stamp, None);
    let b = out.ticket;
    assert_eq!(window.settle(a, Outcome::Unknown), Some(("a", Verdict::Indeterminate)));
    assert_eq!(window.settle(b, Outcome::NotAppended), None);
    let b = window.take().unwrap().ticket;
    assert_eq!(window.settle(b, Outcome::Appended), Some(("b", Verdict::Appended)));
    assert!(window.awaits_recovery().is_none());
}

#[test]
fn a_response_to_an_earlier_attempt_is_ignored() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a"]);
    let first = take_all(&mut window)[0].0;
    window.settle(first, Outcome::Unknown);
    let second = take_all(&mut window)[0].0;
    assert_eq!(window.settle(first, Outcome::Rejected), None);
    assert_eq!(window.settle(second, Outcome::Appended), Some(("a", Verdict::Appended)));
}

#[test]
fn a_topic_created_again_restarts_sequences_only_if_there_were_any() {
    let mut window: Window<&str> = Window::new(5, true);
    window.restart();
    assert!(window.awaits_recovery().is_none());
    push(&mut window, &["a"]);
    let sent = take_all(&mut window);
    window.settle(sent[0].0, Outcome::Appended);
    window.restart();
    assert_eq!(window.awaits_recovery(), Some(FIRST));
    window.recover(Identity { id: 10, epoch: 0 });
    window.push("b", 1, Some(Identity { id: 10, epoch: 0 }));
    assert_eq!(take_all(&mut window)[0].1, 0);
}

#[test]
fn sequences_wrap_to_zero() {
    let mut window = Window::new(5, true);
    push(&mut window, &["a"]);
    window.next_sequence = i32::MAX;
    window.push("b", 3, Some(FIRST));
    assert_eq!(window.next_sequence, 2);
}
