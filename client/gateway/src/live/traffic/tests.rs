use super::*;
use crate::live::committed::PollSchedule;
use std::time::Duration;
use strandline_client::LogExtent;

/// The traffic of a cluster with the topic `t`, and a clock.
struct Fixture {
    traffic: Traffic,
    now: Instant,
    wall_ms: i64,
}

fn topic(id: u8) -> TopicDescription {
    let id = TopicId(uuid::Uuid::from_bytes([id; 16]));
    TopicDescription { name: "t".into(), id, partitions: Vec::new(), configs: BTreeMap::new() }
}

fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

fn states(groups: &[&str]) -> BTreeMap<String, String> {
    groups.iter().map(|name| ((*name).to_owned(), "Stable".to_owned())).collect()
}

impl Fixture {
    fn new(groups: &[&str]) -> Fixture {
        let now = Instant::now();
        let mut traffic = Traffic::default();
        traffic.update_topics(&[topic(1)]);
        traffic.update_readers(states(groups), false);
        assert_eq!(traffic.tick(now, 0, Reading::default()), None, "no tick without an earlier reading");
        Fixture { traffic, now, wall_ms: 0 }
    }

    fn pass(&mut self, seconds: u32) {
        self.now += Duration::from_secs(seconds.into());
        self.wall_ms += i64::from(seconds) * 1000;
    }

    fn ends(&mut self, ends: &[(i32, i64)]) {
        let extents = ends.iter().map(|&(partition, end)| (tp(partition), LogExtent::new(0, end)));
        self.traffic.update_extents(self.now, extents.collect());
    }

    fn commit(&mut self, group: &str, offsets: &[(i32, i64)]) {
        let offsets = offsets.iter().map(|&(partition, offset)| (tp(partition), offset)).collect();
        self.traffic.update_offsets(
            self.now,
            group,
            Commits { offsets, wall_ms: self.wall_ms, has_epoch: false },
        );
    }

    fn tick(&mut self) -> Tick {
        self.traffic.tick(self.now, self.wall_ms, Reading::default()).unwrap()
    }
}

#[test]
fn a_tick_contains_rates_backlogs_and_lag() {
    let mut fixture = Fixture::new(&["slow", "fast"]);
    fixture.ends(&[(0, 100), (1, 50)]);
    fixture.commit("slow", &[(0, 10), (1, 50)]);
    fixture.commit("fast", &[(0, 90)]);
    fixture.pass(2);
    fixture.ends(&[(0, 300), (2, 1_000)]);
    fixture.commit("slow", &[(0, 30), (1, 50)]);
    fixture.commit("fast", &[(0, 290)]);
    let reading = Reading { requests: 10, refused: 4, http_in: 6, ..Reading::default() };
    let Tick { point, deepest, groups, .. } =
        fixture.traffic.tick(fixture.now, fixture.wall_ms, reading).unwrap();
    assert_eq!(point.events_in, 100.0, "200 in two seconds; partition 2 was not known before");
    assert_eq!((point.events_out, groups[0].rate, groups[1].rate), (110.0, 10.0, 100.0));
    assert_eq!((point.requests, point.refused, point.http_in), (5.0, 2.0, 3.0));
    assert_eq!((point.depth, point.lag), (270, 280), "the slowest reader counts");
    assert_eq!(deepest, [Queue { topic: "t".into(), partition: 0, depth: 270, slowest: "slow".into() }]);

    // A commit of a smaller offset does not count as negative work, and a reader that is gone has no lag.
    fixture.pass(10);
    fixture.commit("slow", &[(0, 0)]);
    fixture.traffic.update_readers(states(&["slow"]), false);
    let tick = fixture.tick();
    assert_eq!(
        (tick.point.events_out, tick.point.lag, tick.group_count),
        (1.7, 300, 1),
        "20 in twelve seconds"
    );
}

#[test]
fn resets_are_no_reading_but_steady_commits_without_members_are() {
    let mut fixture = Fixture::new(&[]);
    fixture.traffic.update_readers([("g".to_owned(), "Empty".to_owned())].into(), false);
    for (offset, rate) in [(0, 0.0), (50_000, 0.0), (0, 0.0), (50_000, 0.0), (50_500, 0.0), (51_000, 100.0)] {
        fixture.pass(5);
        fixture.commit("g", &[(0, offset)]);
        assert_eq!(fixture.tick().point.events_out, rate, "at {offset}");
    }
}

