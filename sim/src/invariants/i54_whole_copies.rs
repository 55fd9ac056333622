//! I54: after the last fault, each replica's own segments hold all its offsets in intact batches again. Source: hazards
//! 36 and 71 to 73 in hazards.md.
//!
//! Not a [`super::Invariant`]: the run polls [`whole`] once the clients have ended, and before anything is read back, so
//! the nodes must find the remaining damage themselves. It reads the disks, because a node may serve from its memory.
//! I17 checks that fillers stand only for records without a good copy.

use super::{Check, named};
use crate::world::World;

named!("I54-whole-copies");

/// # Errors
/// Names the first replica with a damaged disk that lacks offsets, or reports damage.
pub fn whole(world: &World) -> Check {
    for (node, view) in world.views().iter().filter(|(_, view)| view.rotten) {
        for (tp, replica) in &*view.replicas {
            if replica.reports_damage() {
                return violated(format!("{tp}: node {node} still reports damage: {replica:?}"));
            }
            let missing = world.copies().missing(&[*node], tp, replica.log_start..replica.log_end);
            if !missing.is_empty() {
                return violated(format!("{tp}: the segments of node {node} lack the offsets {missing:?}"));
            }
        }
    }
    Ok(())
}
