//! Finds the forms and names for a type that does not ask for them.
//!
//! The first read offers the record's JSON form. Its result stands if the type has raised no error and has left no
//! choice open, as a struct without serde's buffer does. Otherwise four steps follow:
//!
//! 1. A value that the type rejects is offered in its other forms, even if serde has discarded the error.
//! 2. A Protobuf field gets its other name if the type knows only that.
//! 3. If a rejected value has been dropped together with a flattened `Option`, the read fails.
//! 4. A type that accepts the JSON form with a wrong result gets the [exact](super::exact) form.
//!
//! The steps rely on which errors occur, and never on what their messages say.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;

use super::Value;
use super::error::{Error, Rejection, logged};
use super::exact::make_exact;
use super::forms::Form;
use super::observer::{BLANK, Observer, Outcome};
use super::plan::{Blank, Open, Plan, Question};
use super::reader::Reader;
use crate::DataError;

/// Most errors of an untagged enum's variants that a message explains.
const EXPLANATIONS_MAX: usize = 8;

pub(crate) fn deserialize<T: DeserializeOwned>(value: &Value) -> Result<T, DataError> {
    let plan = Plan::default();
    let (result, rejections) = logged(|| T::deserialize(Reader::new(value, &plan)));
    let open = plan.open.take();
    let (first, error) = match result {
        Ok(read) if rejections.is_empty() && open.is_empty() => return Ok(read),
        Ok(read) => (Some(read), None),
        Err(error) => (None, Some(error)),
    };
    let mismatch =
        |cause| DataError::Invalid(format!("the value does not fit {}: {cause}", std::any::type_name::<T>()));
    let mut search = Search::new(Observer::new(value, |reader| T::deserialize(reader).map(drop)));
    search.run(Outcome { error, rejections, open }).map_err(mismatch)?;
    let plan = &search.observer.plan;
    match first {
        Some(read) if plan.is_json_form() => Ok(read),
        _ => {
            let (result, _) = logged(|| T::deserialize(Reader::new(value, plan)));
            result.map_err(|error| mismatch(error.to_string()))
        }
    }
}

/// How a value is offered.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Offer {
    form: Form,
    is_retagged: bool,
}

impl Offer {
    const JSON: Offer = Offer::of(Form::Json);

    const fn of(form: Form) -> Offer {
        Offer { form, is_retagged: false }
    }
}

/// Which variants of an untagged enum must reject a value before it gets another form.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quorum {
    All,
    /// The last resort: a variant that accepts the value may fail for another reason.
    Any,
}

/// The result of step 1 for one value.
enum Verdict {
    /// The type does not get as far as the value.
    Unread,
    /// A variant of an untagged enum accepts the value as it is.
    Accepted,
    Repaired(Outcome),
    Rejected,
}

/// The part of a type that takes a field under its present name, from the weakest claim to the strongest. A flattened
/// map takes a field under any name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Taker {
    Nobody,
    /// It accepts any value, as a map of `serde_json::Value` does.
    Untyped,
    /// It accepts only some values.
    Typed,
    /// A struct that has a field of this name, and accepts the value.
    Struct,
}

struct Search<'a> {
    observer: Observer<'a>,
    /// The offers of the nodes that step 1 has changed.
    offers: BTreeMap<usize, Offer>,
    /// The nodes that the type has rejected in each form.
    rejected: BTreeSet<usize>,
}

impl<'a> Search<'a> {
    fn new(observer: Observer<'a>) -> Self {
        Search { observer, offers: BTreeMap::new(), rejected: BTreeSet::new() }
    }

