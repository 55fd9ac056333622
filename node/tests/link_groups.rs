//! Groups that move back and forth across a link, and the offsets that a promotion finds.

use crate::common::linked::{LINK, Side, eventually, on_two_clusters};
use crate::common::transactional::Transactional;
use crate::common::wire::Wire;
use crate::link_compare::await_lacks;
use crate::linked_clients::{beat, commit, committed};
use crate::secured::add_rules;
use std::time::Duration;
use strandline_kafka::acl::{ALL, DENY, GROUP, LITERAL, rule};
use strandline_metadata::transactions::TransactionFlow;
use strandline_wire::v1;
use strandline_wire::v1::link_lack::Kind;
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

pub async fn fill(remote: &Side) {
    remote.create_topic("t", 2, &[("retention.ms", "-1")]).await;
    remote.write("t", 0, &["x"; 9]).await;
}

pub async fn link(local: &Side, remote: &Side) {
    local.start_link(remote.as_source()).await;
    local.await_partitions("t", |it| it.joined && it.records_behind == Some(0)).await;
}

async fn pause(local: &Side, paused: bool) {
    let request =
        v1::ChangeLinkRequest { link: LINK.to_owned(), paused: Some(paused), bytes_per_second: None };
    assert_eq!(local.links().await.change_link(request).await.unwrap().into_inner().error, None);
    sleep(ROUNDS).await;
}

async fn restart(side: &mut Side) {
    side.nodes[0].kill();
    side.nodes[0].start();
    sleep(ROUNDS).await;
}

#[test]
fn a_group_that_has_gone_on_remotely_keeps_its_offset_across_a_local_restart() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        link(local, remote).await;
        commit(&mut wire(local).await, 1).await;
        await_offset(remote, 1).await;
        local.nodes[0].kill();
        commit(&mut wire(remote).await, 8).await;
        local.nodes[0].start();
        await_offset(local, 8).await;
        await_offset(remote, 8).await;
        local.await_status(|status| status.groups.iter().all(|group| !group.runs_here)).await;
    });
}

#[test]
fn the_first_member_of_a_group_that_comes_again_gets_the_newest_offset() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        link(local, remote).await;
        commit(&mut wire(local).await, 1).await;
        await_offset(remote, 1).await;
        pause(local, true).await;
        commit(&mut wire(remote).await, 8).await;
        let mut member = wire(local).await;
        assert_eq!(beat(&mut member, JOIN).await, 0);
        assert_eq!(committed(&mut member).await, Some(8));
    });
}

#[test]
fn a_dead_local_member_does_not_leave_stale_offsets_to_its_successor() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        commit(&mut wire(remote).await, 1).await;
        link(local, remote).await;
        assert_eq!(beat(&mut wire(local).await, JOIN).await, 0);
        commit(&mut wire(remote).await, 8).await;
        sleep(ROUNDS).await;
        let mut successor = wire(local).await;
        eventually(async || (beat(&mut successor, JOIN).await == 0).then_some(()).ok_or("refused")).await;
        assert_eq!(committed(&mut successor).await, Some(8));
    });
}

#[test]
fn a_local_reset_outlasts_a_restart_and_is_sent_back_only_on_order() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        commit(&mut wire(remote).await, 8).await;
        link(local, remote).await;
        commit(&mut wire(local).await, 2).await;
        restart(local).await;
        local
            .await_status(|status| status.groups.iter().any(|group| group.problem.contains("set back")))
            .await;
        await_offset(local, 2).await;
        await_offset(remote, 8).await;
        let request = v1::ReturnGroupRequest { link: LINK.into(), group: "g".into() };
        assert_eq!(local.links().await.return_group(request).await.unwrap().into_inner().error, None);
        await_offset(remote, 2).await;
    });
}

