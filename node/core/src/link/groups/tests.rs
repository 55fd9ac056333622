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
    CommitLocally(i64),
    CommitRemotely(i64),
    RemoteMembers(bool),
    /// A command that gives the group back is applied late.
    LateReturn,
    Round,
    Order,
}

/// A cluster that copies the two partitions of `orders`, and the offsets of one group.
struct LocalCluster {
    image: Image,
    link: Link,
    group: Arc<str>,
}

impl LocalCluster {
    fn new(kind: LinkKind) -> Self {
        Self::at(MetadataVersion::V8, kind)
    }

    fn at(version: MetadataVersion, kind: LinkKind) -> Self {
        let link = Link::new("old", kind, "there", vec!["old:9092".into()]);
        let mut local = LocalCluster { image: Image::default(), link: link.clone(), group: "g".into() };
        let id = BrokerId(1);
        let cluster_id = Uuid::nil();
        local.apply(Command::FormCluster { cluster_id, now_ms: 0, metadata_version: version });
        local.apply(Command::RegisterBroker {
            id,
            directory: Uuid::nil(),
            cluster_id,
            endpoints: Default::default(),
            rack: None,
            clean_epoch: None,
            process: Default::default(),
        });
        local.apply(Command::UnfenceBroker { id, epoch: BrokerEpoch(2) });
        local.apply(Command::PutLink { link: Box::new(link.clone()), seen: 3 });
        local.apply(Command::CreateLinkedTopic {
            id: ORDERS,
            name: "orders".into(),
            assignments: vec![vec![id]; 2],
            configs: Default::default(),
            now_ms: 0,
            linked: Box::new(LinkedTopic::new(&link, None, LinkState::Copying, 0)),
            seen: 4,
        });
        local
    }

    fn apply(&mut self, command: Command) {
        let index = self.image.index + 1;
        let response = apply(&mut self.image, index, &command, &mut Delta::default());
        assert!(!matches!(response, Response::Rejected(_)), "{response:?}");
    }

    /// Copies offsets of `(topic, partition, offset)` into logs that end at `end`. Returns whether that was all.
    fn copy(&mut self, remote: &[(&str, i32, Option<i64>)], end: Option<i64>) -> bool {
        let position = |offset: &Option<i64>| offset.map(|offset| Position::new(offset, None));
        let remote =
            remote.iter().map(|(name, n, offset)| ((name.to_string(), *n), position(offset))).collect();
        let mut copy = OffsetCopy::plan(&self.image, &self.link, &self.group, &remote);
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
        self.image.group_offsets(&self.group).map(|(tp, local)| (tp.partition.0, local.offset.0)).collect()
    }

    fn sent(&self) -> Vec<(i32, i64)> {
        let merge = Merge::plan(
            &self.image,
            &self.link,
            &self.group,
            &RemoteGroupOffsets::new(),
            MergeContext::default(),
        );
        merge.sends.iter().map(|(tp, (position, _))| (tp.partition.0, position.offset.0)).collect()
    }

    fn note(&mut self, NoteChanges { add, remove }: NoteChanges) {
        self.apply(Command::AlterLinkNotes { link: self.link.name.clone(), add, remove });
    }

    fn set_side(&mut self, is_local: bool) {
        let link = self.link.name.clone();
        let moved = vec![self.group.clone()];
        let (local, remote) = if is_local { (moved, Vec::new()) } else { (Vec::new(), moved) };
        self.apply(Command::SetLinkGroups { link, here: local, there: remote });
    }

    /// Plays steps in partition 0, which begins at 50 on both sides. Returns the local and remote offsets.
    fn play(&mut self, steps: &[Step]) -> (i64, i64) {
        let mut remote = 50;
        let mut has_remote_members = false;
        self.copy(&[("orders", 0, Some(remote))], Some(999));
        self.note(arrival_notes(&self.image, &self.link, &self.group));
        self.set_side(true);
        for step in steps.iter().chain(&[Round, Round]) {
            match *step {
                CommitLocally(offset) => self.commit(0, offset),
                CommitRemotely(offset) => remote = offset,
                RemoteMembers(has) => has_remote_members = has,
                LateReturn => self.set_side(false),
                Round => self.round(&mut remote, MergeContext { has_remote_members, is_ordered: false }),
                Order => self.round(&mut remote, MergeContext { has_remote_members, is_ordered: true }),
            }
        }
        (self.offsets()[0].1, remote)
    }

