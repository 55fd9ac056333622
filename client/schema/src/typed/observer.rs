//! Reads a record repeatedly into one type, and finds the values that cause the type's errors.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::Error as _;

use super::Value;
use super::error::{Error, Rejection, logged};
use super::forms::Form;
use super::outline::Outline;
use super::plan::{Address, Blank, Open, Plan, Question};
use super::reader::Reader;

/// Most reads of a record while the type fails.
const READS_TO_REPAIR: usize = 4096;
/// Most reads of a large record while the type succeeds.
const READS_TO_CHECK: usize = 512;
/// The number of values that further reads may offer, which suffices for all checks of a small record.
const SPARE_VISITS: usize = 1 << 22;
/// Most items of a list that are tried one by one.
const SHORT_LIST: usize = 8;

/// The rejection of the usual blank.
pub(super) const BLANK: Rejection = Rejection::Blank(Blank::Newtype);

/// Reads a value of the type, and drops it. The search is thus compiled once for all types.
pub(super) type Read = fn(Reader<'_>) -> Result<(), Error>;

/// The observations of one read.
pub(super) struct Outcome {
    pub error: Option<Error>,
    pub rejections: Vec<Rejection>,
    pub open: Vec<Open>,
}

impl Outcome {
    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Whether both reads have the same verdict after as many errors, as when they select the same variants.
    pub(super) fn resembles(&self, other: &Outcome) -> bool {
        self.has_failed() == other.has_failed() && self.rejections.len() == other.rejections.len()
    }

    /// Whether the type has met the field that has a blank in this read, and is absent in the other.
    pub(super) fn has_met_field(&self, without_field: &Outcome) -> bool {
        let mut errors = self.rejections.iter().filter(|error| matches!(error, Rejection::Unspecified(_)));
        self.blanks() > 0 || errors.any(|error| !without_field.rejections.contains(error))
    }

    /// Returns how many types have looked at a blank.
    pub(super) fn blanks(&self) -> usize {
        self.rejections.iter().filter(|rejection| **rejection == BLANK).count()
    }
}

pub(super) struct Observer<'a> {
    pub outline: Outline<'a>,
    pub plan: Plan<'a>,
    read: Read,
    is_failing: bool,
    repairs: usize,
    checks: usize,
    /// The nodes that can cause each rejection under the plan of the last read.
    suspects: Option<BTreeMap<Rejection, Vec<usize>>>,
}

impl<'a> Observer<'a> {
    pub(super) fn new(root: &'a Value<'a>, read: Read) -> Self {
        Observer {
            outline: Outline::new(root),
            plan: Plan::default(),
            read,
            is_failing: false,
            repairs: 0,
            checks: 0,
            suspects: None,
        }
    }

    /// Returns whether reads remain for improving on `outcome`, and charges the next ones to that purpose.
    pub(super) fn may_improve(&mut self, outcome: &Outcome) -> bool {
        self.is_failing = outcome.has_failed();
        self.has_reads()
    }

    fn has_reads(&self) -> bool {
        if self.is_failing {
            self.repairs < READS_TO_REPAIR
        } else {
            self.checks < self.visits_to_check() / self.outline.nodes.len()
        }
    }

    /// Returns how many values the checks of a successful read may offer.
    pub(super) fn visits_to_check(&self) -> usize {
        self.outline.nodes.len().saturating_mul(READS_TO_CHECK).saturating_add(SPARE_VISITS)
    }