    /// Leaves a plan with which the type reads the record, or returns why there is none.
    fn run(&mut self, first: Outcome) -> Result<(), String> {
        let mut outcome = self.settle(first, Quorum::All);
        if outcome.has_failed() && outcome.rejections.len() > 1 {
            outcome = self.settle(outcome, Quorum::Any);
        }
        if let Some(error) = &outcome.error {
            return Err(self.explain(error, &outcome));
        }
        if let Some(node) = self.dropped_value(&outcome) {
            let path = self.observer.outline.path(node);
            return Err(format!(
                "at {path}: a flattened part cannot read this value, and would be dropped; change the field's type, or \
                 read the part without #[serde(flatten)]"
            ));
        }
        make_exact(&mut self.observer, &outcome).map_err(|node| {
            let path = self.observer.outline.path(node);
            format!(
                "at {path}: the record is too large to check which form of this value the type needs; read it without \
                 serde's flatten, tag and untagged, or split the record"
            )
        })
    }

    /// Alternates steps 1 and 2, because each can lead the type to further values.
    fn settle(&mut self, mut outcome: Outcome, quorum: Quorum) -> Outcome {
        let mut examined = BTreeSet::new();
        while self.observer.may_improve(&outcome) {
            if let Some(repaired) = self.repair(&outcome, quorum, &mut examined) {
                outcome = repaired;
            } else if self.rename(&outcome) {
                examined.clear();
                outcome = self.observer.read();
            } else {
                break;
            }
        }
        outcome
    }

    /// Step 1: changes the form of one rejected value, and returns the new outcome.
    fn repair(
        &mut self,
        outcome: &Outcome,
        quorum: Quorum,
        examined: &mut BTreeSet<(usize, usize)>,
    ) -> Option<Outcome> {
        let mut settled = BTreeSet::new();
        for (index, rejection) in outcome.rejections.iter().enumerate() {
            if *rejection == Rejection::Null
                || settled.contains(rejection)
                || !self.observer.may_improve(outcome)
            {
                continue;
            }
            let variant = if quorum == Quorum::Any { index } else { 0 };
            let mut suspects = self.observer.suspects(outcome, index);
            suspects.retain(|node| !examined.contains(&(*node, variant)));
            if suspects.is_empty() && quorum == Quorum::All {
                settled.insert(*rejection);
            }
            let Some(node) = self.observer.culprit(&suspects, index) else { continue };
            let verdict = self.examine(node, outcome, index, quorum);
            if !matches!(verdict, Verdict::Unread) {
                examined.insert((node, variant));
            }
            match verdict {
                Verdict::Unread => {}
                Verdict::Repaired(repaired) => return Some(repaired),
                Verdict::Rejected => {
                    self.rejected.insert(node);
                }
                // The items of a list of untagged enums would each take a read.
                Verdict::Accepted if rejection.is_of_value() => {
                    examined.extend(self.observer.outline.peers(node).iter().map(|peer| (*peer, variant)));
                }
                Verdict::Accepted => {}
            }
        }
        None
    }

    fn examine(&mut self, node: usize, outcome: &Outcome, index: usize, quorum: Quorum) -> Verdict {
        // A read in which all variants reject the value takes the same course as a read with a blank.
        let blank = if quorum == Quorum::All { Some(self.observer.without_value(node)) } else { None };
        if let Some(blank) = &blank {
            if blank.blanks() == 0 {
                return Verdict::Unread;
            }
            if !self.is_rejected_like(node, outcome, blank) {
                return Verdict::Accepted;
            }
        }
        let current = self.offers.get(&node).copied().unwrap_or(Offer::JSON);
        for offer in self.offers_of(node) {
            if offer == current {
                continue;
            }
            self.offer(node, offer);
            let next = self.observer.read();
            let is_rejected = match &blank {
                Some(blank) => self.is_rejected_like(node, &next, blank),
                None => self.has_caused(node, &next, index),
            };
            if !is_rejected {
                return Verdict::Repaired(self.adopt(node, offer).unwrap_or(next));
            }
        }
        self.offer(node, current);
        Verdict::Rejected
    }

