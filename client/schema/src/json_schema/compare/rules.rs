//! The rules for types, strings, numbers and lists of values.

use std::cmp::Ordering;

use serde_json::Number;

use super::{Judge, Location, Pair};
use crate::json_schema::graph::{Criterion, NumberShape, Range, Shape, StringShape};
use crate::json_schema::numbers;

/// The keywords of a lower and an upper limit, each with the beginning of its rules' names.
pub(super) type Limits = [(&'static str, &'static str); 2];

const LENGTH: Limits = [("minLength", "MIN_LENGTH"), ("maxLength", "MAX_LENGTH")];
const INCLUSIVE: Limits = [("minimum", "MINIMUM"), ("maximum", "MAXIMUM")];
const EXCLUSIVE: Limits =
    [("exclusiveMinimum", "EXCLUSIVE_MINIMUM"), ("exclusiveMaximum", "EXCLUSIVE_MAXIMUM")];

impl Judge<'_, '_> {
    pub(super) fn shapes(&mut self) {
        let writer = self.writer;
        let reader = self.reader;
        let old = &writer.nodes[self.pair.writer];
        let new = &reader.nodes[self.pair.reader];
        match (&old.shape, &new.shape) {
            (Shape::Nothing, _)
            | (_, Shape::Anything)
            | (Shape::Null, Shape::Null)
            | (Shape::Boolean, Shape::Boolean)
            | (Shape::Conditional, Shape::Conditional) => {}
            (Shape::String(old), Shape::String(new)) => self.strings(old, new),
            (Shape::Number(old), Shape::Number(new)) => self.numbers(old, new),
            (Shape::Object(old), Shape::Object(new)) => self.objects(old, new),
            (Shape::Array(old), Shape::Array(new)) => self.arrays(old, new),
            (Shape::Combined(old), Shape::Combined(new)) => self.combinations(old, new),
            (Shape::Const(old), Shape::Const(new)) => {
                if old != new {
                    self.refuse(
                        Location::Keyword("const"),
                        "ENUM_ARRAY_CHANGED",
                        "the reader demands another value",
                    );
                }
            }
            (Shape::Enum(old), Shape::Enum(new)) => {
                self.spend(old.len() + new.len());
                if let Some((_, value)) = old.iter().find(|(value, _)| !new.contains_key(*value)) {
                    let is_subset = new.keys().all(|value| old.contains_key(value));
                    let rule = if is_subset { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
                    self.refuse(
                        Location::Keyword("enum"),
                        rule,
                        format_args!("the reader lacks the value {value}"),
                    );
                }
            }
            (Shape::Not(old), Shape::Not(new)) => {
                let is_reversed = !self.pair.is_reversed;
                let reversed =
                    Pair { is_reversed, writer: reader.resolve(*new), reader: writer.resolve(*old) };
                if self.misfit(reversed).is_some() {
                    self.refuse(
                        Location::Keyword("not"),
                        "NOT_TYPE_EXTENDED",
                        "the reader excludes more values",
                    );
                }
            }
            _ if old.is_connect_bytes && new.is_connect_bytes => {}
            (old, new) => {
                if !self.fits_through_member(old, new) {
                    let text = format_args!("the writer has {}, the reader {}", noun(old), noun(new));
                    self.refuse(Location::Here, "TYPE_CHANGED", text);
                }
            }
        }
    }

    fn strings(&mut self, old: &StringShape, new: &StringShape) {
        self.range(LENGTH, &old.length, &new.length);
        let location = Location::Keyword("pattern");
        match (old.pattern, new.pattern) {
            (None, Some(_)) => self.refuse(location, "PATTERN_ADDED", "only the reader has a pattern"),
            (Some(old), Some(new)) if old != new => {
                self.refuse(location, "PATTERN_CHANGED", "the reader has another pattern");
            }
            _ => {}
        }
    }

    fn numbers(&mut self, old: &NumberShape, new: &NumberShape) {
        self.range(INCLUSIVE, &old.inclusive, &new.inclusive);
        self.range(EXCLUSIVE, &old.exclusive, &new.exclusive);
        let location = Location::Keyword("multipleOf");
        match (&old.multiple_of, &new.multiple_of) {
            (None, Some(new)) => {
                self.refuse(
                    location,
                    "MULTIPLE_OF_ADDED",
                    format_args!("only the reader demands multiples of {new}"),
                );
            }
            (Some(old), Some(new)) if self.spend(20) && !numbers::is_multiple(old, new) => {
                let rule = if numbers::is_multiple(new, old) {
                    "MULTIPLE_OF_EXPANDED"
                } else {
                    "MULTIPLE_OF_CHANGED"
                };
                self.refuse(
                    location,
                    rule,
                    format_args!("the reader demands multiples of {new}, the writer of {old}"),
                );
            }
            _ => {}
        }
        if new.is_integer && !old.is_integer {
            self.refuse(Location::Here, "TYPE_NARROWED", "the writer has a number, the reader an integer");
        }
    }

    /// Refuses limits that the reader adds or tightens.
    pub(super) fn range(&mut self, [min, max]: Limits, old: &Range, new: &Range) {
        self.limit(min, old.min.as_ref(), new.min.as_ref(), (Ordering::Greater, "INCREASED"));
        self.limit(max, old.max.as_ref(), new.max.as_ref(), (Ordering::Less, "DECREASED"));
    }

    fn limit(
        &mut self,
        (keyword, rule): (&str, &str),
        old: Option<&Number>,
        new: Option<&Number>,
        (tighter, change): (Ordering, &str),
    ) {
        let location = Location::Keyword(keyword);
        match (old, new) {
            (None, Some(new)) => {
                self.refuse(
                    location,
                    format_args!("{rule}_ADDED"),
                    format_args!("only the reader has the limit {new}"),
                );
            }
            (Some(old), Some(new)) if numbers::order(new, old) == tighter => {
                let text = format_args!("the reader's limit {new} is tighter than the writer's {old}");
                self.refuse(location, format_args!("{rule}_{change}"), text);
            }
            _ => {}
        }
    }
}

fn noun(shape: &Shape) -> &'static str {
    match shape {
        Shape::Anything => "any value",
        Shape::Nothing => "no value",
        Shape::Reference(_) => "a reference",
        Shape::Null => "null",
        Shape::Boolean => "a boolean",
        Shape::String(_) => "a string",
        Shape::Number(number) if number.is_integer => "an integer",
        Shape::Number(_) => "a number",
        Shape::Object(_) => "an object",
        Shape::Array(_) => "an array",
        Shape::Const(_) => "a constant",
        Shape::Enum(_) => "an enum",
        Shape::Not(_) => "a negation",
        Shape::Conditional => "a condition",
        Shape::Combined(combined) if combined.criterion == Criterion::All => "several constraints",
        Shape::Combined(_) => "several alternatives",
    }
}
