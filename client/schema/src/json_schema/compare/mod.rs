//! Decides whether a reader's schema accepts what a writer's schema allows, with the verdicts of Confluent's registry.
//!
//! Schemas may be recursive, so the result is a greatest fixed point. Every pair of subschemas counts as compatible
//! until its rules fail; then the pairs that relied on it are judged again. Nothing recurses.

mod collections;
mod combined;
mod rules;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use super::graph::{Graph, NodeId, ROOT};
use super::patterns::Pattern;
use super::shorten;
use crate::Policy;

/// The most steps of one comparison. A step is about one look at a pair of subschemas or at a property.
const STEPS_MAX: usize = 1_000_000;
/// The most problems that are listed.
const PROBLEMS_MAX: usize = 20;

/// Lists the reasons why `reader` does not accept everything that `writer` allows.
pub(super) fn problems(writer: &Graph, reader: &Graph, policy: Policy) -> Vec<String> {
    let mut comparison = Comparison {
        graphs: [writer, reader],
        policy,
        indexes: BTreeMap::new(),
        verdicts: Vec::new(),
        unjudged: Vec::new(),
        outdated: BTreeSet::new(),
        patterns: BTreeMap::new(),
        steps: 0,
    };
    let root = comparison.index(Pair {
        is_reversed: false,
        writer: writer.resolve(ROOT),
        reader: reader.resolve(ROOT),
    });
    // New pairs come first, so that a pair with many failing parts is judged again only once.
    while let Some(index) = comparison.unjudged.pop().or_else(|| comparison.outdated.pop_last()) {
        if comparison.verdicts[index].fits && !comparison.judge(index, false).fits {
            comparison.verdicts[index].fits = false;
            comparison.outdated.extend(std::mem::take(&mut comparison.verdicts[index].dependents));
        }
        if comparison.is_exhausted() {
            return vec![format!(
                "the schemas are too complex to compare in {STEPS_MAX} steps; use fewer alternatives and \
                 simpler patterns, or set the compatibility level NONE"
            )];
        }
    }
    if comparison.verdicts[root].fits { Vec::new() } else { comparison.explain(root) }
}

/// A subschema of the writer and one of the reader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pair {
    /// Whether the two schemas have changed roles, as they do inside `not`.
    is_reversed: bool,
    writer: NodeId,
    reader: NodeId,
}

struct Verdict {
    pair: Pair,
    fits: bool,
    /// The pairs that were judged on the assumption that this one fits.
    dependents: Vec<usize>,
}

struct Comparison<'a> {
    /// The writer's and the reader's.
    graphs: [&'a Graph; 2],
    policy: Policy,
    indexes: BTreeMap<Pair, usize>,
    verdicts: Vec<Verdict>,
    unjudged: Vec<usize>,
    outdated: BTreeSet<usize>,
    patterns: BTreeMap<&'a str, Option<Pattern>>,
    steps: usize,
}

/// The result of applying the rules to one pair.
struct Judgement {
    fits: bool,
    /// The reasons with their paths from the pair, if they are wanted.
    findings: Option<Vec<(String, Finding)>>,
}

enum Finding {
    /// A broken rule: its name in Confluent's registry, and a sentence.
    Problem(String, String),
    /// The index of a pair of parts that does not fit.
    Part(usize),
}

impl<'a> Comparison<'a> {
    fn is_exhausted(&self) -> bool {
        self.steps > STEPS_MAX
    }

    fn index(&mut self, pair: Pair) -> usize {
        *self.indexes.entry(pair).or_insert_with(|| {
            self.unjudged.push(self.verdicts.len());
            self.verdicts.push(Verdict { pair, fits: true, dependents: Vec::new() });
            self.verdicts.len() - 1
        })
    }

    fn judge(&mut self, index: usize, explains: bool) -> Judgement {
        let pair = self.verdicts[index].pair;
        let mut judge = Judge {
            writer: self.graphs[usize::from(pair.is_reversed)],
            reader: self.graphs[usize::from(!pair.is_reversed)],
            comparison: self,
            index,
            pair,
            judgement: Judgement { fits: true, findings: explains.then(Vec::new) },
        };
        judge.shapes();
        judge.judgement
    }