    /// Returns the plan in order to change it.
    pub(super) fn edit(&mut self) -> &mut Plan<'a> {
        self.suspects = None;
        &mut self.plan
    }

    pub(super) fn read(&mut self) -> Outcome {
        if self.is_failing {
            self.repairs += 1;
        } else {
            self.checks += 1;
        }
        let reader = Reader::new(self.outline.nodes[0].value, &self.plan);
        // A type may rely on the schema, and panic at a form that the record's JSON never has.
        let (result, rejections) = logged(|| {
            catch_unwind(AssertUnwindSafe(|| (self.read)(reader)))
                .unwrap_or_else(|_| Err(Error::custom("the type has panicked")))
        });
        Outcome { error: result.err(), rejections, open: self.plan.open.take() }
    }

    pub(super) fn set_form(&mut self, nodes: &[usize], form: Form) {
        for node in nodes {
            let content = self.outline.nodes[*node].content();
            let forms = &mut self.edit().forms;
            match form.of(content) {
                Some(value) => forms.insert(Address::of(content), value),
                None => forms.remove(&Address::of(content)),
            };
        }
    }

    /// Reads the record once with another form for some nodes.
    pub(super) fn read_as(&mut self, nodes: &[usize], form: Form) -> Outcome {
        self.set_form(nodes, form);
        let outcome = self.read();
        self.set_form(nodes, Form::Json);
        outcome
    }

    pub(super) fn ask(&mut self, question: Question) -> Outcome {
        self.plan.question = Some(question);
        let outcome = self.read();
        self.plan.question = None;
        outcome
    }

    /// Reads the record with a blank in the place of a node.
    pub(super) fn without_value(&mut self, node: usize) -> Outcome {
        self.ask(Question::Blanks(vec![(self.outline.nodes[node].address(), Blank::Newtype)]))
    }

    pub(super) fn without_fields(&mut self, nodes: &[usize]) -> Outcome {
        let addresses = nodes.iter().map(|node| self.outline.nodes[*node].address()).collect();
        self.ask(Question::Omitted(addresses))
    }

    /// Whether the type looks at the value of a node.
    pub(super) fn is_read(&mut self, node: usize) -> bool {
        self.without_value(node).blanks() > 0
    }

    /// Returns the nodes within which an error has arisen. Only a returned error has a path.
    pub(super) fn scope(&self, outcome: &Outcome, index: usize) -> Range<usize> {
        let returned = outcome.error.as_ref().filter(|_| index + 1 == outcome.rejections.len());
        let origin = returned.and_then(Error::origin).and_then(|origin| self.outline.find(origin));
        self.outline.subtree(origin.unwrap_or(0))
    }

    /// Returns the nodes that may have caused an error.
    pub(super) fn suspects(&mut self, outcome: &Outcome, index: usize) -> Vec<usize> {
        let rejection = outcome.rejections[index].kind();
        let scope = self.scope(outcome, index);
        let suspects = self.suspects.get_or_insert_with(|| suspects(&self.outline, &self.plan));
        let all = suspects.get(&rejection).into_iter().flatten();
        all.copied().filter(|node| scope.contains(node)).collect()
    }

    /// Returns the suspect that has caused an error.
    pub(super) fn culprit(&mut self, suspects: &[usize], index: usize) -> Option<usize> {
        match suspects {
            [only] => Some(*only),
            several => self.last_read(several, index),
        }
    }

    /// Returns the node that the type has looked at last before an error.
    pub(super) fn last_read(&mut self, nodes: &[usize], index: usize) -> Option<usize> {
        let mut last: Option<usize> = None;
        for node in self.narrow(nodes, index) {
            if !self.has_reads() {
                return None;
            }
            let blank = (self.outline.nodes[node].address(), Blank::Option);
            let alone = self.ask(Question::Blanks(vec![blank]));
            if alone.rejections.get(index) != Some(&Rejection::Blank(Blank::Option)) {
                continue;
            }
            if let Some(last) = last {
                let earlier = (self.outline.nodes[last].address(), Blank::Newtype);
                let both = self.ask(Question::Blanks(vec![earlier, blank]));
                if both.rejections.get(index) != Some(&BLANK) {
                    continue;
                }
            }
            last = Some(node);
        }
        last
    }

    /// Keeps one node of each long list: the last that the type has looked at before an error. Items are read in order.
    fn narrow(&mut self, nodes: &[usize], index: usize) -> Vec<usize> {
        let mut places: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for node in nodes {
            places.entry(self.outline.nodes[*node].place).or_default().push(*node);
        }
        let mut kept = Vec::new();
        for peers in places.into_values() {
            if peers.len() <= SHORT_LIST || !self.has_reads() {
                kept.extend(peers);
                continue;
            }
            let read = peers.partition_point(|peer| {
                let blank = (self.outline.nodes[*peer].address(), Blank::Option);
                let outcome = self.ask(Question::Blanks(vec![blank]));
                outcome
                    .rejections
                    .iter()
                    .take(index + 1)
                    .any(|error| *error == Rejection::Blank(Blank::Option))
            });
            kept.extend(peers[..read].last());
        }
        kept
    }

    /// Returns a field with a number that causes an error before the type has looked at it. serde's buffer treats each
    /// `i128` and `u128` so.
    pub(super) fn unsupported_field(&mut self, outcome: &Outcome, index: usize) -> Option<usize> {
        let mut places = BTreeSet::new();
        for number in self.scope(outcome, index) {
            let node = self.outline.nodes[number];
            if !matches!(node.content(), Value::Number(..)) || !places.insert(node.place) {
                continue;
            }
            if !self.has_reads() {
                return None;
            }
            if self.is_read(number) {
                continue;
            }
            let field = if node.field().is_some() { number } else { node.parent? };
            if self.without_fields(&[field]).rejections.get(index) != outcome.rejections.get(index) {
                return Some(field);
            }
        }
        None
    }
}

fn suspects(outline: &Outline, plan: &Plan) -> BTreeMap<Rejection, Vec<usize>> {
    let mut suspects: BTreeMap<Rejection, Vec<usize>> = BTreeMap::new();
    for (index, node) in outline.nodes.iter().enumerate() {
        let mut rejections = rejections_of(plan.offered(node.content()));
        // A parser reports a wrong form with only a message.
        if matches!(node.content(), Value::Bytes(_) | Value::Named { .. } | Value::Duration { .. }) {
            rejections.push(Rejection::Unspecified(0));
        }
        if let Value::Branch(branch) = node.value {
            if plan.shows_tag(node.value, branch) {
                rejections.extend([Rejection::Map, Rejection::of_text(&branch.member.name)]);
            }
            // A struct takes the tag for an unknown field.
            if branch.is_tagged && matches!(node.content(), Value::Record(_) | Value::Map(_)) {
                rejections.extend([Rejection::UnknownField, Rejection::Unspecified(0)]);
            }
        }
        for rejection in rejections {
            let nodes = suspects.entry(rejection).or_default();
            if nodes.last() != Some(&index) {
                nodes.push(index);
            }
        }
    }
    suspects
}

/// Returns the ways in which errors describe a value.
fn rejections_of(value: &Value) -> Vec<Rejection> {
    match value {
        Value::Null => vec![Rejection::Null],
        Value::Bool(value) => vec![Rejection::Bool(*value)],
        Value::Number(text, _) | Value::Coarse(text, _) => {
            let integer = text.parse().map(Rejection::Integer);
            let float = text.parse().map(|number: f64| Rejection::Float(number.to_bits()));
            integer.into_iter().chain(float).chain([Rejection::of_text(text)]).collect()
        }
        Value::Float(number) => vec![Rejection::Float(number.to_bits())],
        Value::List(_) | Value::Octets(_) => vec![Rejection::List],
        Value::Map(members) | Value::Record(members) => {
            let names = members.iter().flat_map(|member| [Some(&*member.name), member.json_name.as_deref()]);
            names.flatten().map(Rejection::of_text).chain([Rejection::Map]).collect()
        }
        other => other.text().map(Rejection::of_text).into_iter().collect(),
    }
}
