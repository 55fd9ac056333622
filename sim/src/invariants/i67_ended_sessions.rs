//! I67: an ended session of single sign-on never works again on a node that has applied its end. Source: hazard 49 in
//! hazards.md.
//!
//! A node has applied a logout once its metadata has reached the newest index that any node had when the logout was
//! acknowledged. That binds the node for good: also on open connections, and after a restart with older metadata.

use super::{Check, Invariant, Observation, named};
use crate::history::{AccessDecision, Event, EventKind};
use std::collections::BTreeMap;

named!("I67-ended-sessions");

#[derive(Debug, Default)]
pub struct EndedSessions {
    newest_index: u64,
    /// The number of each ended session, with a metadata index that contains its end. The indexes ascend.
    logouts: Vec<(u64, u64)>,
    /// For each node, the times at which it was first seen to have applied the first entries of `logouts`.
    applied_us: BTreeMap<u64, Vec<u64>>,
}

impl EndedSessions {
    fn check_served(&self, login: u64, node: u64, asked_us: u64) -> Check {
        let position = self.logouts.iter().position(|(ended, _)| *ended == login);
        match position.and_then(|position| self.applied_us.get(&node)?.get(position)) {
            Some(applied_us) if *applied_us < asked_us => violated(format!(
                "node {node} served a request of session {login} that began at {asked_us} µs, although it had applied \
                 the session's end at {applied_us} µs"
            )),
            _ => Ok(()),
        }
    }
}

impl Invariant for EndedSessions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::LoggedOut { login, .. } => self.logouts.push((*login, self.newest_index)),
            EventKind::LoginUsed { login, node, asked_us, response: AccessDecision::Served, .. } => {
                return self.check_served(*login, *node, *asked_us);
            }
            _ => {}
        }
        Ok(())
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes {
            self.newest_index = self.newest_index.max(view.image.index);
            let applied_us = self.applied_us.entry(*node).or_default();
            while self.logouts.get(applied_us.len()).is_some_and(|(_, index)| *index <= view.image.index) {
                applied_us.push(seen.now_us);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, assert_violation};
    use super::*;

    fn serve(bench: &mut TestBench, login: u64, node: u64) -> Check {
        bench.step().unwrap();
        bench.step().unwrap();
        let asked_us = bench.now_us;
        let response = AccessDecision::Served;
        bench.record(EventKind::LoginUsed { session: READER, login, node, asked_us, response })
    }

    #[test]
    fn a_logout_binds_each_node_from_the_time_at_which_it_has_applied_it() {
        let mut bench = TestBench::new(|_| Box::new(EndedSessions::default()));
        let before = bench.nodes[&3].image.clone();
        bench.publish();
        bench.nodes.get_mut(&3).unwrap().image = before.clone();
        serve(&mut bench, 7, 1).unwrap();
        bench.record(EventKind::LoggedOut { session: READER, login: 7 }).unwrap();
        assert_violation(serve(&mut bench, 7, 1), "node 1 served a request of session 7");
        serve(&mut bench, 8, 1).unwrap();
        serve(&mut bench, 7, 3).unwrap();

        bench.nodes.get_mut(&1).unwrap().image = before;
        assert_violation(serve(&mut bench, 7, 1), "node 1 served");
    }
}