    fn offers_of(&self, node: usize) -> Vec<Offer> {
        let node = self.observer.outline.nodes[node];
        let forms =
            Form::OFFERS.into_iter().filter(|form| *form == Form::Json || form.of(node.content()).is_some());
        let mut offers: Vec<Offer> = forms.clone().map(Offer::of).collect();
        if matches!(node.value, Value::Branch(branch) if branch.is_tagged || branch.other.is_some()) {
            offers.extend(forms.map(|form| Offer { form, is_retagged: true }));
        }
        offers
    }

    fn offer(&mut self, node: usize, offer: Offer) {
        self.observer.set_form(&[node], offer.form);
        let address = self.observer.outline.nodes[node].address();
        let retagged = &mut self.observer.edit().retagged;
        if offer.is_retagged {
            retagged.insert(address);
        } else {
            retagged.remove(&address);
        }
    }

    /// Keeps an offer. The first one for a place also applies to the later items of a list, so that they need no read
    /// each; the outcome of that is returned.
    fn adopt(&mut self, node: usize, offer: Offer) -> Option<Outcome> {
        let peers = self.observer.outline.peers(node).to_vec();
        let is_first = peers.iter().all(|peer| !self.offers.contains_key(peer));
        self.offers.insert(node, offer);
        if !is_first || peers.last() == Some(&node) {
            return None;
        }
        for peer in peers.into_iter().filter(|peer| *peer > node) {
            self.offer(peer, offer);
            self.offers.insert(peer, offer);
        }
        Some(self.observer.read())
    }

    /// Whether each type that has rejected a blank in the place of a node has rejected the node's value too.
    fn is_rejected_like(&mut self, node: usize, outcome: &Outcome, blank: &Outcome) -> bool {
        outcome.resembles(blank)
            && blank.rejections.iter().enumerate().all(|(index, rejection)| {
                if *rejection == BLANK {
                    self.has_caused(node, outcome, index)
                } else {
                    *rejection == outcome.rejections[index]
                }
            })
    }

    fn has_caused(&mut self, node: usize, outcome: &Outcome, index: usize) -> bool {
        let Some(rejection) = outcome.rejections.get(index) else { return false };
        let mut suspects = self.observer.suspects(outcome, index);
        if suspects.is_empty() {
            // Only the parts of another form, such as octets, are no nodes.
            return rejection.is_of_value();
        }
        if !suspects.contains(&node) {
            return false;
        }
        // If the type gets past this node, it fails at the next suspect or at a later one in the same list.
        let nodes = &self.observer.outline.nodes;
        let mut places = BTreeSet::new();
        suspects
            .retain(|suspect| *suspect == node || *suspect > node && places.insert(nodes[*suspect].place));
        self.observer.culprit(&suspects, index) == Some(node)
    }

    /// Step 2: gives Protobuf's fields the names that the type knows. Returns whether a name has changed.
    fn rename(&mut self, outcome: &Outcome) -> bool {
        let outline = &self.observer.outline;
        let mut fields = BTreeMap::new();
        for open in &outcome.open {
            if let Open::Name(address) = open
                && let Some(node) = outline.find(*address)
            {
                // In a list, a variant without this field has stored null or a default.
                let value = outline.nodes[node].value;
                let rank = (matches!(value, Value::Null), is_default(value), node);
                let best = fields.entry(outline.nodes[node].place).or_insert(rank);
                *best = rank.min(*best);
            }
        }
        let fields: Vec<usize> = fields.into_values().map(|(_, _, node)| node).collect();
        if fields.is_empty() {
            return false;
        }
        let json_names = fields.iter().filter_map(|node| outline.nodes[*node].field()?.json_name.as_deref());
        let json_names: BTreeSet<&str> = json_names.collect();
        let misses_json_name = outcome
            .rejections
            .iter()
            .any(|rejection| matches!(rejection, Rejection::MissingField(name) if json_names.contains(name)));
        if outcome.has_failed() && misses_json_name && !self.observer.plan.has_json_names {
            let plan = self.observer.edit();
            plan.has_json_names = true;
            plan.renamed.clear();
            return true;
        }
        if !outcome.has_failed() && self.observer.ask(Question::OtherNames).rejections == outcome.rejections {
            return false;
        }
        let mut has_changed = false;
        for node in fields {
            if self.observer.may_improve(outcome) {
                has_changed |= self.choose_name(node, outcome.has_failed() && !has_changed);
            }
        }
        has_changed
    }

