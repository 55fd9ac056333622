//! Groups that move back and forth across a link, and the offsets that a promotion finds.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters};
use crate::common::transactional::Transactional;
use crate::common::wire::Wire;
use crate::linked_clients::{beat, commit, committed};
use crate::secured::add_rules;
use std::time::Duration;
use strandline_kafka::acl::{ALL, DENY, GROUP, LITERAL, rule};
use strandline_metadata::transactions::TransactionFlow;
use strandline_wire::v1;
use tokio::time::sleep;

/// Time for several rounds of the link.
pub const ROUNDS: Duration = Duration::from_secs(8);
/// Member epochs with which a heartbeat joins and leaves.
pub const JOIN: i32 = 0;
const LEAVE: i32 = -1;

pub async fn wire(side: &Side) -> Wire {
    Wire::introduced(side.node()).await
}

pub async fn await_offset(side: &Side, offset: i64) {
    eventually(async || {
        let found = committed(&mut wire(side).await).await;
        if found == Some(offset) { Ok(()) } else { Err(found) }
    })
    .await;
}

pub async fn fill(there: &Side) {
    there.create_topic("t", 2, &[("retention.ms", "-1")]).await;
    there.write("t", 0, &["x"; 9]).await;
}

pub async fn link(here: &Side, there: &Side) {
    here.start_link(there.as_source()).await;
    here.await_partitions("t", |it| it.joined && it.records_behind == Some(0)).await;
}

async fn pause(here: &Side, paused: bool) {
    let request =
        v1::ChangeLinkRequest { link: LINK.to_owned(), paused: Some(paused), bytes_per_second: None };
    assert_eq!(here.links().await.change_link(request).await.unwrap().into_inner().error, None);
    sleep(ROUNDS).await;
}

async fn restart(side: &mut Side) {
    side.nodes[0].kill();
    side.nodes[0].start();
    sleep(ROUNDS).await;
}

#[test]
fn a_group_that_has_gone_on_there_keeps_its_offset_across_a_restart_here() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        link(here, there).await;
        commit(&mut wire(here).await, 1).await;
        await_offset(there, 1).await;
        here.nodes[0].kill();
        commit(&mut wire(there).await, 8).await;
        here.nodes[0].start();
        await_offset(here, 8).await;
        await_offset(there, 8).await;
        here.await_status(|status| status.groups.iter().all(|group| !group.runs_here)).await;
    });
}

#[test]
fn the_first_member_of_a_group_that_comes_again_gets_the_newest_offset() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        link(here, there).await;
        commit(&mut wire(here).await, 1).await;
        await_offset(there, 1).await;
        pause(here, true).await;
        commit(&mut wire(there).await, 8).await;
        let mut member = wire(here).await;
        assert_eq!(beat(&mut member, JOIN).await, 0);
        assert_eq!(committed(&mut member).await, Some(8));
    });
}

#[test]
fn a_dead_member_here_does_not_leave_stale_offsets_to_its_successor() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        commit(&mut wire(there).await, 1).await;
        link(here, there).await;
        assert_eq!(beat(&mut wire(here).await, JOIN).await, 0);
        commit(&mut wire(there).await, 8).await;
        sleep(ROUNDS).await;
        let mut successor = wire(here).await;
        eventually(async || (beat(&mut successor, JOIN).await == 0).then_some(()).ok_or("refused")).await;
        assert_eq!(committed(&mut successor).await, Some(8));
    });
}

#[test]
fn a_reset_here_outlasts_a_restart_and_goes_there_only_on_order() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        commit(&mut wire(there).await, 8).await;
        link(here, there).await;
        commit(&mut wire(here).await, 2).await;
        restart(here).await;
        here.await_status(|status| status.groups.iter().any(|group| group.problem.contains("set back")))
            .await;
        await_offset(here, 2).await;
        await_offset(there, 8).await;
        let request = v1::ReturnGroupRequest { link: LINK.into(), group: "g".into() };
        assert_eq!(here.links().await.return_group(request).await.unwrap().into_inner().error, None);
        await_offset(there, 2).await;
    });
}

#[test]
fn a_group_whose_offsets_there_cannot_be_read_does_not_start_here() {
    on_two_clusters(1, 1, async |here, there| {
        let config = &mut there.nodes[0].config;
        (config.authorizer_enable, config.allow_everyone_if_no_acl_found) = (true, true);
        restart(there).await;
        fill(there).await;
        commit(&mut wire(there).await, 5).await;
        add_rules(&mut wire(there).await, vec![rule("*", GROUP, LITERAL, "g", ALL, DENY)]).await;
        link(here, there).await;
        assert_ne!(beat(&mut wire(here).await, JOIN).await, 0);
        let groups = Some(v1::LinkFilter { exclude: vec!["g".into()], ..Default::default() });
        here.start_link(v1::LinkSettings { groups, ..there.as_source() }).await;
        assert_eq!(beat(&mut wire(here).await, JOIN).await, 0);
    });
}

async fn mirror(here: &Side, there: &Side) {
    let of = |side: &Side| v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..side.as_source() };
    let request = v1::StartLinkRequest { settings: Some(of(here)), is_primary: true, ..Default::default() };
    assert_eq!(there.links().await.start_link(request).await.unwrap().into_inner().error, None);
    here.start_link(of(there)).await;
    here.await_partitions("t", |it| it.joined && it.records_behind == Some(0)).await;
}

#[test]
fn a_mirror_stores_an_offset_only_after_the_results_in_other_partitions() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        mirror(here, there).await;
        let mut holder = Transactional::new(there.node(), "holder", TransactionFlow::Implicit).await;
        holder.write(1, "open").await;
        there.write("t", 1, &["result"]).await;
        commit(&mut wire(there).await, 9).await;
        here.await_status(|status| status.groups.iter().any(|group| group.problem.contains("t-1"))).await;
        restart(here).await;
        assert_eq!(committed(&mut wire(here).await).await, Some(0));
        holder.end(false).await;
        await_offset(here, 9).await;
        assert_eq!(here.records("t", 1).await, [(1, "result".to_owned())]);
    });
}

#[test]
fn a_dead_member_in_the_primary_does_not_take_a_group_back_in_the_mirror() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        mirror(here, there).await;
        let mut dead = wire(there).await;
        commit(&mut dead, 2).await;
        assert_eq!(beat(&mut dead, JOIN).await, 0);
        commit(&mut wire(here).await, 7).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&mut wire(here).await).await, Some(7));
        assert_eq!(beat(&mut dead, LEAVE).await, 0);
        await_offset(there, 7).await;
    });
}

#[test]
fn a_reset_of_kafkajs_is_copied_as_the_log_start_offset() {
    on_two_clusters(1, 1, async |here, there| {
        fill(there).await;
        commit(&mut wire(there).await, 8).await;
        mirror(here, there).await;
        await_offset(here, 8).await;
        commit(&mut wire(there).await, -2).await;
        await_offset(here, 0).await;
    });
}
