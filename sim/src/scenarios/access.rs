//! Users and access rules that change while clients use them.

use super::Scenario;
use super::common::{first_partition, nodes_except, not_provoked, seconds, small_cluster};
use crate::harness::Harness;
use crate::harness::controls::hosts;
use crate::history::{AccessDecision, EventKind};
use crate::run_plan::RunPlan;
use crate::workload::Signal;
use crate::workload::access::{AccessPlan, Addresses, revoke};
use crate::world::{Failure, software};

pub const STALE_PERMISSIONS: Scenario = Scenario {
    name: "stale-rights",
    hazard: 49,
    about: "users and access rules change while one node after another is cut off or restarts: no node may continue with \
        rights that were revoked",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        plan.demand_logins();
    },
    script: stale_permissions,
};

fn stale_permissions(harness: &mut Harness<'_>) -> Result<(), Failure> {
    disturb_each_node(harness)?;
    let work = &harness.work;
    match work.access_changes >= 10 && work.access_served >= 10 && work.access_refused >= 10 {
        true => Ok(()),
        false => Err(not_provoked(&format!("too few changes or requests: {work:?}"))),
    }
}

fn disturb_each_node(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for id in harness.world.node_ids() {
        // Clients still reach the node, which learns of all changes at once afterwards.
        let cut = harness.cut(&hosts([id]), &hosts(nodes_except(harness, &[id])));
        harness.run_for(seconds(3))?;
        harness.repair(cut);
        harness.run_for(seconds(3))?;
        // The node dies with the changes that it could not pass on, so it must not have acknowledged them.
        let cut = harness.cut(&hosts([id]), &hosts(nodes_except(harness, &[id])));
        harness.run_for(seconds(3))?;
        harness.crash(id);
        harness.repair(cut);
        harness.start_in(id, seconds(1));
        harness.run_for(seconds(4))?;
    }
    Ok(())
}

pub const ENDED_SESSIONS: Scenario = Scenario {
    name: "ended-sessions",
    hazard: 49,
    about: "a person logs in and out while one node after another is cut off or restarts: no node may serve a session \
        whose end it has applied",
    setup: |plan: &mut RunPlan| {
        (STALE_PERMISSIONS.setup)(plan);
        plan.access = plan.access.map(AccessPlan::with_sign_on);
    },
    script: ended_sessions,
};

fn ended_sessions(harness: &mut Harness<'_>) -> Result<(), Failure> {
    harness.run_for(seconds(8))?;
    disturb_each_node(harness)?;
    let count = |is_counted: fn(&EventKind) -> bool| {
        harness.history.iter().filter(|event| is_counted(&event.kind)).count()
    };
    let logouts = count(|kind| matches!(kind, EventKind::LoggedOut { .. }));
    let served = count(|kind| matches!(kind, EventKind::LoginUsed { response: AccessDecision::Served, .. }));
    let refused =
        count(|kind| matches!(kind, EventKind::LoginUsed { response: AccessDecision::LoginRefused(_), .. }));
    if logouts < 2 || served < 4 || refused < 4 {
        return Err(not_provoked(&format!(
            "{logouts} logouts, {served} requests served and {refused} refused"
        )));
    }
    Ok(())
}

pub const REVOKED_PERMISSIONS: Scenario = Scenario {
    name: "revoked-rights",
    hazard: 49,
    about: "a user with an open stream loses a right, and later gets a new password: its next write must be refused",
    setup: STALE_PERMISSIONS.setup,
    script: revoked_permissions,
};

fn revoked_permissions(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let bootstrap = Addresses { grpc: harness.world.bootstrap(), kafka: harness.world.kafka_bootstrap() };
    let done = Signal::default();
    let signal = done.clone();
    let code =
        async move |world| revoke(world, bootstrap.clone(), first_partition().topic, signal.clone()).await;
    harness.world.add_client("revoker", software(code));
    harness.require(seconds(30), "all changes of the user", |_| done.is_set())
}
