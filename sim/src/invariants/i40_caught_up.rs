//! I40: 30 s after both linked clusters have recovered, nothing is behind. Source: the rule that faults only cost time.
//!
//! Like I19, the run polls these checks one after the other, and each has the whole time limit. Every topic has its final
//! state in both clusters, and the copy has every partition, the records that the open cluster had, and its log start. In
//! the end the log ends and the offsets of the group are equal too, the status shows nothing behind or stopped, and
//! `verify` compares records and finds no difference, and nothing lacking.

use crate::history::Tp;
use crate::observe::{Direction, ImageView};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// Name in reported violations.
pub const NAME: &str = "I40-caught-up";
/// A connection that has lost data in a fault stays silent until a call times out, which takes 10 to 20 s.
pub const WITHIN: Duration = Duration::from_secs(30);

/// Checks that each of these topics has this state; `None`: that it belongs to no link.
///
/// # Errors
/// Describes the first deviation.
pub fn all_in_state<'a>(
    image: &ImageView,
    topics: impl IntoIterator<Item = &'a str>,
    wanted: Option<Direction>,
) -> Result<(), String> {
    let mut states = topics.into_iter().map(|topic| (topic, image.links.topics.get(topic).copied()));
    match states.find(|(_, state)| *state != wanted) {
        Some((topic, state)) => Err(format!("{topic} is {state:?} instead of {wanted:?}")),
        None => Ok(()),
    }
}

/// Checks that the log starts and high watermarks of the copy have reached the `wanted` ones.
///
/// # Errors
/// Describes the first deviation.
pub fn reached(copy: &BTreeMap<Tp, Range<i64>>, wanted: &BTreeMap<Tp, Range<i64>>) -> Result<(), String> {
    let is_behind = |(tp, wanted): &(&Tp, &Range<i64>)| {
        copy.get(*tp).is_none_or(|has| has.start < wanted.start || has.end < wanted.end)
    };
    match wanted.iter().find(is_behind) {
        Some((tp, wanted)) => Err(format!("the copy of {tp} has {:?} instead of {wanted:?}", copy.get(tp))),
        None => Ok(()),
    }
}

/// Checks that the high watermarks of the copy are those of the open cluster, and not higher.
///
/// # Errors
/// Describes the first deviation.
pub fn same_ends(copy: &BTreeMap<Tp, Range<i64>>, open: &BTreeMap<Tp, Range<i64>>) -> Result<(), String> {
    let ends = |tp: &Tp| [copy, open].map(|logs| logs.get(tp).map(|bounds| bounds.end));
    match copy.keys().chain(open.keys()).map(|tp| (tp, ends(tp))).find(|(_, [has, wanted])| has != wanted) {
        Some((tp, [has, wanted])) => Err(format!("the copy of {tp} ends at {has:?} instead of {wanted:?}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::tp;
    use super::*;

    #[test]
    fn a_copy_is_behind_if_it_lacks_a_partition_an_end_or_a_start() {
        let wanted = [(tp(), 2..5)].into();
        reached(&[(tp(), 2..6)].into(), &wanted).unwrap();
        for copy in [[].into(), [(tp(), 2..4)].into(), [(tp(), 1..5)].into()] {
            reached(&copy, &wanted).unwrap_err();
        }
    }

    #[test]
    fn in_the_end_a_copy_must_not_be_longer() {
        let open = [(tp(), 2..5)].into();
        same_ends(&[(tp(), 0..5)].into(), &open).unwrap();
        same_ends(&[(tp(), 2..6)].into(), &open).unwrap_err();
        same_ends(&[].into(), &open).unwrap_err();
    }

    #[test]
    fn every_topic_must_have_the_state() {
        let mut image = ImageView::default();
        image.links.topics.insert("t".into(), Direction::Open);
        all_in_state(&image, ["t"], Some(Direction::Open)).unwrap();
        all_in_state(&image, ["t", "u"], Some(Direction::Open)).unwrap_err();
        all_in_state(&image, ["t"], None).unwrap_err();
    }
}