    /// Gives a field its other name if that is the better one, and returns whether it is.
    fn choose_name(&mut self, node: usize, is_failing: bool) -> bool {
        let current = self.taker(node);
        if current == Taker::Struct {
            return false;
        }
        self.swap_names(node);
        let other = self.taker(node);
        let is_better = if other == current && is_failing && !self.rejected.contains(&node) {
            other != Taker::Nobody && !self.observer.read().has_failed()
        } else {
            other > current
        };
        if !is_better {
            self.swap_names(node);
        }
        is_better
    }

    fn taker(&mut self, node: usize) -> Taker {
        let blank = self.observer.without_value(node);
        if blank.blanks() == 0 {
            let is_met = blank.has_met_field(&self.observer.without_fields(&[node]));
            return if is_met { Taker::Typed } else { Taker::Nobody };
        }
        let address = self.observer.outline.nodes[node].address();
        let repeated = self.observer.ask(Question::Repeated(address));
        if repeated.rejections.iter().any(|rejection| matches!(rejection, Rejection::DuplicateField(_))) {
            return Taker::Struct;
        }
        let option = self.observer.ask(Question::Blanks(vec![(address, Blank::Option)]));
        if option.rejections.contains(&Rejection::Blank(Blank::Option)) {
            Taker::Typed
        } else {
            Taker::Untyped
        }
    }

    fn swap_names(&mut self, node: usize) {
        for peer in self.observer.outline.peers(node).to_vec() {
            let address = self.observer.outline.nodes[peer].address();
            let renamed = &mut self.observer.edit().renamed;
            if !renamed.remove(&address) {
                renamed.insert(address);
            }
        }
    }

    /// Step 3: returns a value that a successful read has lost because of a discarded error.
    fn dropped_value(&mut self, outcome: &Outcome) -> Option<usize> {
        let mut has_checked = BTreeSet::new();
        for (index, rejection) in outcome.rejections.iter().enumerate() {
            if !has_checked.insert(*rejection) || !self.observer.may_improve(outcome) {
                continue;
            }
            let dropped = match rejection {
                Rejection::Null => self.value_behind_null(outcome, index),
                Rejection::Unspecified(_) => self.observer.unsupported_field(outcome, index),
                _ if rejection.is_of_value() => self.rejected_value(outcome, index),
                _ => None,
            };
            if let Some(node) = dropped
                && !self.has_fallback(node, outcome)
            {
                return Some(node);
            }
        }
        None
    }

    fn rejected_value(&mut self, outcome: &Outcome, index: usize) -> Option<usize> {
        let mut suspects = self.observer.suspects(outcome, index);
        // The fields of an absent part have their defaults, which the part need not accept.
        suspects.retain(|node| {
            self.rejected.contains(node) && !is_default(self.observer.outline.nodes[*node].value)
        });
        suspects.into_iter().find(|node| {
            let blank = self.observer.without_value(*node);
            blank.blanks() > 0 && self.is_rejected_like(*node, outcome, &blank)
        })
    }

