//! Counts the steps of validating a record before the validator runs, because it cannot be interrupted.
//!
//! The count assumes that every subschema is applied wherever it may apply. A step is about one subschema on one value.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::graph::{Graph, NodeId, ROOT, Step};
use super::patterns::Width;

/// A record may take this many steps, and [`STEPS_PER_BYTE`] more for each byte of its JSON, up to [`MAX_STEPS`].
pub(super) const BASE_STEPS: usize = 4_000_000;
const STEPS_PER_BYTE: usize = 8;
const MAX_STEPS: usize = 32_000_000;
/// A shared subschema that takes fewer steps on a value is counted again instead of being remembered.
const REMEMBERED_MIN_STEPS: usize = 256;
/// The bytes of text that one step reads.
const BYTES_PER_STEP: usize = 32;

/// Returns the steps that a record with `bytes` of JSON may take.
pub(super) fn limit(bytes: usize) -> usize {
    bytes.saturating_mul(STEPS_PER_BYTE).saturating_add(BASE_STEPS).min(MAX_STEPS)
}

/// Returns the steps that copying, comparing or hashing `value` counts for.
pub(super) fn size(value: &Value) -> usize {
    1 + match value {
        Value::String(text) => text.len() / BYTES_PER_STEP,
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(members) => {
            members.iter().map(|(name, member)| name.len() / BYTES_PER_STEP + size(member)).sum()
        }
        _ => 0,
    }
}

/// The checks of one subschema, without those of the subschemas in it.
#[derive(Clone, Default)]
pub(super) struct Checks {
    /// Steps for the lists in the subschema, whatever the value is.
    lists: usize,
    /// Indexes into [`Graph::patterns`]: the pattern for a string, and those for the names of an object.
    pattern: Option<usize>,
    name_patterns: Vec<usize>,
    parses_text: bool,
    is_regex: bool,
    is_unique: bool,
}

impl Checks {
    /// Reads a subschema. `patterns` has the index of each pattern.
    pub(super) fn of(keywords: &Map<String, Value>, patterns: &BTreeMap<&str, usize>) -> Checks {
        let index = |pattern: &str| patterns.get(pattern).copied();
        let names = |list: &Value| if list.is_array() { size(list) } else { 1 };
        let entries = |keyword: &str| keywords.get(keyword).and_then(Value::as_object).into_iter().flatten();
        // The validator finds a string among strings by its hash.
        let is_searched = |values: &&Value| {
            !values.as_array().is_some_and(|all| all.iter().all(|one| one.is_string() || one.is_null()))
        };
        let compared =
            [keywords.get("enum").filter(is_searched), keywords.get("const"), keywords.get("required")];
        let dependencies = entries("dependencies").chain(entries("dependentRequired"));
        Checks {
            lists: compared.into_iter().flatten().map(size).sum::<usize>()
                + dependencies.map(|(_, list)| names(list)).sum::<usize>(),
            pattern: keywords.get("pattern").and_then(Value::as_str).and_then(index),
            name_patterns: entries("patternProperties").filter_map(|(pattern, _)| index(pattern)).collect(),
            parses_text: ["format", "contentEncoding", "contentMediaType"]
                .iter()
                .any(|keyword| keywords.contains_key(*keyword)),
            is_regex: keywords.get("format").is_some_and(|format| format == "regex"),
            is_unique: keywords.get("uniqueItems") == Some(&Value::Bool(true)),
        }
    }
}

/// A node with its edges sorted by what they apply to.
#[derive(Default)]
struct Plan {
    checks: Checks,
    /// Whether several edges lead here.
    is_shared: bool,
    same: Vec<NodeId>,
    named: BTreeMap<String, NodeId>,
    members: Vec<NodeId>,
    names: Vec<NodeId>,
    tuple: Vec<NodeId>,
    items: Vec<NodeId>,
}

/// The costs of one schema.
pub(super) struct Costs {
    plans: Vec<Plan>,
    widths: Vec<Width>,
}

impl Costs {
    pub(super) fn new(graph: &Graph) -> Costs {
        let mut users = vec![0_usize; graph.nodes.len()];
        users[ROOT] = 1;
        graph.nodes.iter().flat_map(|node| &node.edges).for_each(|(_, to)| users[*to] += 1);
        let plans = graph.nodes.iter().zip(users).map(|(node, users)| {
            let mut plan = Plan { checks: node.checks.clone(), is_shared: users > 1, ..Plan::default() };
            for (step, to) in &node.edges {
                match step {
                    Step::Same => plan.same.push(*to),
                    Step::Member(name) => _ = plan.named.insert(name.clone(), *to),
                    Step::Members => plan.members.push(*to),
                    Step::Names => plan.names.push(*to),
                    Step::Item(_) => plan.tuple.push(*to),
                    Step::Items => plan.items.push(*to),
                }
            }
            plan
        });
        Costs { plans: plans.collect(), widths: graph.patterns.iter().map(|text| Width::of(text)).collect() }
    }

