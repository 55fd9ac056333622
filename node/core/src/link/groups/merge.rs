//! Decides for each partition which side has a group's newest commit.
//!
//! Kafka does not tell when an offset was committed. So the link stores both offsets as it last compared them
//! ([`LinkNote::Offset`]), and the side that has changed since is the newer one. If both have changed, the higher offset
//! counts: the group has processed the records below it on one side or the other.
//!
//! * A higher offset here is sent as soon as the group has no members there. Members alone do not undo it, since they
//!   may be dead.
//! * A lower offset here is sent if the link wrote the one there, and has seen no member there since. Otherwise it
//!   waits for `migrate group --back`.
//! * After a change there, the group runs there once it has no members here.
//!
//! The notes need metadata version 8, and a link keeps about 200 000. Without them, no offset there is lowered, and a
//! higher one counts only while the group has members there, or after `--back`.

use super::{NO_OFFSET, OffsetsThere, Position, common_end};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkKind, LinkNote, MAX_NOTES};
use strandline_metadata::version::LINK_OFFSET_NOTES_SINCE;
use strandline_metadata::{CommittedOffset, Image};
use strandline_record::{Offset, PartitionId, TopicId, TopicPartition};

/// Number of a link's notes from which on no further group gets any, so that rules and users always have room.
const NOTES_MAX: usize = MAX_NOTES / 2;

/// The comparison of one group's offsets on both sides.
#[derive(Clone, Debug, Default)]
pub struct Merge {
    /// The offsets to commit there, each with the one that it replaces.
    pub sends: BTreeMap<TopicPartition, (Position, Offset)>,
    /// The offsets that were set back here, below a commit that was made there. Only an operator's order sends them.
    pub held: BTreeMap<TopicPartition, (Position, Offset)>,
    /// The partitions in which the group has a newer commit there, although it has run here.
    pub newer_there: BTreeSet<TopicPartition>,
    /// The partitions whose offsets here must not be replaced by those there.
    pub kept: BTreeSet<TopicPartition>,
    /// The group is stored as running here, but runs there now.
    pub has_left: bool,
    notes: Notes,
}

/// The facts beside the offsets that a [`Merge`] depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct Circumstances {
    /// The group is known to have members there.
    pub has_members_there: bool,
    /// An operator has ordered the group's return.
    pub is_ordered: bool,
}

/// The arguments of `Command::AlterLinkNotes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoteChanges {
    /// Notes to add.
    pub add: Vec<LinkNote>,
    /// Notes to remove.
    pub remove: Vec<LinkNote>,
}

/// The values of a [`LinkNote::Offset`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Baseline {
    there: Offset,
    here: Offset,
    is_sent: bool,
}

/// The notes of one group.
#[derive(Clone, Debug, Default)]
struct Notes {
    group: Arc<str>,
    /// A late command may leave several for one partition.
    stored: BTreeMap<TopicPartition, Vec<Baseline>>,
    next: BTreeMap<TopicPartition, Baseline>,
    can_store: bool,
}

enum Verdict {
    Equal,
    Send,
    Hold,
    NewerThere,
    /// The offset was deleted on one side, or cannot be sent.
    Keep,
}

/// The state of a group that the verdicts of all its partitions share.
struct Group<'a> {
    image: &'a Image,
    link: &'a Link,
    runs_here: bool,
    has_run_here: bool,
    is_in_use: bool,
    can_store: bool,
    circumstances: Circumstances,
}

impl Merge {
    /// Compares a group's offsets. `image` must be older than `there`.
    pub fn plan(
        image: &Image,
        link: &Link,
        name: &Arc<str>,
        there: &OffsetsThere,
        circumstances: Circumstances,
    ) -> Self {
        let mut merge = Merge { notes: Notes::read(image, link, name), ..Merge::default() };
        let group = Group::new(image, link, &merge.notes, circumstances);
        if !group.has_run_here {
            return merge;
        }
        let none = Position { offset: NO_OFFSET, metadata: None };
        let mut all: BTreeMap<_, _> = image.positions(name).map(|(tp, _)| (tp, Some(&none))).collect();
        all.extend(there.iter().filter_map(|((topic, number), position)| {
            let tp =
                TopicPartition { topic: image.topic_by_name(topic)?.id, partition: PartitionId(*number) };
            image.partition(tp).map(|_| (tp, position.as_ref()))
        }));
        for (tp, there) in all.into_iter().filter(|(tp, _)| image.links.shares_offsets(&link.name, tp.topic))
        {
            merge.add(&group, tp, image.position(name, tp), there);
        }
        let is_delivered = merge.sends.is_empty() && merge.held.is_empty();
        let runs_there = !merge.newer_there.is_empty() || circumstances.has_members_there && is_delivered;
        merge.has_left = group.runs_here && !group.is_in_use && runs_there;
        if link.kind == LinkKind::Kafka && !link.way_back {
            merge.sends.clear();
            merge.held.clear();
        }
        merge
    }