    /// Returns a value that the type would read if the nulls beside it were absent. A flattened enum takes the first
    /// field that has the name of a variant, even if it is null.
    fn value_behind_null(&mut self, outcome: &Outcome, index: usize) -> Option<usize> {
        let nulls = self.observer.suspects(outcome, index);
        let without_nulls = self.observer.without_fields(&nulls);
        let outline = &self.observer.outline;
        // A struct misses the field that was null, so the whole part is absent.
        if let Some(Rejection::MissingField(name)) = without_nulls.rejections.get(index)
            && nulls.iter().any(|null| outline.nodes[*null].field().is_some_and(|field| field.name == *name))
        {
            return None;
        }
        let parents: BTreeSet<usize> = nulls.iter().filter_map(|null| outline.nodes[*null].parent).collect();
        let mut values: Vec<usize> =
            parents.into_iter().flat_map(|parent| outline.children(parent)).collect();
        values
            .retain(|node| outline.nodes[*node].field().is_some() && !is_default(outline.nodes[*node].value));
        let mut places = BTreeSet::new();
        values.retain(|node| places.insert(outline.nodes[*node].place));
        values.into_iter().find(|node| {
            if !self.observer.may_improve(outcome) || self.observer.is_read(*node) {
                return false;
            }
            let blank = self.observer.outline.nodes[*node].address();
            let blank = self.observer.ask(Question::BlankWithoutNulls(blank));
            blank.has_met_field(&self.observer.without_fields(&[&nulls[..], &[*node]].concat()))
        })
    }

    /// Whether an untagged enum around a node may have gone on to a variant that has no use for the node.
    fn has_fallback(&mut self, node: usize, outcome: &Outcome) -> bool {
        let mut ancestor = self.observer.outline.nodes[node].parent;
        while let Some(parent) = ancestor {
            // Each skipped variant costs an error, and one variant has succeeded. So with as many errors as variants,
            // that variant has discarded an error itself.
            let variants = self.observer.without_value(parent).blanks();
            if variants > 1 && outcome.rejections.len() != variants {
                return true;
            }
            ancestor = self.observer.outline.nodes[parent].parent;
        }
        false
    }

    /// Returns the message for a failed read. The path of an error ends where serde's buffer begins, so this adds the
    /// fields behind it.
    fn explain(&mut self, error: &Error, outcome: &Outcome) -> String {
        let Some(last) = outcome.rejections.len().checked_sub(1) else { return error.to_string() };
        if self.observer.scope(outcome, last).len() == 1 || !self.observer.may_improve(outcome) {
            return error.to_string();
        }
        if let Some(node) = self.locate(outcome, last) {
            return format!("at {}: {}", self.observer.outline.path(node), error.cause());
        }
        let mut details = Vec::new();
        for index in last.saturating_sub(EXPLANATIONS_MAX)..=last {
            let rejection = outcome.rejections[index];
            if index < last {
                if let Rejection::MissingField(name) = rejection {
                    details.push(format!("a variant misses `{name}`"));
                } else if let Some(node) = self.locate(outcome, index) {
                    details.push(format!("a variant rejects {}", self.observer.outline.path(node)));
                    continue;
                }
            }
            if let Rejection::Unspecified(_) = rejection {
                let nodes: Vec<usize> = self.observer.scope(outcome, index).skip(1).collect();
                if let Some(node) = self.observer.last_read(&nodes, index) {
                    details.push(format!("an error follows {}", self.observer.outline.path(node)));
                }
            }
        }
        details.dedup();
        if details.is_empty() { error.to_string() } else { format!("{error} ({})", details.join("; ")) }
    }

    /// Returns the node that has certainly caused an error.
    fn locate(&mut self, outcome: &Outcome, index: usize) -> Option<usize> {
        match outcome.rejections[index] {
            Rejection::Unspecified(_) => self.observer.unsupported_field(outcome, index),
            rejection if rejection.is_of_value() => {
                let suspects = self.observer.suspects(outcome, index);
                self.observer.culprit(&suspects, index)
            }
            _ => None,
        }
    }
}

/// Whether a value is the usual default of its type. That of a union is null.
fn is_default(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Value::Named { number: 0, .. } => true,
        Value::Number(text, _) => text.parse() == Ok(0.0),
        Value::Text(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.bytes.is_empty(),
        Value::List(items) => items.is_empty(),
        Value::Map(members) => members.is_empty(),
        _ => false,
    }
}
