//! The two cursors with which a share group admits delayed records: one partition, a clock that also goes
//! back, and new leaders that continue from the last save, possibly with a shorter log.
//!
//! A record has been admitted if its offset is below `next`, and it has no time or its (time, offset) is at
//! most `due`. The model counts the admissions of each record, which stand for the list of open records.

use stateright::{Checker, HasDiscoveries, Model, Property};

const RECORDS: usize = 4;
const LAST_TIME: u8 = 2;

const ONCE: &str = "no record is admitted twice";
const ALL: &str = "every record is admitted when the cursors rest at the last time";
const OVERTAKEN: &str = "a record is admitted before one with a lower offset";

/// A rule that a search can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// `next` compares a record with `due`, and not with the clock.
    NextIgnoresClock,
    /// `due` admits only records that `next` has passed.
    DueStaysBelowNext,
    /// A new leader lowers `next` to the end of its log.
    CutWithLog,
}

/// The model, with all rules or without one.
#[derive(Clone, Copy, Debug)]
pub struct Delays {
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Progress {
    next: usize,
    due: Option<(u8, usize)>,
    admissions: [u8; RECORDS],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// The delivery time of each record.
    log: Vec<Option<u8>>,
    clock: u8,
    leader: Progress,
    saved: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Append(Option<u8>),
    SetClock(u8),
    MoveNext,
    MoveDue,
    Save,
    /// A new leader has the log up to this end.
    Elect(usize),
}

impl Delays {
    /// Explores all states. Returns a property that fails, or that was to be reached and was not.
    pub fn failure(self) -> Option<&'static str> {
        let found = self.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join().discoveries();
        let failed = [ONCE, ALL].into_iter().find(|name| found.contains_key(name));
        failed.or((!found.contains_key(OVERTAKEN)).then_some(OVERTAKEN))
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The record to which `due` may move now.
    fn next_due(&self, state: &State) -> Option<(u8, usize)> {
        let end = if self.has(Rule::DueStaysBelowNext) { state.leader.next } else { RECORDS };
        let timed = state.log.iter().zip(0..end).filter_map(|(time, offset)| Some(((*time)?, offset)));
        timed.filter(|record| Some(*record) > state.leader.due && record.0 <= state.clock).min()
    }
}

impl Model for Delays {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.log.len() < RECORDS {
            actions.extend((1..=LAST_TIME).map(Some).chain([None]).map(Action::Append));
        }
        actions.extend((0..=LAST_TIME).map(Action::SetClock));
        actions.extend([Action::MoveNext, Action::MoveDue, Action::Save]);
        actions.extend((0..=state.log.len()).map(Action::Elect));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Append(time) => state.log.push(time),
            Action::SetClock(time) => state.clock = time,
            Action::MoveNext => {
                let offset = state.leader.next;
                let admits = state.log.get(offset)?.is_none_or(|time| {
                    Some((time, offset)) <= state.leader.due
                        || !self.has(Rule::NextIgnoresClock) && time <= state.clock
                });
                state.leader.admissions[offset] += u8::from(admits);
                state.leader.next += 1;
            }
            Action::MoveDue => {
                let record = self.next_due(&state)?;
                state.leader.admissions[record.1] += 1;
                state.leader.due = Some(record);
            }
            Action::Save => state.saved = state.leader,
            Action::Elect(end) => {
                state.log.truncate(end);
                // Other records will get these offsets. `due` stays, even if it names a lost one.
                state.saved.admissions[end..].fill(0);
                if self.has(Rule::CutWithLog) {
                    state.saved.next = state.saved.next.min(end);
                }
                state.leader = state.saved;
            }
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONCE, |_, state: &State| {
                state.leader.admissions.iter().all(|count| *count <= 1)
            }),
            Property::always(ALL, |model: &Self, state: &State| {
                let rests = state.leader.next >= state.log.len() && model.next_due(state).is_none();
                !rests || state.clock < LAST_TIME || !state.leader.admissions[..state.log.len()].contains(&0)
            }),
            Property::sometimes(OVERTAKEN, |_, state: &State| state.saved.admissions.starts_with(&[0, 1])),
        ]
    }
}
