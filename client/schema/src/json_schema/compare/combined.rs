//! The rules for `allOf`, `anyOf` and `oneOf`, and for lists of types.

use std::collections::{BTreeMap, VecDeque};
use std::mem::discriminant;

use super::{Judge, Location};
use crate::json_schema::graph::{Combined, Criterion, NodeId, Shape};

/// For each member of the writer and of the reader, its partner's index on the other side.
struct Matching {
    of_writer: Vec<Option<usize>>,
    of_reader: Vec<Option<usize>>,
}

impl Judge<'_, '_> {
    /// Returns whether a plain schema fits through one member of a combination on the other side.
    pub(super) fn fits_through_member(&mut self, old: &Shape, new: &Shape) -> bool {
        let pair = self.pair;
        let (combined, candidates): (_, Vec<_>) = match (old, new) {
            (_, Shape::Combined(new)) if new.members.len() == 1 || new.criterion != Criterion::All => {
                (new, new.members.iter().map(|member| (pair.writer, member.1)).collect())
            }
            (Shape::Combined(old), _) if old.members.len() == 1 || old.criterion == Criterion::All => {
                (old, old.members.iter().map(|member| (member.1, pair.reader)).collect())
            }
            _ => return false,
        };
        // All are asked at once. One at a time, this pair would be judged again for each.
        if candidates.iter().filter(|(writer, reader)| self.fits(*writer, *reader)).count() > 0 {
            return true;
        }
        self.point_at_only_relative(combined, candidates.into_iter().enumerate());
        false
    }

    pub(super) fn combinations(&mut self, old: &Combined, new: &Combined) {
        let old_count = old.members.len();
        let new_count = new.members.len();
        let is_comparable = old.criterion == new.criterion
            || new.criterion == Criterion::Any
            || (old_count == 1 && (new_count == 1 || new.criterion == Criterion::One))
            || (new_count == 1 && old.criterion == Criterion::All);
        if !is_comparable {
            let old = old.criterion.keyword();
            let new = new.criterion.keyword();
            let text = format_args!("the writer's parts combine as {old}, the reader's as {new}");
            return self.refuse(Location::Here, "COMBINED_TYPE_CHANGED", text);
        }
        if new_count > old_count && new.criterion == Criterion::All {
            self.refuse(
                Location::Here,
                "PRODUCT_TYPE_EXTENDED",
                "the reader has more constraints than the writer",
            );
        }
        if new_count < old_count && old.criterion != Criterion::All {
            self.refuse(
                Location::Here,
                "SUM_TYPE_NARROWED",
                "the reader has fewer alternatives than the writer",
            );
        }
        let matching = self.match_members(old, new);
        if matching.of_writer.iter().flatten().count() < old_count.min(new_count) {
            let text = "a part of the writer's schema has no separate part in the reader's that accepts it";
            self.refuse(Location::Here, "COMBINED_TYPE_SUBSCHEMAS_CHANGED", text);
            let single = |partners: &[Option<usize>]| -> Vec<usize> {
                (0..partners.len()).filter(|index| partners[*index].is_none()).take(8).collect()
            };
            let writers = single(&matching.of_writer);
            let readers = single(&matching.of_reader);
            let candidates = writers.iter().flat_map(|writer| {
                readers.iter().map(move |reader| (*reader, (old.members[*writer].1, new.members[*reader].1)))
            });
            self.point_at_only_relative(new, candidates);
        }
    }

    /// After a failure, adds the reasons of the candidate pair that has one kind on both sides, if only one has.
    fn point_at_only_relative(
        &mut self,
        combined: &Combined,
        candidates: impl Iterator<Item = (usize, (NodeId, NodeId))>,
    ) {
        if self.judgement.findings.is_none() {
            return;
        }
        let old = self.writer;
        let new = self.reader;
        let mut relatives = candidates.filter(|(_, (writer, reader))| {
            discriminant(old.shape(*writer)) == discriminant(new.shape(*reader))
        });
        if let (Some((index, (writer, reader))), None) = (relatives.next(), relatives.next()) {
            let written = Location::Index(combined.criterion.keyword(), index);
            self.require(if combined.is_written { written } else { Location::Here }, writer, reader);
        }
    }

    /// Finds a largest matching between members that fit.
    fn match_members(&mut self, old: &Combined, new: &Combined) -> Matching {
        let mut matching =
            Matching { of_writer: vec![None; old.members.len()], of_reader: vec![None; new.members.len()] };
        self.spend(old.members.len() + new.members.len());
        // Most members keep their text or their position, which saves comparing each with each.
        let by_text: BTreeMap<_, _> =
            new.members.iter().enumerate().map(|(index, new)| (&new.0, index)).collect();
        for keeps_text in [true, false] {
            for (writer, (text, node)) in old.members.iter().enumerate() {
                let guess = if keeps_text { by_text.get(text).copied() } else { Some(writer) };
                let Some(reader) = guess.filter(|reader| matching.of_reader.get(*reader) == Some(&None))
                else {
                    continue;
                };
                if matching.of_writer[writer].is_none() && self.fits(*node, new.members[reader].1) {
                    matching.of_writer[writer] = Some(reader);
                    matching.of_reader[reader] = Some(writer);
                }
            }
        }
        for writer in 0..old.members.len() {
            if matching.of_writer[writer].is_none() && self.spend(new.members.len()) {
                self.augment(&mut matching, writer, old, new);
            }
        }
        matching
    }

    /// Gives the writer's member `start` a partner if other members can move to make room.
    fn augment(&mut self, matching: &mut Matching, start: usize, old: &Combined, new: &Combined) {
        let mut reached_from = vec![None; new.members.len()];
        let mut pending = VecDeque::from([start]);
        let mut free = None;
        // Free members are tried first, so that a guess which is later disproved does not cost a search.
        for (reader, member) in new.members.iter().enumerate() {
            if matching.of_reader[reader].is_none()
                && self.fits(old.members[start].1, member.1)
                && free.is_none()
            {
                reached_from[reader] = Some(start);
                free = Some(reader);
            }
        }
        while let Some(writer) =
            pending.pop_front().filter(|_| free.is_none() && self.spend(new.members.len()))
        {
            for (reader, member) in new.members.iter().enumerate() {
                if reached_from[reader].is_none() && self.fits(old.members[writer].1, member.1) {
                    reached_from[reader] = Some(writer);
                    match matching.of_reader[reader] {
                        Some(partner) => pending.push_back(partner),
                        None => free = free.or(Some(reader)),
                    }
                }
            }
        }
        while let Some(reader) = free {
            let writer = reached_from[reader].expect("the search reached every member on the path");
            matching.of_reader[reader] = Some(writer);
            free = matching.of_writer[writer].replace(reader);
        }
    }
}
