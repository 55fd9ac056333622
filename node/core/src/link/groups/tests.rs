use super::*;
use Step::*;
use strandline_metadata::command::tp;
use strandline_metadata::links::{LinkKind, LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::machine::apply;
use strandline_metadata::{Command, Delta, MetadataVersion, ProposalOrder, Response};
use strandline_record::{BrokerEpoch, BrokerId, TopicId};
use uuid::Uuid;

const ORDERS: TopicId = TopicId(Uuid::from_u128(1));

#[derive(Clone, Copy, Debug)]
enum Step {
    CommitHere(i64),
    CommitThere(i64),
    MembersThere(bool),
    /// A command that gives the group back is applied late.
    LateReturn,
    Round,
    Order,
}

/// A cluster that copies the two partitions of `orders`, and the offsets of one group.
struct Here {
    image: Image,
    link: Link,
    group: Arc<str>,
}

impl Here {
    fn new(kind: LinkKind) -> Self {
        Self::at(MetadataVersion::V8, kind)
    }

    fn at(version: MetadataVersion, kind: LinkKind) -> Self {
        let link = Link::new("old", kind, "there", vec!["old:9092".into()]);
        let mut here = Here { image: Image::default(), link: link.clone(), group: "g".into() };
        let id = BrokerId(1);
        let cluster_id = Uuid::nil();
        here.apply(Command::FormCluster { cluster_id, now_ms: 0, metadata_version: version });
        here.apply(Command::RegisterBroker {
            id,
            directory: Uuid::nil(),
            cluster_id,
            endpoints: Default::default(),
            rack: None,
            clean_epoch: None,
            process: Default::default(),
        });
        here.apply(Command::UnfenceBroker { id, epoch: BrokerEpoch(2) });
        here.apply(Command::PutLink { link: Box::new(link.clone()), seen: 3 });
        here.apply(Command::CreateLinkedTopic {
            id: ORDERS,
            name: "orders".into(),
            assignments: vec![vec![id]; 2],
            configs: Default::default(),
            now_ms: 0,
            linked: Box::new(LinkedTopic::new(&link, None, LinkState::Copying, 0)),
            seen: 4,
        });
        here
    }

    fn apply(&mut self, command: Command) {
        let index = self.image.index + 1;
        let response = apply(&mut self.image, index, &command, &mut Delta::default());
        assert!(!matches!(response, Response::Rejected(_)), "{response:?}");
    }

    /// Copies offsets of `(topic, partition, offset)` into logs that end at `end`. Returns whether that was all.
    fn copy(&mut self, there: &[(&str, i32, Option<i64>)], end: Option<i64>) -> bool {
        let position = |offset: &Option<i64>| offset.map(|offset| Position::new(offset, None));
        let there =
            there.iter().map(|(name, n, offset)| ((name.to_string(), *n), position(offset))).collect();
        let mut copy = OffsetCopy::plan(&self.image, &self.link, &self.group, &there);
        let asked: Vec<_> = copy.advancing().collect();
        copy.limit(|tp| end.filter(|_| asked.contains(&tp)).map(Offset));
        let link = self.link.name.clone();
        let group = self.group.clone();
        let seen = self.image.index;
        self.apply(Command::CopyOffsets { link, group, offsets: copy.offsets(0), seen });
        copy.is_complete
    }

    fn commit(&mut self, partition: i32, offset: i64) {
        let origin = Default::default();
        let committed = CommittedOffset {
            offset: Offset(offset),
            leader_epoch: None,
            metadata: None,
            commit_time_ms: 0,
            origin,
        };
        let offsets = vec![(tp(ORDERS, partition), committed)];
        let command = Box::new(Command::CommitOffsets { group: self.group.clone(), member: None, offsets });
        let order = ProposalOrder { proposer: 1, sequence: self.image.index, seen: self.image.index };
        self.apply(Command::Ordered { order, command });
    }

    fn open(&mut self, way_back: bool) {
        let open = LinkedTopic::new(&self.link, None, LinkState::Open, 0);
        let open = LinkedTopic { way_back, opened_at: vec![Offset(10)], ..open };
        let link = self.link.name.clone();
        let seen = self.image.index;
        self.apply(Command::SetLinkTopics {
            link,
            changes: vec![LinkTopicChange::new(ORDERS, Some(open))],
            seen,
        });
    }

    fn offsets(&self) -> Vec<(i32, i64)> {
        self.image.group_offsets(&self.group).map(|(tp, here)| (tp.partition.0, here.offset.0)).collect()
    }

    fn sent(&self) -> Vec<(i32, i64)> {
        let merge =
            Merge::plan(&self.image, &self.link, &self.group, &OffsetsThere::new(), Circumstances::default());
        merge.sends.iter().map(|(tp, (position, _))| (tp.partition.0, position.offset.0)).collect()
    }

    fn note(&mut self, NoteChanges { add, remove }: NoteChanges) {
        self.apply(Command::AlterLinkNotes { link: self.link.name.clone(), add, remove });
    }

    fn set_side(&mut self, is_here: bool) {
        let link = self.link.name.clone();
        let moved = vec![self.group.clone()];
        let (here, there) = if is_here { (moved, Vec::new()) } else { (Vec::new(), moved) };
        self.apply(Command::SetLinkGroups { link, here, there });
    }

    /// Plays steps in partition 0, which begins at 50 on both sides. Returns the offsets here and there.
    fn play(&mut self, steps: &[Step]) -> (i64, i64) {
        let mut there = 50;
        let mut has_members_there = false;
        self.copy(&[("orders", 0, Some(there))], Some(999));
        self.note(arrival_notes(&self.image, &self.link, &self.group));
        self.set_side(true);
        for step in steps.iter().chain(&[Round, Round]) {
            match *step {
                CommitHere(offset) => self.commit(0, offset),
                CommitThere(offset) => there = offset,
                MembersThere(has) => has_members_there = has,
                LateReturn => self.set_side(false),
                Round => self.round(&mut there, Circumstances { has_members_there, is_ordered: false }),
                Order => self.round(&mut there, Circumstances { has_members_there, is_ordered: true }),
            }
        }
        (self.offsets()[0].1, there)
    }

    fn round(&mut self, there: &mut i64, circumstances: Circumstances) {
        let read = OffsetsThere::from([(("orders".to_owned(), 0), Some(Position::new(*there, None)))]);
        let mut merge = Merge::plan(&self.image, &self.link, &self.group, &read, circumstances);
        let copy = OffsetCopy::plan(&self.image, &self.link, &self.group, &read).without_kept(&merge);
        if let Some((tp, (position, _))) =
            merge.sends.pop_first().filter(|_| !circumstances.has_members_there)
        {
            *there = position.offset.0;
            merge.sent(tp, position.offset);
        }
        self.note(merge.note_changes());
        if merge.has_left {
            self.set_side(false);
        }
        let link = self.link.name.clone();
        let group = self.group.clone();
        if !self.image.links.runs_here(&link, &group) {
            self.apply(Command::CopyOffsets { link, group, offsets: copy.offsets(0), seen: copy.seen });
        }
    }
}

#[test]
fn an_offset_follows_the_other_side_up_to_the_log_end() {
    let mut here = Here::new(LinkKind::Kafka);
    for (there, end, expected, is_complete) in [
        (50, None, vec![], false),
        (50, Some(20), vec![(0, 20)], false),
        (50, Some(0), vec![(0, 20)], false),
        (50, None, vec![(0, 20)], false),
        (50, Some(50), vec![(0, 50)], true),
        (50, None, vec![(0, 50)], true),
        (7, None, vec![(0, 7)], true),
    ] {
        assert_eq!(here.copy(&[("orders", 0, Some(there))], end), is_complete, "{there} {end:?}");
        assert_eq!(here.offsets(), expected, "{there} {end:?}");
    }
}

#[test]
fn only_a_copied_offset_that_is_known_to_be_gone_is_removed() {
    let mut here = Here::new(LinkKind::Kafka);
    here.copy(&[("orders", 0, Some(5))], Some(9));
    here.commit(1, 3);
    assert!(!here.copy(&[("orders", 0, None)], Some(9)));
    assert_eq!(here.offsets(), [(0, 5), (1, 3)]);
    assert!(here.copy(&[], Some(9)));
    assert_eq!(here.offsets(), [(1, 3)]);
}

#[test]
fn a_copy_is_incomplete_until_its_topics_and_partitions_exist_here() {
    let mut here = Here::new(LinkKind::Kafka);
    assert!(!here.copy(&[("new", 0, Some(1))], Some(9)));
    assert!(!here.copy(&[("orders", 2, Some(1))], Some(9)));
    here.link.topics.exclude.push("new".into());
    assert!(here.copy(&[("new", 0, Some(1))], Some(9)));
}

#[test]
fn copied_offsets_are_not_sent_back() {
    let mut here = Here::new(LinkKind::Kafka);
    here.copy(&[("orders", 0, Some(5))], Some(9));
    here.set_side(true);
    here.commit(1, 30);
    here.open(true);
    assert_eq!(here.sent(), [(1, 30)]);
    here.link.way_back = false;
    assert_eq!(here.sent(), []);
}

#[test]
fn without_a_way_back_no_offset_passes_the_end_at_which_the_topic_opened() {
    let mut here = Here::new(LinkKind::Kafka);
    here.open(false);
    assert!(here.copy(&[("orders", 0, Some(15))], Some(99)));
    assert_eq!(here.offsets(), [(0, 10)]);
    here.set_side(true);
    here.commit(0, 30);
    here.commit(1, 30);
    assert_eq!(here.sent(), [(0, 10), (1, 0)]);
}

#[test]
fn a_mirror_sends_offsets_only_for_a_group_that_came_to_its_closed_side() {
    let mut here = Here::new(LinkKind::Strandline);
    here.commit(0, 30);
    assert_eq!(here.sent(), []);
    let link = here.link.name.clone();
    let group = here.group.clone();
    here.apply(Command::SetLinkGroups { link, here: vec![group], there: Vec::new() });
    assert_eq!(here.sent(), [(0, 30)]);
    here.open(true);
    here.copy(&[("orders", 0, Some(5))], Some(99));
    assert_eq!((here.offsets(), here.sent()), (vec![(0, 30)], vec![]));
}

#[test]
fn a_former_primary_sends_no_offset_from_before_it_rejoined() {
    let mut here = Here::new(LinkKind::Strandline);
    here.open(true);
    here.commit(0, 30);
    let copying = LinkedTopic::new(&here.link, None, LinkState::Copying, 0);
    let link = here.link.name.clone();
    let group = here.group.clone();
    let seen = here.image.index;
    let changes = vec![LinkTopicChange::new(ORDERS, Some(copying))];
    here.apply(Command::SetLinkTopics { link: link.clone(), changes, seen });
    here.apply(Command::SetLinkGroups { link, here: vec![group], there: Vec::new() });
    here.commit(1, 7);
    assert_eq!(here.sent(), [(1, 7)]);
}

#[test]
fn a_copy_says_when_it_leaves_a_partition_without_its_offset() {
    let lacks = |here: &Here, offset: Option<i64>, end: Option<i64>| {
        let position = offset.map(|offset| Position::new(offset, None));
        let there = OffsetsThere::from([(("orders".to_owned(), 0), position)]);
        let mut copy = OffsetCopy::plan(&here.image, &here.link, &here.group, &there);
        copy.limit(|_| end.map(Offset));
        copy.lacks_offset
    };
    let mut here = Here::new(LinkKind::Kafka);
    assert!(lacks(&here, Some(5), None) && lacks(&here, None, Some(9)));
    assert!(!lacks(&here, Some(5), Some(2)));
    here.copy(&[("orders", 0, Some(3))], Some(9));
    assert!(!lacks(&here, Some(5), None) && !lacks(&here, None, Some(9)));
}

#[test]
fn both_sides_end_at_the_newest_commit() {
    let start = MembersThere(true);
    let stop = MembersThere(false);
    let cases: [(&[Step], i64); 11] = [
        (&[CommitHere(60)], 60),
        (&[CommitThere(90)], 90),
        (&[CommitHere(60), Round, CommitThere(90)], 90),
        (&[CommitHere(60), Round, CommitThere(10)], 10),
        (&[CommitHere(60), Round, CommitHere(10)], 10),
        (&[CommitHere(60), CommitThere(90), Order], 90),
        (&[CommitThere(55), CommitHere(60)], 60),
        (&[CommitHere(60), LateReturn], 60),
        (&[start, CommitHere(60), Round, Round, stop], 60),
        (&[start, CommitHere(60), Round, CommitThere(90), stop], 90),
        (&[start, CommitHere(99), Round, CommitThere(55), Round, stop], 55),
    ];
    for (steps, newest) in cases {
        for kind in [LinkKind::Kafka, LinkKind::Strandline] {
            assert_eq!(Here::new(kind).play(steps), (newest, newest), "{kind:?} {steps:?}");
        }
    }
}

#[test]
fn only_an_order_lowers_an_offset_that_the_group_has_committed_or_used_there() {
    let play = |steps: &[Step]| Here::new(LinkKind::Kafka).play(steps);
    assert_eq!(play(&[CommitHere(10)]), (10, 50));
    assert_eq!(play(&[CommitHere(10), Round, Order]), (10, 10));
    let used = [CommitHere(60), Round, MembersThere(true), CommitHere(10), Round, MembersThere(false)];
    assert_eq!(play(&used), (10, 60));
}

#[test]
fn notes_go_when_the_group_has_only_copied_offsets_again() {
    let mut here = Here::new(LinkKind::Kafka);
    here.play(&[CommitHere(60), Round, CommitThere(90)]);
    assert!(!has_run_here(&here.image, &here.link, &here.group));
}

#[test]
fn a_cluster_that_cannot_store_notes_lowers_no_offset_there() {
    let play = |steps: &[Step]| Here::at(MetadataVersion::V7, LinkKind::Kafka).play(steps);
    assert_eq!(play(&[CommitHere(60)]), (60, 60));
    assert_eq!(play(&[CommitHere(60), CommitThere(90), Order]), (60, 90));
    assert_eq!(play(&[CommitHere(60), MembersThere(true), CommitThere(90)]), (90, 90));
}

/// The group is at `offset` in `orders`, and `invoices` ends at `end`.
fn snapshot(offset: i64, end: Option<i64>) -> Snapshot {
    let offsets = [("g".into(), [(tp(ORDERS, 0), Position::new(offset, None))].into())].into();
    Snapshot { offsets, ends: [("invoices".to_owned(), vec![end.map(Offset)])].into() }
}

fn release(snapshots: &mut Snapshots, here: &Here, end: Option<i64>) -> Option<i64> {
    snapshots.release(&here.image, &snapshot(0, end).ends, 0);
    snapshots.released("g", tp(ORDERS, 0)).map(|position| position.offset.0)
}

#[test]
fn offsets_follow_a_copy_that_is_always_behind_and_never_pass_it() {
    let here = Here::new(LinkKind::Strandline);
    let mut snapshots = Snapshots::default();
    for now in 1..200 {
        snapshots.push(snapshot(now, Some(now)));
        let copied = (now - 30).max(0);
        let released = release(&mut snapshots, &here, Some(copied)).unwrap_or(0);
        assert!((copied - 30..=copied).contains(&released), "{released} with {copied}");
    }
}

#[test]
fn an_unknown_end_holds_offsets_back_unless_a_switch_leaves_its_topic_out() {
    let mut here = Here::new(LinkKind::Strandline);
    let mut snapshots = Snapshots::default();
    snapshots.push(snapshot(5, None));
    assert_eq!(release(&mut snapshots, &here, Some(99)), None);
    snapshots.push(snapshot(6, Some(1)));
    assert_eq!(release(&mut snapshots, &here, None), None);
    let closing = LinkedTopic::new(&here.link, None, LinkState::Closing, 0);
    let changes = vec![LinkTopicChange::new(ORDERS, Some(closing))];
    here.apply(Command::SetLinkTopics { link: here.link.name.clone(), changes, seen: here.image.index });
    assert_eq!(release(&mut snapshots, &here, None), Some(6));
}

#[test]
fn a_former_primary_follows_the_deletion_of_an_offset_that_both_sides_had() {
    let mut here = Here::new(LinkKind::Strandline);
    here.commit(0, 70);
    here.commit(1, 5);
    assert!(here.copy(&[("orders", 0, Some(70))], None));
    assert_eq!(here.offsets(), [(0, 70), (1, 5)]);
    here.copy(&[], None);
    assert_eq!(here.offsets(), [(1, 5)]);
}