#[test]
fn the_bytes_of_older_nodes_are_unknown() {
    let mut fixture = Fixture::new(&[]);
    fixture.traffic.update_bytes(fixture.now, [(1, BTreeMap::new())].into());
    assert_eq!(fixture.tick().point.bytes_in, None);
    assert_eq!(fixture.traffic.rates("t").bytes_out, None);
}

#[test]
fn purged_records_are_missed_and_no_backlog() {
    let mut fixture = Fixture::new(&["g"]);
    fixture.commit("g", &[(0, 40)]);
    fixture.traffic.update_extents(fixture.now, [(tp(0), LogExtent::new(100, 103))].into());
    let tick = fixture.tick();
    assert_eq!((tick.point.depth, tick.groups[0].lag, tick.groups[0].missed), (3, 3, 60));
}

#[test]
fn only_new_bytes_count_also_when_a_node_appears_or_restarts() {
    let mut fixture = Fixture::new(&[]);
    let node = |produced: u64| {
        BTreeMap::from([("t".to_owned(), ByteCounts { produced, fetched: 2 * produced, stored: 7 })])
    };
    fixture.traffic.update_bytes(fixture.now, [(1, node(1_000))].into());
    for (first, second, rate) in [(1_500, 9_000, 100.0), (2_000, 9_500, 200.0), (0, 10_000, 100.0)] {
        fixture.pass(5);
        fixture.traffic.update_bytes(fixture.now, [(1, node(first)), (2, node(second))].into());
        let point = fixture.tick().point;
        assert_eq!((point.bytes_in, point.bytes_out), (Some(rate), Some(2.0 * rate)));
    }
    assert_eq!(fixture.traffic.disk_bytes("t"), Some(14));
}

#[test]
fn topics_and_groups_have_five_minutes_of_history() {
    let mut fixture = Fixture::new(&["g"]);
    for second in 1..=400 {
        fixture.pass(1);
        fixture.ends(&[(0, 10 * second)]);
        fixture.commit("g", &[(0, 9 * second)]);
        fixture.tick();
    }
    let topic = fixture.traffic.topic_history("t", fixture.wall_ms);
    assert_eq!((topic.len(), topic[0].t, topic[0].rates.rate), (61, 101_000, 10.0));
    let group = fixture.traffic.group_history("g", fixture.wall_ms);
    assert_eq!((group[0].progress.lag, group[60].progress.lag, group[60].progress.rate), (101, 400, 9.0));
    assert!(fixture.traffic.group_history("other", fixture.wall_ms).is_empty());
}

#[test]
fn a_recreated_topic_starts_with_new_figures() {
    let mut fixture = Fixture::new(&[]);
    fixture.ends(&[(0, 100)]);
    fixture.traffic.update_topics(&[topic(2)]);
    fixture.pass(1);
    fixture.ends(&[(0, 300)]);
    assert_eq!(fixture.tick().point.events_in, 0.0);
}

#[test]
fn a_group_is_pending_until_its_offsets_arrive_and_then_has_its_lag_at_once() {
    let mut fixture = Fixture::new(&["a", "b", "c"]);
    fixture.ends(&[(0, 100)]);
    fixture.commit("a", &[(0, 40)]);
    fixture.commit("b", &[]);
    let rows: Vec<_> = fixture.traffic.groups("", 0, 3).0.iter().map(|row| (row.pending, row.lag)).collect();
    assert_eq!(rows, [(false, 60), (false, 0), (true, 0)]);
    assert_eq!(fixture.tick().groups_pending, 1);
}

#[test]
fn pending_groups_that_were_shown_are_fetched_first() {
    let mut fixture = Fixture::new(&[]);
    let states: BTreeMap<_, _> = (0..1000).map(|n| (format!("g{n:03}"), "Empty".to_owned())).collect();
    fixture.traffic.update_readers(states.clone(), false);
    fixture.commit("g998", &[]);
    let mut traffic = fixture.traffic;
    let (groups, _) = traffic.groups("", 0, 1000);
    traffic.mark_urgent(&groups[997..]);
    assert_eq!(PollSchedule::default().next(&states, &traffic.take_urgent(), 3), ["g997", "g999", "g000"]);
    traffic.mark_urgent(&groups);
    traffic.mark_urgent(&groups[500..]);
    assert_eq!(traffic.take_urgent().len(), MAX_URGENT);
}
