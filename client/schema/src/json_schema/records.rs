//! Validation of records, within bounds that the validator itself does not have.

use jsonschema::error::ValidationErrorKind;
use jsonschema::{ValidationError, Validator};
use serde_json::Value;

use super::cost::{self, Costs, size};
use super::documents::Documents;
use super::graph::{Graph, NodeId, ROOT, Shape, Step};
use super::patterns::{self, Pattern};
use super::{numbers, scopes, shorten};
use crate::json::{Json, MAX_DEPTH};

/// The most subschemas that may be applied one inside the other. The validator recurses for each.
const NESTING_MAX: usize = 400;
/// The most subschemas that may be compiled one inside the other. Without optimization, each takes 10 KiB of stack.
const COMPILED_NESTING_MAX: usize = 128;
/// How many references in a row the compiler follows on its stack.
const COMPILED_REFERENCES: usize = 8;
/// The longest path through a schema with `unevaluatedProperties` or `unevaluatedItems`. For these, the compiler
/// follows any number of references on its stack.
const UNEVALUATED_PATH_MAX: usize = 80;
/// The most steps for finding the place of a mismatch. Unlike the verdict, that search tries every alternative
/// again each time that it reaches it.
const EXPLANATION_MAX_STEPS: usize = 1_000_000;

/// Why a record is not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    /// The text names the place, as a JSON pointer, and the reason.
    #[error("{0}")]
    Invalid(String),
    /// It is unknown whether the record matches.
    #[error(
        "validating the record may take more than {0} steps; send a smaller record, or use fewer subschemas and \
         simpler patterns"
    )]
    TooManySteps(usize),
}

/// A compiled schema.
pub(super) struct RecordValidator {
    validator: Validator,
    costs: Costs,
    /// The deepest nesting of arrays and objects that stays within [`NESTING_MAX`].
    max_depth: usize,
}

impl RecordValidator {
    /// Compiles a schema, or says why records cannot be validated with it.
    pub(super) fn new(documents: &Documents, graph: &Graph) -> Result<RecordValidator, String> {
        documents.any_flaw().map_or(Ok(()), Err)?;
        let above: usize = graph.reference_levels.iter().take(COMPILED_REFERENCES).sum();
        let has_unevaluated = graph.nodes.iter().any(|node| match &node.shape {
            Shape::Object(object) => object.unevaluated.is_some(),
            Shape::Array(array) => array.unevaluated.is_some(),
            _ => false,
        });
        if has_unevaluated && longest_path(graph) > UNEVALUATED_PATH_MAX {
            return Err("it is too deep or too recursive for unevaluatedProperties and unevaluatedItems; use additionalProperties and items".to_owned());
        }
        if above + graph.nesting > COMPILED_NESTING_MAX {
            return Err("its subschemas are nested too deeply; move the inner ones to $defs".to_owned());
        }
        let max_depth = max_record_depth(graph)?;
        if !scopes::is_cheap_to_compile(graph) {
            return Err("its references and subschemas with an id reach each other in too many ways; move them to the $defs of one schema, without ids".to_owned());
        }
        let registry = documents.registry()?;
        let built = jsonschema::options()
            .offline()
            .with_registry(&registry)
            .with_base_uri(documents.base.as_str())
            .with_pattern_options(patterns::options(graph.patterns.len()))
            .build(&documents.root);
        built.map(|validator| RecordValidator { validator, costs: Costs::new(graph), max_depth }).map_err(
            |error| match graph
                .patterns
                .iter()
                .find(|pattern| Pattern::new(pattern, graph.patterns.len()).is_none())
            {
                Some(pattern) => format!(
                    "the pattern '{}' has look-around or back references, is too large, or is not valid in ECMA 262; use a simpler one",
                    shorten(pattern)
                ),
                None => shorten(&error.to_string()),
            },
        )
    }

    /// Checks a record whose text has `bytes`.
    pub(super) fn validate(&self, graph: &Graph, record: &Json, bytes: usize) -> Result<(), Refusal> {
        if self.max_depth < MAX_DEPTH && depth(record) > self.max_depth {
            return Err(Refusal::Invalid(format!(
                "the record is nested deeper than {} levels, the limit for this schema",
                self.max_depth
            )));
        }
        let value = numbers::to_value(record).map_err(Refusal::Invalid)?;
        let limit = cost::limit(bytes);
        let steps = self.costs.count(&value, limit).ok_or(Refusal::TooManySteps(limit))?;
        if self.validator.is_valid(&value) {
            return Ok(());
        }
        let is_cheap = steps <= cost::BASE_STEPS && is_cheap_to_explain(graph, &value);
        let error = is_cheap.then(|| self.validator.validate(&value).err()).flatten();
        Err(Refusal::Invalid(match error {
            Some(error) => describe(&error),
            None => "the record does not match the schema, which has too many alternatives to name the place"
                .to_owned(),
        }))
    }
}