    fn round(&mut self, remote: &mut i64, context: MergeContext) {
        let read = RemoteGroupOffsets::from([(("orders".to_owned(), 0), Some(Position::new(*remote, None)))]);
        let mut merge = Merge::plan(&self.image, &self.link, &self.group, &read, context);
        let copy = OffsetCopy::plan(&self.image, &self.link, &self.group, &read).without_kept(&merge);
        if let Some((tp, (position, _))) = merge.sends.pop_first().filter(|_| !context.has_remote_members) {
            *remote = position.offset.0;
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
    let mut local = LocalCluster::new(LinkKind::Kafka);
    for (remote, end, expected, is_complete) in [
        (50, None, vec![], false),
        (50, Some(20), vec![(0, 20)], false),
        (50, Some(0), vec![(0, 20)], false),
        (50, None, vec![(0, 20)], false),
        (50, Some(50), vec![(0, 50)], true),
        (50, None, vec![(0, 50)], true),
        (7, None, vec![(0, 7)], true),
    ] {
        assert_eq!(local.copy(&[("orders", 0, Some(remote))], end), is_complete, "{remote} {end:?}");
        assert_eq!(local.offsets(), expected, "{remote} {end:?}");
    }
}

#[test]
fn only_a_copied_offset_that_is_known_to_be_gone_is_removed() {
    let mut local = LocalCluster::new(LinkKind::Kafka);
    local.copy(&[("orders", 0, Some(5))], Some(9));
    local.commit(1, 3);
    assert!(!local.copy(&[("orders", 0, None)], Some(9)));
    assert_eq!(local.offsets(), [(0, 5), (1, 3)]);
    assert!(local.copy(&[], Some(9)));
    assert_eq!(local.offsets(), [(1, 3)]);
}

#[test]
fn a_copy_is_incomplete_until_its_topics_and_partitions_exist_here() {
    let mut local = LocalCluster::new(LinkKind::Kafka);
    assert!(!local.copy(&[("new", 0, Some(1))], Some(9)));
    assert!(!local.copy(&[("orders", 2, Some(1))], Some(9)));
    local.link.topics.exclude.push("new".into());
    assert!(local.copy(&[("new", 0, Some(1))], Some(9)));
}

#[test]
fn copied_offsets_are_not_sent_back() {
    let mut local = LocalCluster::new(LinkKind::Kafka);
    local.copy(&[("orders", 0, Some(5))], Some(9));
    local.set_side(true);
    local.commit(1, 30);
    local.open(true);
    assert_eq!(local.sent(), [(1, 30)]);
    local.link.way_back = false;
    assert_eq!(local.sent(), []);
}

#[test]
fn without_a_way_back_no_offset_passes_the_end_at_which_the_topic_opened() {
    let mut local = LocalCluster::new(LinkKind::Kafka);
    local.open(false);
    assert!(local.copy(&[("orders", 0, Some(15))], Some(99)));
    assert_eq!(local.offsets(), [(0, 10)]);
    local.set_side(true);
    local.commit(0, 30);
    local.commit(1, 30);
    assert_eq!(local.sent(), [(0, 10), (1, 0)]);
}

#[test]
fn a_mirror_sends_offsets_only_for_a_group_that_came_to_its_closed_side() {
    let mut local = LocalCluster::new(LinkKind::Strandline);
    local.commit(0, 30);
    assert_eq!(local.sent(), []);
    let link = local.link.name.clone();
    let group = local.group.clone();
    local.apply(Command::SetLinkGroups { link, here: vec![group], there: Vec::new() });
    assert_eq!(local.sent(), [(0, 30)]);
    local.open(true);
    local.copy(&[("orders", 0, Some(5))], Some(99));
    assert_eq!((local.offsets(), local.sent()), (vec![(0, 30)], vec![]));
}

#[test]
fn a_former_primary_sends_no_offset_from_before_it_rejoined() {
    let mut local = LocalCluster::new(LinkKind::Strandline);
    local.open(true);
    local.commit(0, 30);
    let copying = LinkedTopic::new(&local.link, None, LinkState::Copying, 0);
    let link = local.link.name.clone();
    let group = local.group.clone();
    let seen = local.image.index;
    let changes = vec![LinkTopicChange::new(ORDERS, Some(copying))];
    local.apply(Command::SetLinkTopics { link: link.clone(), changes, seen });
    local.apply(Command::SetLinkGroups { link, here: vec![group], there: Vec::new() });
    local.commit(1, 7);
    assert_eq!(local.sent(), [(1, 7)]);
}

#[test]
fn a_copy_says_when_it_leaves_a_partition_without_its_offset() {
    let lacks = |local: &LocalCluster, offset: Option<i64>, end: Option<i64>| {
        let position = offset.map(|offset| Position::new(offset, None));
        let remote = RemoteGroupOffsets::from([(("orders".to_owned(), 0), position)]);
        let mut copy = OffsetCopy::plan(&local.image, &local.link, &local.group, &remote);
        copy.limit(|_| end.map(Offset));
        copy.lacks_offset
    };
    let mut local = LocalCluster::new(LinkKind::Kafka);
    assert!(lacks(&local, Some(5), None) && lacks(&local, None, Some(9)));
    assert!(!lacks(&local, Some(5), Some(2)));
    local.copy(&[("orders", 0, Some(3))], Some(9));
    assert!(!lacks(&local, Some(5), None) && !lacks(&local, None, Some(9)));
}

#[test]
fn both_sides_end_at_the_newest_commit() {
    let start = RemoteMembers(true);
    let stop = RemoteMembers(false);
    let cases: [(&[Step], i64); 11] = [
        (&[CommitLocally(60)], 60),
        (&[CommitRemotely(90)], 90),
        (&[CommitLocally(60), Round, CommitRemotely(90)], 90),
        (&[CommitLocally(60), Round, CommitRemotely(10)], 10),
        (&[CommitLocally(60), Round, CommitLocally(10)], 10),
        (&[CommitLocally(60), CommitRemotely(90), Order], 90),
        (&[CommitRemotely(55), CommitLocally(60)], 60),
        (&[CommitLocally(60), LateReturn], 60),
        (&[start, CommitLocally(60), Round, Round, stop], 60),
        (&[start, CommitLocally(60), Round, CommitRemotely(90), stop], 90),
        (&[start, CommitLocally(99), Round, CommitRemotely(55), Round, stop], 55),
    ];
    for (steps, newest) in cases {
        for kind in [LinkKind::Kafka, LinkKind::Strandline] {
            assert_eq!(LocalCluster::new(kind).play(steps), (newest, newest), "{kind:?} {steps:?}");
        }
    }
}

#[test]
fn only_an_order_lowers_an_offset_that_the_group_has_committed_or_used_there() {
    let play = |steps: &[Step]| LocalCluster::new(LinkKind::Kafka).play(steps);
    assert_eq!(play(&[CommitLocally(10)]), (10, 50));
    assert_eq!(play(&[CommitLocally(10), Round, Order]), (10, 10));
    let used =
        [CommitLocally(60), Round, RemoteMembers(true), CommitLocally(10), Round, RemoteMembers(false)];
    assert_eq!(play(&used), (10, 60));
}

#[test]
fn notes_go_when_the_group_has_only_copied_offsets_again() {
    let mut local = LocalCluster::new(LinkKind::Kafka);
    local.play(&[CommitLocally(60), Round, CommitRemotely(90)]);
    assert!(!has_run_here(&local.image, &local.link, &local.group));
}

#[test]
fn a_cluster_that_cannot_store_notes_lowers_no_offset_there() {
    let play = |steps: &[Step]| LocalCluster::at(MetadataVersion::V7, LinkKind::Kafka).play(steps);
    assert_eq!(play(&[CommitLocally(60)]), (60, 60));
    assert_eq!(play(&[CommitLocally(60), CommitRemotely(90), Order]), (60, 90));
    assert_eq!(play(&[CommitLocally(60), RemoteMembers(true), CommitRemotely(90)]), (90, 90));
}

/// The group is at `offset` in `orders`, and `invoices` ends at `end`.
fn snapshot(offset: i64, end: Option<i64>) -> Snapshot {
    let offsets = [("g".into(), [(tp(ORDERS, 0), Position::new(offset, None))].into())].into();
    Snapshot { offsets, ends: [("invoices".to_owned(), vec![end.map(Offset)])].into() }
}

fn release(snapshots: &mut Snapshots, local: &LocalCluster, end: Option<i64>) -> Option<i64> {
    snapshots.release(&local.image, &snapshot(0, end).ends, 0);
    snapshots.released("g", tp(ORDERS, 0)).map(|position| position.offset.0)
}

#[test]
fn offsets_follow_a_copy_that_is_always_behind_and_never_pass_it() {
    let local = LocalCluster::new(LinkKind::Strandline);
    let mut snapshots = Snapshots::default();
    for now in 1..200 {
        snapshots.push(snapshot(now, Some(now)));
        let copied = (now - 30).max(0);
        let released = release(&mut snapshots, &local, Some(copied)).unwrap_or(0);
        assert!((copied - 30..=copied).contains(&released), "{released} with {copied}");
    }
}

#[test]
fn an_unknown_end_holds_offsets_back_unless_a_switch_leaves_its_topic_out() {
    let mut local = LocalCluster::new(LinkKind::Strandline);
    let mut snapshots = Snapshots::default();
    snapshots.push(snapshot(5, None));
    assert_eq!(release(&mut snapshots, &local, Some(99)), None);
    snapshots.push(snapshot(6, Some(1)));
    assert_eq!(release(&mut snapshots, &local, None), None);
    let closing = LinkedTopic::new(&local.link, None, LinkState::Closing, 0);
    let changes = vec![LinkTopicChange::new(ORDERS, Some(closing))];
    local.apply(Command::SetLinkTopics { link: local.link.name.clone(), changes, seen: local.image.index });
    assert_eq!(release(&mut snapshots, &local, None), Some(6));
}

#[test]
fn a_former_primary_follows_the_deletion_of_an_offset_that_both_sides_had() {
    let mut local = LocalCluster::new(LinkKind::Strandline);
    local.commit(0, 70);
    local.commit(1, 5);
    assert!(local.copy(&[("orders", 0, Some(70))], None));
    assert_eq!(local.offsets(), [(0, 70), (1, 5)]);
    local.copy(&[], None);
    assert_eq!(local.offsets(), [(1, 5)]);
}
