//! Decides for each partition which side has a group's newest commit.
//!
//! Kafka does not report when an offset was committed. So the link stores both offsets as it last compared them
//! ([`LinkNote::Offset`]), and the side that has changed since is the newer one. If both have changed, the higher offset
//! counts: the group has processed the records below it on one side or the other.
//!
//! * A higher local offset is sent as soon as the group has no remote members. Members alone do not undo it, since they
//!   may be dead.
//! * A lower local offset is sent if the link wrote the remote one, and has seen no remote member since. Otherwise it
//!   waits for `migrate group --back`.
//! * After a remote change, the group runs on the remote cluster once it has no local members.
//!
//! The notes need metadata version 8, and a link keeps about 200 000. Without them, no remote offset is lowered, and a
//! higher one counts only while the group has remote members, or after `--back`.

use super::{NO_OFFSET, Position, RemoteGroupOffsets, common_end};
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
    /// The offsets to commit remotely, each with the one that it replaces.
    pub sends: BTreeMap<TopicPartition, (Position, Offset)>,
    /// The offsets that were rewound locally, below a remote commit. Only an operator's command sends them.
    pub held: BTreeMap<TopicPartition, (Position, Offset)>,
    /// The partitions in which the group has a newer remote commit, although it has run locally.
    pub newer_remote: BTreeSet<TopicPartition>,
    /// The partitions whose local offsets must not be replaced by the remote ones.
    pub kept: BTreeSet<TopicPartition>,
    /// The group is stored as running locally, but runs on the remote cluster.
    pub has_left: bool,
    notes: Notes,
}

/// The facts beside the offsets that a [`Merge`] depends on.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeContext {
    /// The group is known to have remote members.
    pub has_remote_members: bool,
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
    remote: Offset,
    local: Offset,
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
    NewerRemote,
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
    context: MergeContext,
}

impl Merge {
    /// Compares a group's offsets. `image` must be older than `remote`.
    pub fn plan(
        image: &Image,
        link: &Link,
        name: &Arc<str>,
        remote: &RemoteGroupOffsets,
        context: MergeContext,
    ) -> Self {
        let mut merge = Merge { notes: Notes::read(image, link, name), ..Merge::default() };
        let group = Group::new(image, link, &merge.notes, context);
        if !group.has_run_here {
            return merge;
        }
        let none = Position { offset: NO_OFFSET, metadata: None };
        let mut all: BTreeMap<_, _> = image.positions(name).map(|(tp, _)| (tp, Some(&none))).collect();
        all.extend(remote.iter().filter_map(|((topic, number), position)| {
            let tp =
                TopicPartition { topic: image.topic_by_name(topic)?.id, partition: PartitionId(*number) };
            image.partition(tp).map(|_| (tp, position.as_ref()))
        }));
        for (tp, remote) in all.into_iter().filter(|(tp, _)| image.links.shares_offsets(&link.name, tp.topic))
        {
            merge.add(&group, tp, image.position(name, tp), remote);
        }
        let is_delivered = merge.sends.is_empty() && merge.held.is_empty();
        let runs_remotely = !merge.newer_remote.is_empty() || context.has_remote_members && is_delivered;
        merge.has_left = group.runs_here && !group.is_in_use && runs_remotely;
        if link.kind == LinkKind::Kafka && !link.way_back {
            merge.sends.clear();
            merge.held.clear();
        }
        merge
    }

    /// Compares one partition. `remote` is `None` if its offset cannot be read now.
    fn add(
        &mut self,
        group: &Group<'_>,
        tp: TopicPartition,
        committed: Option<&CommittedOffset>,
        remote: Option<&Position>,
    ) {
        let is_own = committed.is_some_and(|committed| group.is_own(tp, committed));
        if !is_own && !group.runs_here {
            return;
        }
        let end = common_end(group.image, tp);
        let base = self.notes.baseline(tp, remote.map(|remote| remote.offset.min(end)));
        self.notes.next.extend(base.map(|base| (tp, base)));
        let Some(read) = remote else { return };
        let local =
            committed.map_or(Position { offset: NO_OFFSET, metadata: None }, Position::of).at_most(end);
        let remote = read.clone().at_most(end);
        let verdict = match is_own {
            true => group.judge_own(&local, &remote, base),
            false => group.judge_other(local.offset, remote.offset, base),
        };
        match verdict {
            Verdict::NewerRemote => {
                self.newer_remote.insert(tp);
                return;
            }
            // The remote offset counts records that this side does not have.
            Verdict::Send | Verdict::Hold if read.offset > end => {}
            Verdict::Send => self.sends.extend([(tp, (local.clone(), remote.offset))]),
            Verdict::Hold => self.held.extend([(tp, (local.clone(), remote.offset))]),
            Verdict::Equal | Verdict::Keep => {}
        }
        self.kept.extend(is_own.then_some(tp));
        if !matches!(verdict, Verdict::Keep) {
            let is_sent = group.is_sent(remote.offset, base);
            self.notes.next.insert(tp, Baseline { remote: remote.offset, local: local.offset, is_sent });
        }
    }

    /// Records that the other side has accepted an offset.
    pub fn sent(&mut self, tp: TopicPartition, offset: Offset) {
        if let Some(base) = self.notes.next.get_mut(&tp) {
            (base.remote, base.is_sent) = (offset, true);
        }
    }

    /// The changes that store this comparison.
    pub fn note_changes(&self) -> NoteChanges {
        self.notes.changes()
    }
}