/// Names the place and the reason of a mismatch. Of several alternatives, it takes the one that matched furthest.
pub(super) fn describe(mut error: &ValidationError<'_>) -> String {
    let progress = |error: &ValidationError<'_>| {
        let is_other_type = matches!(error.kind(), ValidationErrorKind::Type { .. });
        (error.instance_path().as_str().matches('/').count(), !is_other_type)
    };
    while let ValidationErrorKind::AnyOf { context } | ValidationErrorKind::OneOfNotValid { context } =
        error.kind()
    {
        let firsts = || context.iter().filter_map(|errors| errors.first());
        let furthest = firsts().map(progress).max();
        let mut best = firsts().filter(|error| Some(progress(error)) == furthest);
        match (best.next(), best.next()) {
            (Some(only), None) => error = only,
            _ => break,
        }
    }
    let reason = shorten(&error.masked_with("the value").to_string());
    match error.instance_path().as_str() {
        "" => format!("at the top level: {reason}"),
        path => format!("at {}: {reason}", shorten(path)),
    }
}

fn depth(value: &Json) -> usize {
    match value {
        Json::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Json::Object(members) => 1 + members.iter().map(|member| depth(&member.1)).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns the deepest nesting of a record for which no path through the schema exceeds [`NESTING_MAX`].
fn max_record_depth(graph: &Graph) -> Result<usize, String> {
    let order = innermost_first(graph)?;
    // The longest path from each node for a value that is one level less deep.
    let mut shallower = vec![0; graph.nodes.len()];
    for depth in 0..=MAX_DEPTH {
        let mut longest = vec![0; graph.nodes.len()];
        for &id in &order {
            let onward = graph.nodes[id].edges.iter().map(|(step, to)| match step {
                Step::Same => longest[*to],
                _ => shallower[*to],
            });
            longest[id] = 1 + onward.max().unwrap_or(0);
        }
        if longest[ROOT] > NESTING_MAX {
            return depth
                .checked_sub(1)
                .ok_or_else(|| format!("more than {NESTING_MAX} subschemas apply one inside the other"));
        }
        if longest == shallower {
            break;
        }
        shallower = longest;
    }
    Ok(MAX_DEPTH)
}

/// Returns an upper bound for the length of a path that visits no node twice. It is exact without cycles.
fn longest_path(graph: &Graph) -> usize {
    let mut users = vec![Vec::new(); graph.nodes.len()];
    for (id, node) in graph.nodes.iter().enumerate() {
        node.edges.iter().for_each(|(_, to)| users[*to].push(id));
    }
    let mut open: Vec<usize> = graph.nodes.iter().map(|node| node.edges.len()).collect();
    let mut heights = vec![1; graph.nodes.len()];
    let mut finished: Vec<NodeId> = (0..graph.nodes.len()).filter(|id| open[*id] == 0).collect();
    let mut longest = 0;
    while let Some(id) = finished.pop() {
        longest = longest.max(heights[id]);
        for &user in &users[id] {
            heights[user] = heights[user].max(heights[id] + 1);
            open[user] -= 1;
            finished.extend((open[user] == 0).then_some(user));
        }
    }
    // The nodes that remain lead to a cycle, and a path may visit all of them.
    longest + open.iter().filter(|edges| **edges > 0).count()
}

/// Orders the nodes so that each follows those that it applies to the same value.
fn innermost_first(graph: &Graph) -> Result<Vec<NodeId>, String> {
    let inner =
        |id: NodeId| graph.nodes[id].edges.iter().filter(|edge| edge.0 == Step::Same).map(|edge| edge.1);
    let mut users = vec![0_usize; graph.nodes.len()];
    (0..graph.nodes.len()).flat_map(inner).for_each(|to| users[to] += 1);
    let mut order: Vec<NodeId> = (0..graph.nodes.len()).filter(|id| users[*id] == 0).collect();
    let mut next = 0;
    while let Some(&id) = order.get(next) {
        next += 1;
        for to in inner(id) {
            users[to] -= 1;
            if users[to] == 0 {
                order.push(to);
            }
        }
    }
    if order.len() < graph.nodes.len() {
        return Err("it refers to itself without going into a property or an item".to_owned());
    }
    order.reverse();
    Ok(order)
}

/// Returns whether applying every subschema wherever it may apply takes at most [`EXPLANATION_MAX_STEPS`].
fn is_cheap_to_explain(graph: &Graph, record: &Value) -> bool {
    // Each entry has the length of the value's path, which the validator copies into every mismatch.
    let mut pending = vec![(ROOT, record, 0)];
    let mut steps = 0;
    while let Some((id, value, path)) = pending.pop() {
        steps += path / 32;
        for (step, to) in &graph.nodes[id].edges {
            let before = pending.len();
            match (step, value) {
                (Step::Same, _) => pending.push((*to, value, path)),
                (Step::Member(name), _) => {
                    pending.extend(value.get(name).map(|member| (*to, member, path + name.len())))
                }
                (Step::Members | Step::Names, Value::Object(members)) => {
                    pending.extend(members.iter().map(|(name, member)| (*to, member, path + name.len())));
                }
                (Step::Item(at), _) => pending.extend(value.get(*at).map(|item| (*to, item, path + 2))),
                (Step::Items, Value::Array(items)) => {
                    pending.extend(items.iter().map(|item| (*to, item, path + 2)))
                }
                _ => {}
            }
            // The mismatch of an alternative holds a copy of the value.
            steps += if *step == Step::Same { 4 + size(value) } else { 1 + pending.len() - before };
            if steps > EXPLANATION_MAX_STEPS {
                return false;
            }
        }
    }
    steps <= EXPLANATION_MAX_STEPS
}
