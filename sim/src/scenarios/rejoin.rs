//! A replica that starts over, so that its earlier acknowledgements must not count.

use super::Scenario;
use super::common::{controller_except, first_partition, get_trio, ms, not_provoked, seconds};
use crate::harness::Harness;
use crate::harness::controls::{host, hosts};
use crate::workload::admin::AdminCommand;
use crate::world::Failure;

pub const EMPTY_RETURN: Scenario = Scenario {
    name: "empty-return",
    hazard: 14,
    about: "a follower of an idle partition is removed, deletes its log and is added again before the leader \
        learns of the removal",
    setup: super::isr::EARLY_REJOIN.setup,
    script: empty_return,
};

fn empty_return(harness: &mut Harness<'_>) -> Result<(), Failure> {
    let tp = first_partition();
    let (leader, second, last) = get_trio(harness, &tp)?;
    let controller = controller_except(harness, &[leader, second, last])?
        .ok_or_else(|| not_provoked("a controller without a replica"))?;
    let reassign = |replicas: &[u64]| AdminCommand::Reassign { tp: tp.clone(), replicas: replicas.to_vec() };
    // Moves the admin to another node, because the leader will not reach the controller.
    harness.cut(&["admin".to_owned()], &hosts([leader]));
    harness.carry_out(reassign(&[leader, second, last]))?;
    // Without writes, the follower's last acknowledgement stays at the high watermark.
    harness.pause("producer-0");
    harness.run_for(ms(300))?;
    let held = harness.hold(&host(leader), &host(controller));
    harness.hold(&host(leader), &host(last));
    harness.commands.submit(reassign(&[leader, second]));
    harness.require(seconds(20), "the removal", |harness| harness.replica(last, &tp).is_none())?;
    harness.run_for(ms(200))?;
    harness.commands.submit(reassign(&[leader, second, last]));
    harness.require(seconds(20), "the return with an empty log", |harness| {
        harness.replica(last, &tp).is_some_and(|at| at.log_end == 0)
    })?;
    harness.repair(held);
    harness.run_for(seconds(2))
}