    /// Compares one partition. `there` is `None` if its offset cannot be read now.
    fn add(
        &mut self,
        group: &Group<'_>,
        tp: TopicPartition,
        committed: Option<&CommittedOffset>,
        there: Option<&Position>,
    ) {
        let is_own = committed.is_some_and(|committed| group.is_own(tp, committed));
        if !is_own && !group.runs_here {
            return;
        }
        let end = common_end(group.image, tp);
        let base = self.notes.baseline(tp, there.map(|there| there.offset.min(end)));
        self.notes.next.extend(base.map(|base| (tp, base)));
        let Some(read) = there else { return };
        let here =
            committed.map_or(Position { offset: NO_OFFSET, metadata: None }, Position::of).at_most(end);
        let there = read.clone().at_most(end);
        let verdict = match is_own {
            true => group.judge_own(&here, &there, base),
            false => group.judge_other(here.offset, there.offset, base),
        };
        match verdict {
            Verdict::NewerThere => {
                self.newer_there.insert(tp);
                return;
            }
            // The offset there counts records that this side does not have.
            Verdict::Send | Verdict::Hold if read.offset > end => {}
            Verdict::Send => self.sends.extend([(tp, (here.clone(), there.offset))]),
            Verdict::Hold => self.held.extend([(tp, (here.clone(), there.offset))]),
            Verdict::Equal | Verdict::Keep => {}
        }
        self.kept.extend(is_own.then_some(tp));
        if !matches!(verdict, Verdict::Keep) {
            let is_sent = group.is_sent(there.offset, base);
            self.notes.next.insert(tp, Baseline { there: there.offset, here: here.offset, is_sent });
        }
    }

    /// Records that the other side has accepted an offset.
    pub fn sent(&mut self, tp: TopicPartition, offset: Offset) {
        if let Some(base) = self.notes.next.get_mut(&tp) {
            (base.there, base.is_sent) = (offset, true);
        }
    }

    /// The changes that store this comparison.
    pub fn note_changes(&self) -> NoteChanges {
        self.notes.changes()
    }
}

impl<'a> Group<'a> {
    fn new(image: &'a Image, link: &'a Link, notes: &Notes, circumstances: Circumstances) -> Self {
        Group {
            image,
            link,
            runs_here: image.links.runs_here(&link.name, &notes.group),
            has_run_here: has_run_here(image, link, &notes.group),
            is_in_use: image.is_group_in_use(&notes.group),
            can_store: notes.can_store,
            circumstances,
        }
    }

    /// Whether the group has committed this offset here, so that it belongs there too.
    fn is_own(&self, tp: TopicPartition, committed: &CommittedOffset) -> bool {
        // A former primary's offsets may count records that the new one never had, until the cut has lowered them.
        let changed = self.image.links.topic(tp.topic).map_or(0, |topic| topic.changed);
        let is_outdated =
            self.link.kind == LinkKind::Strandline && (1..changed).contains(&committed.origin.index);
        self.has_run_here && !committed.origin.is_copied() && !is_outdated
    }

    fn judge_own(&self, here: &Position, there: &Position, base: Option<Baseline>) -> Verdict {
        let Circumstances { has_members_there, is_ordered } = self.circumstances;
        match there.offset.cmp(&here.offset) {
            Ordering::Equal if here == there => Verdict::Equal,
            Ordering::Equal if !self.runs_here => Verdict::NewerThere,
            Ordering::Equal if has_members_there => Verdict::Equal,
            Ordering::Equal => Verdict::Send,
            Ordering::Greater if self.has_changed(there.offset, base) => Verdict::NewerThere,
            Ordering::Greater if self.is_sent(there.offset, base) || is_ordered && base.is_some() => {
                Verdict::Send
            }
            Ordering::Greater => Verdict::Hold,
            Ordering::Less if there.offset == NO_OFFSET => {
                let is_deleted = !self.runs_here && base.is_some_and(|base| base.there != NO_OFFSET);
                if is_deleted { Verdict::Keep } else { Verdict::Send }
            }
            Ordering::Less => {
                // Without members there, a step towards the offset here is the link's own commit whose answer was lost.
                let is_newer = base.is_some_and(|base| {
                    base.here == here.offset
                        && (there.offset < base.there || there.offset > base.there && has_members_there)
                });
                if is_newer && !self.is_in_use { Verdict::NewerThere } else { Verdict::Send }
            }
        }
    }