#[test]
fn a_group_whose_remote_offsets_cannot_be_read_does_not_start_locally() {
    on_two_clusters(1, 1, async |local, remote| {
        let config = &mut remote.nodes[0].config;
        (config.authorizer_enable, config.allow_everyone_if_no_acl_found) = (true, true);
        restart(remote).await;
        fill(remote).await;
        commit(&mut wire(remote).await, 5).await;
        add_rules(&mut wire(remote).await, vec![rule("*", GROUP, LITERAL, "g", ALL, DENY)]).await;
        link(local, remote).await;
        assert_ne!(beat(&mut wire(local).await, JOIN).await, 0);
        let groups = Some(v1::LinkFilter { exclude: vec!["g".into()], ..Default::default() });
        local.start_link(v1::LinkSettings { groups, ..remote.as_source() }).await;
        assert_eq!(beat(&mut wire(local).await, JOIN).await, 0);
    });
}

async fn mirror(local: &Side, remote: &Side) {
    let of = |side: &Side| v1::LinkSettings { kind: v1::LinkKind::Strandline.into(), ..side.as_source() };
    let request = v1::StartLinkRequest { settings: Some(of(local)), is_primary: true, ..Default::default() };
    assert_eq!(remote.links().await.start_link(request).await.unwrap().into_inner().error, None);
    local.start_link(of(remote)).await;
    local.await_partitions("t", |it| it.joined && it.records_behind == Some(0)).await;
}

#[test]
fn a_mirror_stores_an_offset_only_after_the_results_in_other_partitions() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        mirror(local, remote).await;
        let mut holder = Transactional::new(remote.node(), "holder", TransactionFlow::Implicit).await;
        holder.write(1, "open").await;
        remote.write("t", 1, &["result"]).await;
        commit(&mut wire(remote).await, 9).await;
        local.await_status(|status| status.groups.iter().any(|group| group.problem.contains("t-1"))).await;
        restart(local).await;
        assert_eq!(committed(&mut wire(local).await).await, Some(0));
        holder.end(false).await;
        await_offset(local, 9).await;
        assert_eq!(local.records("t", 1).await, [(1, "result".to_owned())]);
    });
}

#[test]
fn a_dead_member_in_the_primary_does_not_take_a_group_back_in_the_mirror() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        mirror(local, remote).await;
        let mut dead = wire(remote).await;
        commit(&mut dead, 2).await;
        assert_eq!(beat(&mut dead, JOIN).await, 0);
        commit(&mut wire(local).await, 7).await;
        sleep(ROUNDS).await;
        assert_eq!(committed(&mut wire(local).await).await, Some(7));
        assert_eq!(beat(&mut dead, LEAVE).await, 0);
        await_offset(remote, 7).await;
    });
}

#[test]
fn an_offset_that_a_dead_local_member_keeps_out_is_lacking_until_its_session_ends() {
    for joins_before_the_link in [true, false] {
        on_two_clusters(1, 1, async |local, remote| {
            fill(remote).await;
            commit(&mut wire(remote).await, 1).await;
            if joins_before_the_link {
                assert_eq!(beat(&mut wire(local).await, JOIN).await, 0);
                mirror(local, remote).await;
            } else {
                mirror(local, remote).await;
                assert_eq!(beat(&mut wire(local).await, JOIN).await, 0);
            }
            commit(&mut wire(remote).await, 8).await;
            await_lacks(local, &[(Kind::Offsets, "", false)]).await;
            sleep(ROUNDS).await;
            // The remote offset moves between the two looks of a comparison.
            let moves_on = async {
                sleep(Duration::from_millis(600)).await;
                commit(&mut wire(remote).await, 9).await;
            };
            let mut links = local.links().await;
            let (compared, ()) =
                tokio::join!(links.compare_link(v1::CompareLinkRequest::default()), moves_on);
            let lacks = compared.unwrap().into_inner().lacks;
            assert!(lacks.iter().any(|lack| lack.message.contains("does not get it")), "{lacks:?}");
            sleep(ROUNDS).await;
            await_lacks(local, &[]).await;
            assert_eq!(committed(&mut wire(local).await).await, Some(9));
        });
    }
}

#[test]
fn a_reset_of_kafkajs_is_copied_as_the_log_start_offset() {
    on_two_clusters(1, 1, async |local, remote| {
        fill(remote).await;
        commit(&mut wire(remote).await, 8).await;
        mirror(local, remote).await;
        await_offset(local, 8).await;
        commit(&mut wire(remote).await, -2).await;
        await_offset(local, 0).await;
    });
}
