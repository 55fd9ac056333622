//! Schemas that change through all nodes, while some of these lag, are cut off or restart.

use super::Scenario;
use super::common::{ms, nodes_except, not_provoked, seconds, small_cluster};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::run_plan::RunPlan;
use crate::world::Failure;

pub const STALE_SCHEMAS: Scenario = Scenario {
    name: "stale-schemas",
    hazard: 50,
    about: "schemas are registered, deleted and used through all nodes, while one after another lags, is cut off and \
        restarts: no id may mean two schemas or be unknown after its registration",
    setup: |plan: &mut RunPlan| {
        small_cluster(plan, 3, 1);
        (plan.readers, plan.members) = (0, 0);
        plan.overrides.producer = |_, plan| plan.pause = ms(50);
        plan.use_registry();
    },
    script: stale_schemas,
};

fn stale_schemas(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for id in harness.world.node_ids() {
        let others = nodes_except(harness, &[id]);
        // The node keeps its partitions, but learns of a change after the client that made it.
        let slow: Vec<_> =
            others.iter().map(|other| harness.slow_link(&host(id), &host(*other), ms(30))).collect();
        harness.run_for(seconds(5))?;
        slow.into_iter().for_each(|fault| harness.repair(fault));
        // Clients still reach the node, whose proposals arrive late or never.
        let cut = harness.cut(&hosts([id]), &hosts(others));
        harness.run_for(seconds(2))?;
        harness.repair(cut);
        harness.run_for(seconds(2))?;
        harness.crash(id);
        harness.start_in(id, ms(500));
        harness.run_for(seconds(3))?;
    }
    let work = &harness.work;
    match work.schemas_registered >= 10 && work.schemas_read >= 10 && work.schemas_deleted > 0 {
        true => Ok(()),
        false => Err(not_provoked(&format!("too few requests were served: {work:?}"))),
    }
}
