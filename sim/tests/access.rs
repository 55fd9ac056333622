//! The oracle notices a node that does not apply the access rules.

use std::time::Duration;
use strandline_record::BrokerId;
use strandline_sim::harness::Harness;
use strandline_sim::run::Limits;
use strandline_sim::run_plan::draw_run_plan;
use strandline_sim::scenarios;
use strandline_sim::seeds::Seed;
use strandline_sim::trace::{Detail, Trace};
use strandline_sim::world::Failure;

#[test]
fn a_node_that_ignores_the_access_rules_is_noticed() {
    let seed = Seed::new(1);
    let mut plan = draw_run_plan(seed, Limits::default());
    (plan.kafka, plan.http, plan.transactions) = (None, None, None);
    (scenarios::named("stale-rights").expect("it exists").setup)(&mut plan);
    plan.overrides.node = |config| config.authorizer_enable = config.node_id != BrokerId(2);
    let trace = Trace::new(Detail::Notes);
    let limit = Duration::from_secs(60);
    let mut nobody = ();
    let mut harness = Harness::new(seed, trace, plan, limit, &mut nobody);
    harness.form().unwrap();
    harness.make_topics().unwrap();
    harness.start_clients();
    match harness.run_for(Duration::from_secs(60)) {
        Err(Failure::Safety(violation)) => {
            assert_eq!(violation.invariant, "I21-access");
            assert!(violation.what.contains("the user lacks the right"), "{violation}");
        }
        other => panic!("{other:?}; {:?}", harness.work),
    }
}
