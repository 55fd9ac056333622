//! Gives the exact form to types that accept two forms of a value.
//!
//! Decimal types accept an `f64`, and byte buffers accept base64, each with a wrong result. Each value is checked on
//! its own, because the items of a list may be different variants.

use std::collections::{BTreeMap, BTreeSet};

use super::error::Rejection;
use super::excerpt::{ARRAY_LENGTH_MAX, Excerpts};
use super::forms::Form;
use super::observer::{Observer, Outcome};
use super::outline::Outline;
use super::plan::Open;
use super::reader::survives_as_number;
use super::{NumberKind, Value};

/// The longest list that each round of checks leaves whole. A value passes to the next round if its type objects to
/// the excerpt, as an array of a fixed length does.
const LIST_LENGTHS: [usize; 3] = [4, ARRAY_LENGTH_MAX, usize::MAX];

/// Adds the exact forms to the plan. If the record is too large for that, the error is the first unchecked node.
///
/// A large tree of plain `f64` must stay readable. So half of the work is kept for fields that were not checked yet, and
/// a field that has never needed another form keeps its JSON form from then on.
pub(super) fn make_exact(observer: &mut Observer, whole: &Outcome) -> Result<(), usize> {
    let open = whole.open.iter().filter_map(|open| match open {
        Open::Form(address) => observer.outline.find(*address),
        Open::Name(_) => None,
    });
    let open: BTreeSet<usize> = open.collect();
    let nodes: Vec<usize> = open.iter().copied().collect();
    let mut groups: Vec<&[usize]> = nodes.chunk_by(|a, b| have_one_type(&observer.outline, *a, *b)).collect();
    let usual: BTreeSet<Rejection> = whole.rejections.iter().copied().collect();
    let visits_for_all = observer.plan.visits.get().saturating_add(observer.visits_to_check());
    let visits_max = visits_for_all.saturating_add(observer.visits_to_check());
    let mut needs_form_by_field: BTreeMap<&str, bool> = BTreeMap::new();
    let mut forms = Vec::new();
    for length_max in LIST_LENGTHS {
        if groups.is_empty() {
            break;
        }
        let excerpts = Excerpts::new(&observer.outline, &open, length_max);
        observer.edit().hidden = excerpts.runs();
        let mut excerpt: Option<Outcome> = None;
        for group in std::mem::take(&mut groups) {
            let field = observer.outline.nodes[group[0]].field().map_or("", |member| &member.name);
            let visits = observer.plan.visits.get();
            if visits > visits_for_all && needs_form_by_field.get(field) == Some(&false) {
                continue;
            }
            if visits > visits_max {
                return Err(group[0]);
            }
            let revealed = excerpts.reveal(&observer.outline, group[0], group[group.len() - 1]);
            if !observer.plan.hidden.is_empty() && (excerpt.is_none() || revealed != observer.plan.revealed) {
                observer.edit().revealed = revealed;
                excerpt = Some(observer.read());
            }
            let before = excerpt.as_ref().unwrap_or(whole);
            let objects = excerpt.as_ref().is_some_and(|excerpt| {
                excerpt.has_failed() || !excerpt.rejections.iter().all(|error| usual.contains(error))
            });
            if objects {
                groups.push(group);
                continue;
            }
            let known_forms = forms.len();
            match observer.outline.nodes[group[0]].content() {
                Value::Record(_) | Value::Map(_) => remove_ignored_tag(observer, group[0]),
                Value::Bytes(_) if needs_octets(observer, group) => {
                    forms.push((group.to_vec(), Form::Native))
                }
                Value::Bytes(_) => {}
                _ => forms.extend(form_of_numbers(observer, group, before)),
            }
            *needs_form_by_field.entry(field).or_default() |= forms.len() > known_forms;
        }
        observer.edit().hidden.clear();
    }
    for (nodes, form) in forms {
        observer.set_form(&nodes, form);
    }
    Ok(())
}

/// Whether two nodes are numbers or bytes in one list that is too long for a tuple.
fn have_one_type(outline: &Outline, a: usize, b: usize) -> bool {
    let [a, b] = [outline.nodes[a], outline.nodes[b]];
    let parent = a.parent.map(|parent| outline.nodes[parent].content());
    let is_long_list = matches!(parent, Some(Value::List(items)) if items.len() > ARRAY_LENGTH_MAX);
    is_long_list && a.parent == b.parent && a.place == b.place && !matches!(a.content(), Value::Record(_))
}

/// Returns the numbers that need another form, and that form.
fn form_of_numbers(observer: &mut Observer, nodes: &[usize], before: &Outcome) -> Option<(Vec<usize>, Form)> {
    let outline = &observer.outline;
    let is_decimal = matches!(outline.nodes[nodes[0]].content(), Value::Number(_, NumberKind::Decimal));
    let mut long = nodes.to_vec();
    long.retain(|node| match outline.nodes[*node].content() {
        Value::Number(text, _) | Value::Coarse(text, _) => !survives_as_number(text),
        _ => false,
    });
    // If the digits survive in an `f64`, only a type that expands its binary value needs them.
    let test = if is_decimal || !long.is_empty() { Form::Digits } else { Form::ExactNumber };
    let exact = observer.read_as(nodes, test);
    let is_same_variant = exact.resembles(before);
    if exact.has_failed() || !is_same_variant && !is_decimal {
        return None;
    }
    let listed = observer.read_as(nodes, Form::Listed);
    if listed.resembles(&exact) {
        // A type that accepts anything gets the JSON form, unless that would lose the digits of a decimal.
        return (is_decimal && is_same_variant).then_some((long, Form::Text));
    }
    if test == Form::ExactNumber {
        let digits = observer.read_as(nodes, Form::Digits);
        // An earlier variant for strings would take the digits.
        let form = if digits.resembles(before) { Form::Digits } else { Form::ExactNumber };
        return (!digits.has_failed()).then(|| (nodes.to_vec(), form));
    }
    // Another variant of an untagged enum gets the digits if it is a decimal type. A variant for strings gets them only
    // if the variant for the number would alter them.
    let needs_digits = is_same_variant
        || !observer.read_as(nodes, Form::Utf8).resembles(&exact)
        || !long.is_empty() && exact.rejections.len() < before.rejections.len()
        || !listed.resembles(before) && observer.read_as(nodes, Form::ExactNumber).resembles(before);
    needs_digits.then(|| (nodes.to_vec(), Form::Digits))
}

/// Whether a type accepts bytes as octets. It may be a later variant of an untagged enum.
fn needs_octets(observer: &mut Observer, nodes: &[usize]) -> bool {
    let octets = observer.read_as(nodes, Form::Native);
    // A list of strings is rejected, unless a type accepts anything or the bytes are dropped.
    !octets.has_failed() && !observer.read_as(nodes, Form::Listed).resembles(&octets)
}

/// Removes the tag of a union's record if a struct without required fields ignores the tag, and all behind it.
fn remove_ignored_tag(observer: &mut Observer, node: usize) {
    let fields = observer.outline.children(node);
    if fields.iter().any(|field| observer.is_read(*field)) {
        return;
    }
    let address = observer.outline.nodes[node].address();
    observer.edit().retagged.insert(address);
    if !fields.iter().any(|field| observer.is_read(*field)) {
        observer.edit().retagged.remove(&address);
    }
}