impl<'a> Group<'a> {
    fn new(image: &'a Image, link: &'a Link, notes: &Notes, context: MergeContext) -> Self {
        Group {
            image,
            link,
            runs_here: image.links.runs_here(&link.name, &notes.group),
            has_run_here: has_run_here(image, link, &notes.group),
            is_in_use: image.is_group_in_use(&notes.group),
            can_store: notes.can_store,
            context,
        }
    }

    /// Whether the group has committed this offset locally, so that the remote cluster should have it too.
    fn is_own(&self, tp: TopicPartition, committed: &CommittedOffset) -> bool {
        // A former primary's offsets may count records that the new one never had, until the cut has lowered them.
        let changed = self.image.links.topic(tp.topic).map_or(0, |topic| topic.changed);
        let is_outdated =
            self.link.kind == LinkKind::Strandline && (1..changed).contains(&committed.origin.index);
        self.has_run_here && !committed.origin.is_copied() && !is_outdated
    }

    fn judge_own(&self, local: &Position, remote: &Position, base: Option<Baseline>) -> Verdict {
        let MergeContext { has_remote_members, is_ordered } = self.context;
        match remote.offset.cmp(&local.offset) {
            Ordering::Equal if local == remote => Verdict::Equal,
            Ordering::Equal if !self.runs_here => Verdict::NewerRemote,
            Ordering::Equal if has_remote_members => Verdict::Equal,
            Ordering::Equal => Verdict::Send,
            Ordering::Greater if self.has_changed(remote.offset, base) => Verdict::NewerRemote,
            Ordering::Greater if self.is_sent(remote.offset, base) || is_ordered && base.is_some() => {
                Verdict::Send
            }
            Ordering::Greater => Verdict::Hold,
            Ordering::Less if remote.offset == NO_OFFSET => {
                let is_deleted = !self.runs_here && base.is_some_and(|base| base.remote != NO_OFFSET);
                if is_deleted { Verdict::Keep } else { Verdict::Send }
            }
            Ordering::Less => {
                // Without remote members, a step towards the local offset is the link's own commit whose response was
                // lost.
                let is_newer = base.is_some_and(|base| {
                    base.local == local.offset
                        && (remote.offset < base.remote || remote.offset > base.remote && has_remote_members)
                });
                if is_newer && !self.is_in_use { Verdict::NewerRemote } else { Verdict::Send }
            }
        }
    }

    /// Judges a partition in which a group that runs locally has no commit of its own.
    fn judge_other(&self, local: Offset, remote: Offset, base: Option<Baseline>) -> Verdict {
        if local == remote {
            Verdict::Equal
        } else if remote != NO_OFFSET && self.has_changed(remote, base) {
            Verdict::NewerRemote
        } else {
            Verdict::Keep
        }
    }

    /// Whether the remote offset is new. If notes cannot be stored, only remote members show that.
    fn has_changed(&self, remote: Offset, base: Option<Baseline>) -> bool {
        base.map_or(self.can_store || self.context.has_remote_members, |base| base.remote != remote)
    }

    /// Whether the link has written the remote offset, and no remote member has used it.
    fn is_sent(&self, remote: Offset, base: Option<Baseline>) -> bool {
        !self.context.has_remote_members && base.is_some_and(|base| base.is_sent && base.remote == remote)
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

    /// The note of a partition. Of several, one with the current remote offset is preferred.
    fn baseline(&self, tp: TopicPartition, remote: Option<Offset>) -> Option<Baseline> {
        let stored = self.stored.get(&tp)?;
        stored.iter().rfind(|base| Some(base.remote) == remote).or(stored.last()).copied()
    }

    fn changes(&self) -> NoteChanges {
        let note = |(tp, base): (&TopicPartition, &Baseline)| {
            let Baseline { remote, local, is_sent } = *base;
            LinkNote::Offset {
                group: self.group.clone(),
                partition: *tp,
                there: remote,
                here: local,
                is_sent,
            }
        };
        let stored = self.stored.iter().flat_map(|(tp, all)| all.iter().map(move |base| (tp, base)));
        let remove = stored.filter(|(tp, base)| self.next.get(*tp) != Some(*base));
        let add = self.next.iter().filter(|(tp, base)| {
            self.can_store && self.stored.get(*tp).is_none_or(|all| !all.contains(*base))
        });
        NoteChanges { add: add.map(note).collect(), remove: remove.map(note).collect() }
    }
}

/// Whether the group runs on this cluster, or still has offsets that it committed locally.
pub fn has_run_here(image: &Image, link: &Link, group: &Arc<str>) -> bool {
    image.links.runs_here(&link.name, group) || baselines(image, link, group).next().is_some()
}

/// The notes for a group that moves to this cluster with the offsets in `image`.
pub fn arrival_notes(image: &Image, link: &Link, name: &Arc<str>) -> NoteChanges {
    let mut notes = Notes::read(image, link, name);
    let group = Group::new(image, link, &notes, MergeContext::default());
    let mut stored = std::mem::take(&mut notes.stored);
    for (tp, committed) in image.positions(name) {
        if image.links.shares_offsets(&link.name, tp.topic) && !group.is_own(tp, committed) {
            let offset = committed.offset.min(common_end(image, tp));
            notes.stored.extend(stored.remove_entry(&tp));
            notes.next.insert(tp, Baseline { remote: offset, local: offset, is_sent: false });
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
        LinkNote::Offset { group, partition, there: remote, here: local, is_sent } if group == name => {
            Some((*partition, Baseline { remote: *remote, local: *local, is_sent: *is_sent }))
        }
        _ => None,
    })
}
