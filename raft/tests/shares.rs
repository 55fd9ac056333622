//! Share groups in the log, the state store and snapshots.

use crate::common::{Cluster, eager_snapshots};
use strandline_metadata::command::tp;
use strandline_metadata::share::{OpenState, ShareCursor, ShareProgress, ShareSave, queue_defaults};
use strandline_metadata::{Command, Delta, Image, Response, machine};
use strandline_raft::{AppliedPosition, SledStore, StateStore, StoredState};
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicId};
use uuid::Uuid;

const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

/// Creates a topic with one partition, and the share group `q`.
fn create_queue(cluster: &Cluster) {
    assert!(cluster.register(1, 1));
    let id = BrokerId(1);
    let epoch = cluster.up_to_date(1).brokers[&id].epoch;
    cluster.propose(1, Command::UnfenceBroker { id, epoch });
    let assignments = vec![vec![id]];
    let configs = Default::default();
    cluster.propose(1, Command::CreateTopic { id: TOPIC, name: "t".into(), assignments, configs, now_ms: 1 });
    cluster.propose(1, Command::create_share_group("q".into(), queue_defaults(), 1));
}

/// A save that admits two records, and leaves one of them open.
fn next_save(image: &Image) -> Command {
    let before = image.share_progress("q", tp(TOPIC, 0));
    let from = before.map_or(0, |before| before.cursor.next.0);
    let save = ShareSave {
        group: "q".into(),
        partition: tp(TOPIC, 0),
        leader_epoch: LeaderEpoch(1),
        expected: before.map(ShareProgress::version),
        cursor: ShareCursor { next: Offset(from + 2), ..ShareCursor::at(Offset(0)) },
        changes: vec![(Offset(from)..Offset(from + 1), Some(OpenState::default()))],
    };
    Command::SaveShareProgress { saves: vec![save], now_ms: 2 }
}

fn save(cluster: &Cluster) {
    assert_eq!(cluster.propose(1, next_save(&cluster.up_to_date(1))), Response::SharesSaved(vec![true]));
}

#[test]
fn only_the_first_save_wakes_the_followers_of_the_image() {
    let cluster = Cluster::simulated(1, |_| {});
    create_queue(&cluster);
    let mut images = cluster.handle(1).images();
    images.take();
    save(&cluster);
    assert!(images.take().is_some());
    save(&cluster);
    assert!(images.take().is_none());
}

#[test]
fn saves_survive_the_death_of_all_nodes_and_reach_a_late_node_in_a_snapshot() {
    let mut cluster = Cluster::real(3, eager_snapshots);
    create_queue(&cluster);
    cluster.node(3).kill();
    (0..70).for_each(|_| save(&cluster));
    let before = cluster.up_to_date(1);
    (1..=2).for_each(|id| cluster.node(id).kill());
    (1..=3).for_each(|id| cluster.node(id).start());
    for id in 1..=3 {
        assert_eq!(Image { index: before.index, ..Image::clone(&cluster.up_to_date(id)) }, *before);
    }
}

#[test]
fn the_state_store_has_a_share_group_after_each_of_its_steps() {
    let cluster = Cluster::simulated(1, |_| {});
    create_queue(&cluster);
    let steps: [fn(&Image) -> Command; 7] = [
        next_save,
        next_save,
        |_| Command::AddPartitions { topic: TOPIC, expected: 1, assignments: vec![vec![BrokerId(1)]] },
        |_| Command::create_share_group("other".into(), queue_defaults(), 1),
        |_| Command::DeleteTopic { id: TOPIC },
        |_| Command::DeleteGroup { group: "q".into() },
        |_| {
            let unset = queue_defaults().into_keys().collect();
            Command::AlterGroupConfigs { group: "q".into(), set: Default::default(), unset }
        },
    ];
    let dir = tempfile::tempdir().unwrap();
    let mut store = SledStore::new(dir.path());
    let mut image = Image::clone(&cluster.up_to_date(1));
    let mut delta = Delta { full: true, ..Delta::default() };
    for (index, step) in (image.index + 1..).zip(steps) {
        let command = step(&image);
        machine::apply(&mut image, index, &command, &mut delta);
        assert!(delta.key_count() > 0, "{command:?}");
        let state = StoredState { applied: AppliedPosition::default(), image: image.clone().into() };
        store.write(&state, &std::mem::take(&mut delta)).unwrap();
        assert_eq!(store.load().unwrap(), Some(state), "{command:?}");
    }
}
