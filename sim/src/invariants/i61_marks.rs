//! I61: no healthy node is marked as slow twice for one load, and the cluster ends up with all its copies and a report of
//! the overload. Source: hazard 43 in hazards.md.
//!
//! Not a [`super::Invariant`]: only a condition knows that its nodes are equal, and that one load causes all delays. A
//! node that loses only its leadership counts as marked.

use super::{Check, named};
use std::collections::BTreeSet;

named!("I61-marks");

/// The nodes that were marked as slow since a load began.
#[derive(Debug, Default)]
pub struct Marks {
    marked: BTreeSet<u64>,
    /// Each node that was marked, in order.
    order: Vec<u64>,
}

impl Marks {
    /// Records the nodes that are marked after a step.
    ///
    /// # Errors
    /// One of them is marked for the second time.
    pub fn observe(&mut self, marked: BTreeSet<u64>) -> Check {
        for id in marked.difference(&self.marked) {
            let is_again = self.order.contains(id);
            self.order.push(*id);
            if is_again {
                return violated(format!(
                    "one load had these healthy nodes marked in turn: {:?}",
                    self.order
                ));
            }
        }
        self.marked = marked;
        Ok(())
    }

    /// Checks the state once the cluster has had time to settle under the load.
    ///
    /// # Errors
    /// A node is still marked, or the marks have ended without a report of the overload.
    pub fn settled(&self, reports_overload: bool) -> Check {
        if !self.marked.is_empty() {
            return violated(format!(
                "the healthy nodes {:?} are still marked, of {:?}",
                self.marked, self.order
            ));
        }
        if !self.order.is_empty() && !reports_overload {
            return violated(format!(
                "a load had the nodes {:?} marked, and no overload is reported",
                self.order
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::assert_violation;

    #[test]
    fn a_load_may_cost_each_node_one_mark_that_ends() {
        let mut marks = Marks::default();
        marks.settled(false).unwrap();
        for marked in [&[1][..], &[1], &[1, 2], &[2]] {
            marks.observe(marked.iter().copied().collect()).unwrap();
        }
        assert_violation(marks.settled(true), "still marked");
        marks.observe([].into()).unwrap();
        marks.settled(true).unwrap();
        assert_violation(marks.settled(false), "no overload");
        assert_violation(marks.observe([1].into()), "[1, 2, 1]");
    }
}
