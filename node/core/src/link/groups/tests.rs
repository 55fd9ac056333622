use super::*;
use strandline_metadata::command::tp;
use strandline_metadata::links::{LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::machine::apply;
use strandline_metadata::{Command, Delta, MetadataVersion, ProposalOrder, Response};
use strandline_record::{BrokerEpoch, BrokerId, TopicId};
use uuid::Uuid;

const ORDERS: TopicId = TopicId(Uuid::from_u128(1));

/// A cluster that copies the two partitions of `orders`, and the offsets of one group.
struct Here {
    image: Image,
    link: Link,
    group: Arc<str>,
}

impl Here {
    fn new(kind: LinkKind) -> Self {
        let link = Link::new("old", kind, "there", vec!["old:9092".into()]);
        let mut here = Here { image: Image::default(), link: link.clone(), group: "g".into() };
        let (id, cluster_id) = (BrokerId(1), Uuid::nil());
        here.apply(Command::FormCluster { cluster_id, now_ms: 0, metadata_version: MetadataVersion::V7 });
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
        let (link, group, seen) = (self.link.name.clone(), self.group.clone(), self.image.index);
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
        let (link, seen) = (self.link.name.clone(), self.image.index);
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
        let sent = offsets_to_send(&self.image, &self.link, &self.group);
        sent.iter().map(|(tp, position)| (tp.partition.0, position.offset.0)).collect()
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
    here.commit(0, 30);
    here.commit(1, 30);
    assert_eq!(here.sent(), [(0, 10), (1, 0)]);
}

#[test]
fn a_mirror_sends_offsets_only_for_a_group_that_came_to_its_closed_side() {
    let mut here = Here::new(LinkKind::Strandline);
    here.commit(0, 30);
    assert_eq!(here.sent(), []);
    let (link, group) = (here.link.name.clone(), here.group.clone());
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
    let (link, group, seen) = (here.link.name.clone(), here.group.clone(), here.image.index);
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