    /// Lists the problems of a pair that does not fit, outermost first, each pair of subschemas once.
    fn explain(&mut self, root: usize) -> Vec<String> {
        self.steps = 0;
        let mut problems = Vec::new();
        let mut seen = BTreeSet::from([root]);
        let mut pending = VecDeque::from([("#".to_owned(), root)]);
        while let Some((outer, index)) = pending.pop_front() {
            for (inner, finding) in self.judge(index, true).findings.unwrap_or_default() {
                let path = shorten(&format!("{outer}{inner}"));
                match finding {
                    Finding::Problem(..) if problems.len() == PROBLEMS_MAX => {
                        problems.push("there are more problems, which are not listed".to_owned());
                        return problems;
                    }
                    Finding::Problem(rule, text) => problems.push(format!("at {path}: {text} ({rule})")),
                    Finding::Part(part) if seen.insert(part) => pending.push_back((path, part)),
                    Finding::Part(_) => {}
                }
            }
            if self.is_exhausted() {
                break;
            }
        }
        if problems.is_empty() {
            problems
                .push("the reader's schema does not accept everything that the writer's allows".to_owned());
        }
        problems
    }
}

/// The path from a subschema to a keyword, or to one entry of a keyword.
#[derive(Clone, Copy)]
enum Location<'a> {
    Here,
    Keyword(&'a str),
    Name(&'a str, &'a str),
    Index(&'a str, usize),
}

impl fmt::Display for Location<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Here => Ok(()),
            Location::Keyword(keyword) => write!(f, "/{keyword}"),
            Location::Name(keyword, name) => {
                write!(f, "/{keyword}/{}", name.replace('~', "~0").replace('/', "~1"))
            }
            Location::Index(keyword, index) => write!(f, "/{keyword}/{index}"),
        }
    }
}

/// Applies the rules to one pair. A rule may only get stricter when a pair of parts turns out not to fit.
struct Judge<'a, 'b> {
    comparison: &'b mut Comparison<'a>,
    writer: &'a Graph,
    reader: &'a Graph,
    index: usize,
    pair: Pair,
    judgement: Judgement,
}

impl Judge<'_, '_> {
    /// Counts work, and returns whether the comparison may continue.
    fn spend(&mut self, steps: usize) -> bool {
        self.comparison.steps += steps.min(STEPS_MAX + 1);
        !self.comparison.is_exhausted()
    }

    fn is_strict(&self) -> bool {
        self.comparison.policy == Policy::Strict
    }

    /// Returns the index of a pair if it is known not to fit. Otherwise the current pair now relies on it.
    fn misfit(&mut self, pair: Pair) -> Option<usize> {
        self.comparison.steps += 1;
        let index = self.comparison.index(pair);
        let verdict = &mut self.comparison.verdicts[index];
        if verdict.fits {
            verdict.dependents.push(self.index);
        }
        (!verdict.fits).then_some(index)
    }

    fn parts(&self, writer: NodeId, reader: NodeId) -> Pair {
        Pair { writer: self.writer.resolve(writer), reader: self.reader.resolve(reader), ..self.pair }
    }

    /// Returns whether two parts fit, as far as is known.
    fn fits(&mut self, writer: NodeId, reader: NodeId) -> bool {
        self.misfit(self.parts(writer, reader)).is_none()
    }

    /// Demands that two parts fit, and returns whether they do.
    fn require(&mut self, location: Location<'_>, writer: NodeId, reader: NodeId) -> bool {
        let Some(part) = self.misfit(self.parts(writer, reader)) else { return true };
        self.note(location, || Finding::Part(part));
        false
    }

    fn refuse(&mut self, location: Location<'_>, rule: impl fmt::Display, text: impl fmt::Display) {
        self.note(location, || Finding::Problem(rule.to_string(), text.to_string()));
    }

    fn note(&mut self, location: Location<'_>, finding: impl FnOnce() -> Finding) {
        self.judgement.fits = false;
        if let Some(findings) = &mut self.judgement.findings {
            findings.push((location.to_string(), finding()));
        }
    }
}
