//! The connection rule for older transactional clients (`node/src/front/kafka/late_requests.rs` and `takeovers.rs`): one connection to one node,
//! whose image lags, and another node that coordinates the id whenever it is unfenced.
//!
//! The client gives the connection up with one request in it, which may arrive at any later time. It must be refused
//! once the client has changed the id elsewhere. Requests ahead of it arrive before it is given up, or while the node
//! is fenced.

use stateright::{Checker, Model, Property};

/// Entries of the metadata log.
const ENTRIES: usize = 5;
const SAFE: &str = "a request that was overtaken is refused";
const LIVE: &str = "a client that follows a takeover keeps its connection";

/// A rule that a search can disable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A connection has seen the changes up to a takeover.
    Takeover,
    /// It must have had other requests under the coordinator before.
    UsedBefore,
    /// These count only in periods that began after its own last change.
    AfterOwnChange,
    /// They do not count if the node was fenced then or since.
    NotFenced,
    /// An assumption about the client: the request that it gives up went to the coordinator, or to the connection of a
    /// change since which no node was fenced or unfenced.
    ClientFollows,
}

/// The model.
#[derive(Clone, Copy, Debug)]
pub struct Connections {
    /// The rule that is disabled.
    pub without: Option<Rule>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Period {
    start: usize,
    own_is_fenced: bool,
    other_is_fenced: bool,
    was_used: bool,
}

impl Period {
    fn coordinates(&self) -> bool {
        self.other_is_fenced && !self.own_is_fenced
    }
}

/// A state of the model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    index: usize,
    periods: Vec<Period>,
    /// Position of the period in the node's image.
    known: usize,
    /// Index of the id's last change, and of the last one through the connection.
    changed: usize,
    own: Option<usize>,
    /// Index at which the client sent the request that it has given up.
    given_up: Option<usize>,
}

/// A step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The node is fenced or unfenced.
    ToggleOwn,
    ToggleOther,
    SeeImage,
    /// The node reads another request from the connection.
    Use,
    ChangeHere,
    ChangeElsewhere,
    GiveUp,
}

impl Connections {
    /// Searches all states, and returns a property that does not hold.
    pub fn failure(self) -> Option<&'static str> {
        self.checker().threads(1).spawn_bfs().join().discoveries().into_keys().min()
    }

    fn obeys(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// Whether a request that arrives now takes effect. One that waits in the node meets only later changes.
    fn accepts(&self, state: &State) -> bool {
        let mut seen = state.own.unwrap_or(0);
        let mut counts = false;
        for period in &state.periods[..=state.known] {
            if period.own_is_fenced && self.obeys(Rule::NotFenced) {
                counts = false;
            } else if !period.coordinates() {
                counts |= (period.was_used || !self.obeys(Rule::UsedBefore))
                    && (Some(period.start) > state.own || !self.obeys(Rule::AfterOwnChange));
            } else if std::mem::take(&mut counts) && self.obeys(Rule::Takeover) {
                seen = seen.max(period.start);
            }
        }
        state.changed <= seen
    }
}

impl Model for Connections {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let first = |other_is_fenced| Period { other_is_fenced, ..Period::default() };
        [false, true].map(|fenced| State { periods: vec![first(fenced)], ..State::default() }).into()
    }

    fn actions(&self, _: &State, out: &mut Vec<Action>) {
        use Action::*;
        out.extend([ToggleOwn, ToggleOther, SeeImage, Use, ChangeHere, ChangeElsewhere, GiveUp]);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let now = *before.periods.last()?;
        let next = before.index + 1;
        let only_if = |holds: bool| holds.then_some(());
        match action {
            Action::ToggleOwn | Action::ToggleOther => {
                state.index = next;
                state.periods.push(Period {
                    start: next,
                    own_is_fenced: now.own_is_fenced ^ (action == Action::ToggleOwn),
                    other_is_fenced: now.other_is_fenced ^ (action == Action::ToggleOther),
                    was_used: false,
                });
            }
            Action::SeeImage => state.known = (before.known + 1).min(before.periods.len() - 1),
            Action::Use => {
                let period = &mut state.periods[before.known];
                period.was_used |= before.given_up.is_none() || period.own_is_fenced;
            }
            Action::ChangeHere => {
                only_if(before.given_up.is_none() && self.accepts(before))?;
                (state.index, state.changed, state.own) = (next, next, Some(next));
            }
            Action::ChangeElsewhere => (state.index, state.changed) = (next, next),
            Action::GiveUp => {
                let follows = now.coordinates() || before.own > Some(now.start);
                only_if(before.given_up.is_none() && (follows || !self.obeys(Rule::ClientFollows)))?;
                state.given_up = Some(before.index);
            }
        }
        (state != *before && state.index <= ENTRIES).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |model: &Self, state: &State| {
                state.given_up.is_none_or(|sent| state.changed <= sent || !model.accepts(state))
            }),
            Property::always(LIVE, |model: &Self, state: &State| {
                let [.., before, now] = state.periods[..=state.known] else { return true };
                let was_in_use = before.was_used && !before.own_is_fenced && state.own < Some(before.start);
                !(was_in_use && now.coordinates() && state.changed < now.start) || model.accepts(state)
            }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_with_all_rules_and_only_then() {
        assert_eq!(Connections { without: None }.failure(), None);
        assert_eq!(Connections { without: Some(Rule::Takeover) }.failure(), Some(LIVE));
        for rule in [Rule::UsedBefore, Rule::AfterOwnChange, Rule::NotFenced, Rule::ClientFollows] {
            assert_eq!(Connections { without: Some(rule) }.failure(), Some(SAFE), "{rule:?}");
        }
    }
}