    /// Returns the steps of validating `record`, or `None` if they exceed `limit`. It recurses as deep as the
    /// validator does.
    pub(super) fn count(&self, record: &Value, limit: usize) -> Option<usize> {
        let mut count = Count { costs: self, left: limit, own: 0, heaviest: 0, known: BTreeMap::new() };
        count.apply(ROOT, Part::of(record))?;
        Some(limit - count.left)
    }
}

/// A value of the record, or the name of a member.
#[derive(Clone, Copy)]
enum Part<'a> {
    Text(&'a str),
    Other(&'a Value),
}

impl<'a> Part<'a> {
    fn of(value: &'a Value) -> Self {
        if let Value::String(text) = value { Part::Text(text) } else { Part::Other(value) }
    }

    fn address(self) -> *const u8 {
        match self {
            Part::Text(text) => text.as_ptr(),
            Part::Other(value) => std::ptr::from_ref(value).cast(),
        }
    }
}

struct Count<'a> {
    costs: &'a Costs,
    left: usize,
    /// The steps of the current shared subschema, without those of the shared ones that it applies.
    own: usize,
    /// The largest `own` among the shared subschemas that the current one has applied.
    heaviest: usize,
    /// The steps of applying a shared subschema to a part again. Never iterated.
    known: BTreeMap<(NodeId, *const u8), usize>,
}

impl Count<'_> {
    fn spend(&mut self, steps: usize) -> Option<()> {
        self.left = self.left.checked_sub(steps)?;
        self.own += steps;
        Some(())
    }

    /// The validator remembers the verdict of a shared subschema only if it passed 16 references on the way. So a
    /// repetition takes at most 16 times the steps of the heaviest stretch between references, which count once here.
    fn apply(&mut self, id: NodeId, part: Part<'_>) -> Option<()> {
        let plan = &self.costs.plans[id];
        if !plan.is_shared {
            return self.keywords(plan, part);
        }
        let key = (id, part.address());
        let left = self.left;
        let own = self.own;
        let heaviest = self.heaviest;
        (self.own, self.heaviest) = (0, 0);
        if let Some(&again) = self.known.get(&key) {
            self.spend(again)?;
        } else {
            self.keywords(plan, part)?;
            if left - self.left >= REMEMBERED_MIN_STEPS {
                self.known.insert(key, self.own.max(self.heaviest));
            }
        }
        (self.own, self.heaviest) = (own, heaviest.max(self.heaviest).max(self.own));
        Some(())
    }

    fn keywords(&mut self, plan: &Plan, part: Part<'_>) -> Option<()> {
        self.spend(1 + plan.checks.lists)?;
        for &to in &plan.same {
            self.apply(to, part)?;
        }
        match part {
            Part::Text(text) => self.text(&plan.checks, text),
            Part::Other(Value::Object(members)) => self.object(plan, members),
            Part::Other(Value::Array(items)) => self.array(plan, items),
            Part::Other(_) => Some(()),
        }
    }

    fn text(&mut self, checks: &Checks, text: &str) -> Option<()> {
        self.spend(if checks.parses_text { text.len() } else { text.len() / BYTES_PER_STEP })?;
        if checks.is_regex {
            // The validator may parse the expression again for each escape in it.
            self.spend(text.len().saturating_mul(text.matches('\\').count()))?;
        }
        self.spend(checks.pattern.map_or(0, |index| self.costs.widths[index].steps(text)))
    }

    fn object(&mut self, plan: &Plan, members: &Map<String, Value>) -> Option<()> {
        self.spend(plan.named.len() / 8)?;
        for (name, member) in members {
            self.spend(1 + name.len() / BYTES_PER_STEP)?;
            for &index in &plan.checks.name_patterns {
                self.spend(self.costs.widths[index].steps(name))?;
            }
            for &to in &plan.names {
                self.apply(to, Part::Text(name))?;
            }
            for &to in plan.named.get(name).into_iter().chain(&plan.members) {
                self.apply(to, Part::of(member))?;
            }
        }
        Some(())
    }

    fn array(&mut self, plan: &Plan, items: &[Value]) -> Option<()> {
        if plan.checks.is_unique {
            self.spend(4 * items.iter().map(size).sum::<usize>())?;
        }
        for (&to, item) in plan.tuple.iter().zip(items) {
            self.apply(to, Part::of(item))?;
        }
        for &to in &plan.items {
            for item in items {
                self.apply(to, Part::of(item))?;
            }
        }
        Some(())
    }
}
