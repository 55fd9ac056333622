//! A model of a tiered partition: local retention, trims, elections and a link's rewind, by the rules in
//! `node/src/partition/tier/mod.rs`.
//!
//! There are two replicas. A record is its leader epoch, an object has one record, and replication is one
//! step, because the main model covers it. Commands take effect at any time after their proposal, and an
//! election may interrupt each step that comes before leading.

use stateright::{Checker, HasDiscoveries, Model, Property};

const RECORDS: usize = 3;
const LAST_EPOCH: u8 = 4;
/// Stands for a record that a log does not have.
const NONE: u8 = 0;

const SAME_LOG: &str = "clients read the acknowledged records, and no others";
const STAYS_DELETED: &str = "deleted records stay deleted";
const REUSED: &str = "a record of a later epoch is only in the bucket, after a rewind";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Commands of an earlier leader epoch are rejected.
    CurrentEpoch,
    /// Rule 4: local retention stops at the agreed remote end, not at the uploaded one.
    AgreedEnd,
    /// Rule 5: a deletion gets its response when its log start is agreed.
    AgreedStart,
    /// Rule 7: a log that ends below the remote end begins again there.
    ReachesRemoteEnd,
    /// Rule 7: so does one with another epoch at the remote end.
    MatchesRemoteEpoch,
    /// A rewind lowers the remote end.
    RewindLowersEnd,
    /// Until a rewind has ended, uploads and trims stay below its offset.
    RewindHoldsUploads,
}

/// The model, with all rules or without one.
#[derive(Clone, Copy, Debug)]
pub struct Tiers {
    pub without: Option<Rule>,
}

/// A local or the remote log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Log {
    start: usize,
    /// By offset, with [`NONE`] below the start.
    records: Vec<u8>,
}

impl Log {
    fn empty_at(start: usize) -> Log {
        Log { start, records: vec![NONE; start] }
    }

    fn end(&self) -> usize {
        self.records.len()
    }

    fn raise_start(&mut self, start: usize) {
        self.start = self.start.max(start);
        self.records.resize(self.end().max(start), NONE);
        self.records[..start].fill(NONE);
    }

    fn cut(&mut self, end: usize) {
        self.start = self.start.min(end);
        self.records.truncate(end);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    epoch: u8,
    remote: Log,
    /// The epoch and the offset of the rewind that has not ended.
    rewind: Option<(u8, usize)>,
    has_rewound: bool,
    leader: Log,
    /// The elected replica has done all steps that come before leading.
    leads: bool,
    /// The records of the next leader become acknowledged ones.
    is_unclean: bool,
    follower: Log,
    is_in_sync: bool,
    /// A proposed `AddRemote`: the remote end that it names, and the offset and epoch of its record.
    upload: Option<(usize, usize, u8)>,
    /// The log start of a proposed `TrimRemote`.
    trim: Option<usize>,
    /// The log as clients were promised it.
    promised: Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The follower leaves the ISR until the next [`Action::Copy`].
    Append,
    Copy,
    Upload,
    AgreeUpload,
    ApplyLocalRetention,
    DeleteRecord,
    AgreeTrim,
    Elect,
    Rewind(usize),
    EndRewind,
    /// The next step before leading.
    Align,
}

impl State {
    fn read(&self, offset: usize) -> u8 {
        let log = if offset < self.leader.start { &self.remote } else { &self.leader };
        log.records.get(offset).copied().unwrap_or(NONE)
    }