    /// Judges a partition in which a group that runs here has no commit of its own.
    fn judge_other(&self, here: Offset, there: Offset, base: Option<Baseline>) -> Verdict {
        if here == there {
            Verdict::Equal
        } else if there != NO_OFFSET && self.has_changed(there, base) {
            Verdict::NewerThere
        } else {
            Verdict::Keep
        }
    }

    /// Whether the offset there is new. If notes cannot be stored, only members there show that.
    fn has_changed(&self, there: Offset, base: Option<Baseline>) -> bool {
        base.map_or(self.can_store || self.circumstances.has_members_there, |base| base.there != there)
    }

    /// Whether the link has written the offset there, and no member there has used it.
    fn is_sent(&self, there: Offset, base: Option<Baseline>) -> bool {
        !self.circumstances.has_members_there && base.is_some_and(|base| base.is_sent && base.there == there)
    }
}

impl Notes {
    fn read(image: &Image, link: &Link, group: &Arc<str>) -> Self {
        let mut stored: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (tp, base) in baselines(image, link, group) {
            stored.entry(tp).or_default().push(base);
        }
        let has_room = image.links.notes.get(&link.name).is_none_or(|notes| notes.size() < NOTES_MAX);
        let can_store = image.metadata_version >= LINK_OFFSET_NOTES_SINCE && (has_room || !stored.is_empty());
        Notes { group: group.clone(), stored, next: BTreeMap::new(), can_store }
    }

    /// The note of a partition. Of several, one with the present offset there is preferred.
    fn baseline(&self, tp: TopicPartition, there: Option<Offset>) -> Option<Baseline> {
        let stored = self.stored.get(&tp)?;
        stored.iter().rfind(|base| Some(base.there) == there).or(stored.last()).copied()
    }

    fn changes(&self) -> NoteChanges {
        let note = |(tp, base): (&TopicPartition, &Baseline)| {
            let Baseline { there, here, is_sent } = *base;
            LinkNote::Offset { group: self.group.clone(), partition: *tp, there, here, is_sent }
        };
        let stored = self.stored.iter().flat_map(|(tp, all)| all.iter().map(move |base| (tp, base)));
        let remove = stored.filter(|(tp, base)| self.next.get(*tp) != Some(*base));
        let add = self.next.iter().filter(|(tp, base)| {
            self.can_store && self.stored.get(*tp).is_none_or(|all| !all.contains(*base))
        });
        NoteChanges { add: add.map(note).collect(), remove: remove.map(note).collect() }
    }
}

/// Whether the group runs here, or still has offsets that it committed here.
pub fn has_run_here(image: &Image, link: &Link, group: &Arc<str>) -> bool {
    image.links.runs_here(&link.name, group) || baselines(image, link, group).next().is_some()
}

/// The notes for a group that moves here with the offsets in `image`.
pub fn arrival_notes(image: &Image, link: &Link, name: &Arc<str>) -> NoteChanges {
    let mut notes = Notes::read(image, link, name);
    let group = Group::new(image, link, &notes, Circumstances::default());
    let mut stored = std::mem::take(&mut notes.stored);
    for (tp, committed) in image.positions(name) {
        if image.links.shares_offsets(&link.name, tp.topic) && !group.is_own(tp, committed) {
            let offset = committed.offset.min(common_end(image, tp));
            notes.stored.extend(stored.remove_entry(&tp));
            notes.next.insert(tp, Baseline { there: offset, here: offset, is_sent: false });
        }
    }
    notes.changes()
}

fn baselines<'a>(
    image: &'a Image,
    link: &'a Link,
    name: &'a Arc<str>,
) -> impl Iterator<Item = (TopicPartition, Baseline)> + 'a {
    let partition = TopicPartition { topic: TopicId::default(), partition: PartitionId(i32::MIN) };
    let first = LinkNote::Offset {
        group: name.clone(),
        partition,
        there: NO_OFFSET,
        here: NO_OFFSET,
        is_sent: false,
    };
    let from = image.links.notes.get(&link.name).map(|notes| notes.range(first..));
    from.into_iter().flatten().map_while(move |note| match note {
        LinkNote::Offset { group, partition, there, here, is_sent } if group == name => {
            Some((*partition, Baseline { there: *there, here: *here, is_sent: *is_sent }))
        }
        _ => None,
    })
}
