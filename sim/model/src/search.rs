//! Breadth-first search through all states within the bounds, and random walks if there are too many.

use crate::model::Replication;
use crate::rules::Rules;
use crate::scenarios;
use crate::state::{Action, State};
use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub struct Report {
    pub unique: usize,
    pub generated: usize,
    pub depth: usize,
    /// The search covered all states and did not stop at its limit.
    pub complete: bool,
    pub failure: Option<Failure>,
    pub reached: BTreeSet<&'static str>,
}

/// A property that does not hold, and the steps that led to the state.
pub struct Failure {
    pub property: &'static str,
    pub actions: Vec<Action>,
    pub state: State,
}

/// Searches all states, or the first `limit` that are generated.
pub fn exhaust(rules: Rules, scenario: &str, limit: usize) -> Report {
    let model = Replication { rules, bounds: scenarios::bounds(scenario) };
    let properties = model.properties().into_iter().map(|each| (each, AtomicBool::new(false))).collect();
    let checker = CombinedModel { model, properties }
        .checker()
        .threads(1)
        .finish_when(HasDiscoveries::AnyFailures)
        .target_state_count(limit)
        .spawn_bfs()
        .join();
    let failure = checker.discoveries().into_values().next().map(|path| {
        let state = path.last_state().clone();
        let property = checker.model().check(&state).expect("a property fails in this state");
        Failure { property, actions: path.into_actions(), state }
    });
    let reached = checker.model().properties.iter().filter(|(_, reached)| reached.load(Relaxed));
    Report {
        unique: checker.unique_state_count(),
        generated: checker.state_count(),
        depth: checker.max_depth(),
        complete: checker.state_count() < limit,
        failure,
        reached: reached.map(|(property, _)| property.name).collect(),
    }
}

/// The model with all its properties as one. In each state, stateright looks up the name of each property in
/// a concurrent map, which would take a third of the time.
struct CombinedModel {
    model: Replication,
    /// Each property, and whether it is an event that was reached.
    properties: Vec<(Property<Replication>, AtomicBool)>,
}

impl CombinedModel {
    /// Notes the events that this state reaches, and returns the first property that fails in it.
    fn check(&self, state: &State) -> Option<&'static str> {
        for (property, reached) in self.properties.iter().filter(|(_, reached)| !reached.load(Relaxed)) {
            let holds = (property.condition)(&self.model, state);
            match property.expectation {
                Expectation::Always if holds => {}
                Expectation::Always => return Some(property.name),
                Expectation::Sometimes => reached.store(holds, Relaxed),
                Expectation::Eventually => unreachable!("the model has no liveness properties"),
            }
        }
        None
    }
}

impl Model for CombinedModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        self.model.init_states()
    }

    fn actions(&self, state: &State, out: &mut Vec<Action>) {
        self.model.actions(state, out);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.model.next_state(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::<Self>::always("all", |model, state| model.check(state).is_none())]
    }
}

pub struct Walks {
    pub walks: usize,
    pub steps: usize,
    pub longest: usize,
    pub failure: Option<Failure>,
    /// Number of states in which each event was reached.
    pub reached: BTreeMap<&'static str, usize>,
}

/// Takes random walks of at most 400 steps until `limit` steps are taken. The simulation of stateright is not
/// used because it miscounts actions without effect when it rebuilds a path.
pub fn walk(rules: Rules, scenario: &str, limit: usize, seed: u64) -> Walks {
    const LONGEST: usize = 400;
    let model = Replication { rules, bounds: scenarios::bounds(scenario) };
    let properties = model.properties();
    let mut out = Walks { walks: 0, steps: 0, longest: 0, failure: None, reached: BTreeMap::new() };
    let mut random = seed | 1;
    let mut enabled = vec![];
    while out.steps < limit {
        out.walks += 1;
        let mut state = model.init_states().remove(0);
        let mut actions = vec![];
        while actions.len() < LONGEST {
            enabled.clear();
            model.actions(&state, &mut enabled);
            let next = std::iter::from_fn(|| {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                let chosen = (!enabled.is_empty()).then(|| (random % enabled.len() as u64) as usize)?;
                Some(enabled.swap_remove(chosen))
            })
            .find_map(|action| Some((model.next_state(&state, action.clone())?, action)));
            let Some((next, action)) = next else { break };
            state = next;
            actions.push(action);
            out.steps += 1;
            for property in &properties {
                let holds = (property.condition)(&model, &state);
                match property.expectation {
                    Expectation::Always if !holds => {
                        out.failure = Some(Failure { property: property.name, actions, state });
                        return out;
                    }
                    Expectation::Sometimes if holds => *out.reached.entry(property.name).or_insert(0) += 1,
                    _ => {}
                }
            }
        }
        out.longest = out.longest.max(actions.len());
    }
    out
}