    fn has_record_since(&self, epoch: u8) -> bool {
        self.leader.records.iter().any(|record| *record >= epoch)
    }
}

impl Tiers {
    /// Explores all states. Returns a property that fails, with the way there, or one that was to be reached
    /// and was not.
    pub fn failure(self) -> Option<(&'static str, Vec<Action>)> {
        let mut found =
            self.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join().discoveries();
        let mut names = [SAME_LOG, STAYS_DELETED].into_iter();
        let failed = names.find_map(|name| Some((name, found.remove(name)?.into_actions())));
        failed.or_else(|| (!found.contains_key(REUSED)).then(|| (REUSED, Vec::new())))
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The offset that no upload or trim passes.
    fn bound(&self, state: &State) -> usize {
        let rewind = state.rewind.filter(|_| self.has(Rule::RewindHoldsUploads));
        rewind.map_or(RECORDS, |(_, offset)| offset).min(state.leader.end())
    }

    fn begin_epoch(&self, state: &mut State) {
        (state.epoch, state.leads) = (state.epoch + 1, false);
        if self.has(Rule::CurrentEpoch) {
            (state.upload, state.trim) = (None, None);
        }
    }

    fn align(&self, state: &mut State) {
        let local = &state.leader;
        let remote = &state.remote;
        let last_shared = (local.start.max(remote.start)..local.end().min(remote.end())).next_back();
        let differs = last_shared.is_some_and(|offset| local.records[offset] != remote.records[offset]);
        let restarts = local.end() < remote.end() && self.has(Rule::ReachesRemoteEnd)
            || differs && self.has(Rule::MatchesRemoteEpoch);
        match state.rewind {
            _ if restarts => state.leader = Log::empty_at(remote.end()),
            Some((_, offset)) if remote.end() > offset && self.has(Rule::RewindLowersEnd) => {
                state.remote.cut(offset)
            }
            Some((epoch, offset)) => {
                if local.start > offset || !state.has_record_since(epoch) {
                    state.leader.cut(offset);
                }
                state.leads = true;
            }
            None => state.leads = true,
        }
        if state.leads && std::mem::take(&mut state.is_unclean) {
            for offset in state.promised.end()..state.leader.end() {
                state.promised.records.push(state.read(offset));
            }
        }
    }
}

impl Model for Tiers {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { epoch: 1, leads: true, is_in_sync: true, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend([Action::AgreeUpload, Action::AgreeTrim]);
        actions.extend((state.epoch < LAST_EPOCH).then_some(Action::Elect));
        if !state.leads {
            return actions.push(Action::Align);
        }
        actions.extend([Action::Copy, Action::Upload, Action::ApplyLocalRetention]);
        actions.extend([Action::DeleteRecord, Action::EndRewind]);
        actions.extend((state.leader.end() < RECORDS).then_some(Action::Append));
        if state.epoch < LAST_EPOCH && !state.has_rewound {
            actions.extend((0..state.leader.end()).map(Action::Rewind));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let bound = self.bound(state);
        let mut state = state.clone();
        match action {
            Action::Append => {
                state.leader.records.push(state.epoch);
                state.promised.records.push(state.epoch);
                state.is_in_sync = false;
            }
            Action::Copy => (state.follower, state.is_in_sync) = (state.leader.clone(), true),
            Action::Upload => {
                let offset = (state.remote.end().max(state.leader.start)..bound).next()?;
                state.upload = Some((state.remote.end(), offset, state.leader.records[offset]));
            }
            Action::AgreeUpload => {
                let (after, offset, record) = state.upload.take()?;
                if after == state.remote.end() {
                    state.remote.records.resize(offset, NONE);
                    state.remote.records.push(record);
                }
            }
            Action::ApplyLocalRetention => {
                let uploaded = state.upload.filter(|_| !self.has(Rule::AgreedEnd));
                let end = uploaded.map_or(state.remote.end(), |(_, offset, _)| offset + 1);
                let first = (state.leader.start..end.min(bound)).next()?;
                state.leader.raise_start(first + 1);
            }
            Action::DeleteRecord => {
                let start = (state.remote.start..bound).next()? + 1;
                state.trim = Some(start);
                if !self.has(Rule::AgreedStart) {
                    state.promised.raise_start(start);
                }
            }
            Action::AgreeTrim => {
                let start = state.trim.take()?;
                state.remote.raise_start(start);
                state.promised.raise_start(start);
            }
            Action::Elect => {
                self.begin_epoch(&mut state);
                std::mem::swap(&mut state.leader, &mut state.follower);
                if !state.is_in_sync {
                    // An unclean election may lose only records that are not in the bucket.
                    state.is_unclean = true;
                    state.promised.cut(state.remote.end());
                }
            }
            Action::Rewind(offset) => {
                self.begin_epoch(&mut state);
                (state.rewind, state.has_rewound) = (Some((state.epoch, offset)), true);
                state.promised.cut(offset);
            }
            Action::EndRewind => {
                let (epoch, offset) = state.rewind.take()?;
                return (state.has_record_since(epoch) && offset <= state.leader.end()).then_some(state);
            }
            Action::Align => self.align(&mut state),
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAME_LOG, |_, state: &State| {
                let Log { start, records } = &state.promised;
                let read = (*start..state.leader.end()).map(|offset| state.read(offset));
                !state.leads || read.eq(records[*start..].iter().copied())
            }),
            Property::always(STAYS_DELETED, |_, state: &State| {
                !state.leads || state.promised.start <= state.remote.start.max(state.trim.unwrap_or(0))
            }),
            Property::sometimes(REUSED, |_, state: &State| {
                state.has_rewound && state.leads && state.leader.start > 1 && state.remote.records == [1, 2]
            }),
        ]
    }
}
