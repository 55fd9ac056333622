//! For I14: the epochs of each member of a consumer-protocol group (KIP-848) over time. A member's commit
//! carries its epoch instead of a generation and is accepted only in that epoch.
//!
//! A member learns of an epoch after it is agreed, so the agreed epoch at the start of its commit is the same
//! or a later one. Epochs of a member only grow. A node that accepts a commit shows the state in which it did
//! so, or a newer one, before the client gets the response. A member that is gone or temporarily away has no
//! epoch.

use super::ledger::{Ledger, Moment};
use crate::history::Session;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Epoch recorded while a member is not in the group.
const NOWHERE: i32 = -1;

/// A member epoch and when it began.
type EpochSpan = (Moment, i32);

#[derive(Debug, Default)]
pub struct MemberEpochs {
    /// Epochs in order, by group and member.
    spans: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Vec<EpochSpan>>>,
    /// Member id of each session.
    members: BTreeMap<(Session, Arc<str>), Arc<str>>,
}

impl MemberEpochs {
    /// Records a newer agreed state.
    pub fn observe(&mut self, ledger: &Ledger) {
        for (name, group) in &ledger.newest.consumer_groups {
            let members = self.spans.entry(name.clone()).or_default();
            for id in group.members.keys() {
                members.entry(id.clone()).or_default();
            }
        }
        for (name, members) in &mut self.spans {
            let group = ledger.newest.consumer_groups.get(name);
            for (id, spans) in members {
                let member = group.and_then(|group| group.members.get(id)).filter(|member| !member.away);
                let epoch = member.map_or(NOWHERE, |member| member.epoch);
                if spans.last().is_none_or(|(_, last)| *last != epoch) {
                    spans.push((ledger.now, epoch));
                }
            }
        }
    }

    pub fn assigned(&mut self, session: Session, group: &Arc<str>, member: &Arc<str>) {
        self.members.insert((session, group.clone()), member.clone());
    }

    /// Checks whether a commit begun at `begun` with this epoch may have been accepted by now. `None` if the
    /// group never used this protocol.
    ///
    /// # Errors
    /// Describes the member's epochs in that time.
    pub fn fits(
        &self,
        session: Session,
        group: &Arc<str>,
        epoch: i32,
        begun: Moment,
    ) -> Option<Result<(), String>> {
        let members = self.spans.get(group)?;
        let Some(member) = self.members.get(&(session, group.clone())) else {
            return Some(Err(format!("{session:?} was never assigned anything in it")));
        };
        let spans = members.get(member).map_or(&[][..], Vec::as_slice);
        let before = spans.partition_point(|(since, _)| *since < begun);
        let held = before.checked_sub(1).map_or((Moment::default(), NOWHERE), |last| spans[last]);
        let window: Vec<i32> =
            std::iter::once(&held).chain(&spans[before..]).map(|(_, epoch)| *epoch).collect();
        let fits = window.iter().any(|at| *at >= epoch) && window.iter().any(|at| *at <= epoch);
        if !fits {
            return Some(Err(format!("member {member} was in epochs {window:?} in that time")));
        }
        Some(Ok(()))
    }
}
