use super::*;
use strandline_effort::quick_or_whole;

const SMALL: Shape = Shape { seed: 1, nodes: 5, racks: Some(3), partitions: 40, days: 60 };

fn walk_quietly(shape: Shape) -> Report {
    walk(shape, &mut |_| {})
}

#[test]
fn small_clusters_keep_all_rules_for_a_year_and_copy_little_more_than_they_must() {
    for seed in 0..quick_or_whole(4, 48) {
        let nodes = [5, 3, 4, 9, 6, 7, 12, 16][seed as usize % 8];
        let partitions = nodes * [6, 12, 30][seed as usize % 3];
        let report = walk_quietly(Shape { seed, nodes, racks: None, partitions, days: 365 });
        assert_eq!(report.worst_rule(), None, "{report}");
        assert!(report.least_bytes() > 0, "{report}");
        assert!(report.copied_bytes() <= report.least_bytes() * 3 / 2, "{report}");
    }
}

#[test]
fn a_seed_gives_the_same_walk_and_the_same_plot_each_time() {
    let report = walk_quietly(SMALL);
    assert_eq!(walk_quietly(SMALL), report);
    assert_eq!(walk_quietly(SMALL).plot(), report.plot());
    assert!(!report.plot().contains("NaN"));
    assert_ne!(walk_quietly(Shape { seed: 2, ..SMALL }).episodes, report.episodes);
}

#[test]
fn the_loss_of_a_node_costs_at_least_the_bytes_that_it_held() {
    let shape = Shape { nodes: 9, partitions: 90, days: 0, ..SMALL };
    let mut walk = Walk::new(shape);
    while let Some(entry) = walk.calendar.next(&walk.cluster) {
        walk.play(entry);
    }
    let victim = *walk.cluster.nodes.keys().next_back().unwrap();
    // Nobody can copy an only replica.
    let logs = walk.cluster.disks.logs.iter().map(|(_, logs)| logs);
    let copied = logs.filter(|logs| logs.holders.len() > 1 && logs.holders.contains(&victim));
    let held_bytes: u64 = copied.map(|logs| logs.bytes).sum();
    assert!(held_bytes > 0);
    walk.cluster.stop(victim, crate::cluster::Process::Silent);
    assert!(matches!(walk.settle(), Ending::Rested { .. }));
    let traffic = walk.cluster.take_traffic();
    let least_bytes = lower_bound::least_bytes(&ClusterSnapshot::take(&walk.cluster, &walk.moved), &traffic);
    assert!((held_bytes..=traffic.copied_bytes).contains(&least_bytes), "{held_bytes}, {least_bytes}");
}
