//! Named bounds of the searches.

use crate::state::Bounds;

/// How a scenario is searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchKind {
    /// Searched completely by the tests, in seconds.
    Quick,
    /// Searched completely on request, or up to a limit of some million states. Each takes a minute or two.
    Deep,
    /// Too many states for a complete search, so they are explored by random walks.
    Wide,
}

/// Defines one scenario for each row: its set, its name, and the fields in which it differs from
/// [`Bounds::NOTHING`] or from the scenario named after `like`.
macro_rules! scenarios {
    ($($set:ident $name:literal $(like $base:literal)? => $($field:ident: $value:expr),+;)+) => {
        /// The names of the scenarios in a set.
        pub fn names(set: SearchKind) -> Vec<&'static str> {
            [$((SearchKind::$set, $name)),+].into_iter().filter(|row| row.0 == set).map(|row| row.1).collect()
        }

        /// # Panics
        /// If there is no such scenario.
        pub fn bounds(name: &str) -> Bounds {
            let base = |like: &[&str]| like.first().map_or(Bounds::NOTHING, |name| bounds(name));
            match name {
                $($name => Bounds { $($field: $value,)+ ..base(&[$($base)?]) },)+
                _ => panic!("no scenario {name}"),
            }
        }
    };
}

scenarios! {
    // Clean leader changes, stale leaders, divergence.
    Deep "elections" => records: 3, leader_epochs: 3, preferred: 2, lag: 2;
    // The same with two messages in flight per follower.
    Deep "messages" => records: 2, leader_epochs: 2, preferred: 1, in_flight: 2, lag: 1;
    Deep "messages-epochs" => leader_epochs: 3, preferred: 2, in_flight: 2, lag: 2;
    // A response of an earlier epoch arrives late.
    Deep "messages-late" => records: 1, leader_epochs: 3, preferred: 2, in_flight: 2, lag: 1,
        start_isr: 0b011;
    // Shrinking and growing across leader changes.
    Deep "isr" => records: 1, leader_epochs: 2, preferred: 1, alters: 2, lag: 1;
    Deep "isr-epochs" => records: 2, leader_epochs: 3, preferred: 2, alters: 2, lag: 1;
    // A replica wants to join the ISR of a new leader that does not know yet what is committed.
    Quick "isr-join" => leader_epochs: 2, preferred: 1, alters: 1, lag: 1, start_isr: 0b011;
    // Fencing down to one member, then an election from the ELR.
    Deep "elr" => records: 1, leader_epochs: 4, fences: 3, unfences: 1, alters: 1, lag: 2;
    // A shrink below min.insync.replicas by the leader, then elections.
    Deep "elr-shrink" => leader_epochs: 3, fences: 1, unfences: 1, alters: 1, lag: 2;
    // An ISR of two, an election from the ELR, and commits after it.
    Deep "elr-commits" => records: 2, leader_epochs: 3, fences: 2, unfences: 2, alters: 1, lag: 1,
        start_isr: 0b011;
    // Two members are fenced, and one is back in the ISR: the ELR must be empty.
    Deep "elr-deep" => leader_epochs: 1, fences: 2, unfences: 1, alters: 1, lag: 4;
    // The ISR has enough members again while the ELR is not empty.
    Quick "elr-late" => leader_epochs: 1, fences: 1, alters: 1, lag: 3, start_isr: 0b101;
    // Power loss, registration, return.
    Deep "crash" => records: 2, leader_epochs: 3, crashes: 1, unfences: 1, lag: 1;
    Deep "crash-isr" => records: 1, leader_epochs: 2, crashes: 1, unfences: 1, alters: 1, lag: 1;
    // A restarted broker leads again.
    Deep "crash-lead" => leader_epochs: 3, crashes: 1, unfences: 1, preferred: 1, alters: 1, lag: 1,
        start_isr: 0b011;
    // Power loss soon after a truncation.
    Deep "crash-truncate" => records: 2, leader_epochs: 3, preferred: 1, crashes: 1, lag: 1;
    // All members crash, and one has lost its tail without a sign.
    Quick "short-two" => leader_epochs: 4, crashes: 2, unfences: 2, lag: 1, silent_loss: true, start_isr: 0b011,
        start_replicas: 0b011;
    // The same with a third replica, whose log may be the longest.
    Deep "short" like "short-two" => records: 2, start_replicas: 0b111;
    // Fenced members stay candidates until the leader empties the ELR.
    Quick "candidates" => leader_epochs: 2, fences: 2, alters: 1, lag: 1, keeps_candidates: true;
    // The same with returns, where one replica suffices.
    Quick "candidates-two" like "candidates" => leader_epochs: 3, unfences: 1, alters: 2, lag: 2, start_min_isr: 1,
        start_isr: 0b011, start_replicas: 0b011;
    // A fenced member reports a lost end, and stays a witness.
    Quick "candidates-damage" like "candidates" => records: 2, fences: 1, damages: 1, start_min_isr: 1,
        start_isr: 0b011, start_replicas: 0b011;
    // The same with further fences, a return and older images.
    Deep "candidates-damage-elr" like "damage-elr" => records: 2, alters: 1, lag: 2, keeps_candidates: true;
    Deep "candidates-elr" like "elr" => keeps_candidates: true;
    Deep "candidates-min-isr" like "min-isr" => alters: 1, keeps_candidates: true;
    // Members crash one after the other, and one has lost its tail without a sign.
    Deep "candidates-short" like "short-two" => alters: 1, start_min_isr: 1, keeps_candidates: true;
    // A replica loses flushed records.
    Deep "damage" => records: 1, leader_epochs: 3, damages: 1, alters: 1, lag: 2;
    Deep "damage-elr" => records: 1, leader_epochs: 4, damages: 1, fences: 2, unfences: 1, lag: 1;
    // Damage found after a power loss.
    Deep "damage-crash" => records: 1, leader_epochs: 3, damages: 1, crashes: 1, unfences: 1, alters: 1,
        lag: 2;
    // Damage and return: the ISR is left and joined again.
    Quick "damage-return" => leader_epochs: 2, damages: 1, alters: 1, lag: 1;
    // Lost responses and repeated proposals.
    Deep "alters" => records: 1, leader_epochs: 1, alters: 3, fences: 1, unfences: 1, lag: 2;
    Deep "resend" => records: 1, leader_epochs: 1, alters: 3, lag: 3;
    // A leader learns of a higher epoch before its image contains it.
    Quick "step-down" => leader_epochs: 2, reassignments: 1, alters: 1, lag: 3, start_isr: 0b001,
        start_min_isr: 1;
    // Flush mode other than `ack`, one power loss.
    Deep "flush-later" => records: 1, leader_epochs: 2, crashes: 1, unfences: 1, alters: 2, lag: 1,
        flush_later: true;
    // The same while a replica joins.
    Deep "flush-later-join" => leader_epochs: 1, crashes: 1, unfences: 1, alters: 1, lag: 2,
        flush_later: true, start_isr: 0b011;
    // The flush mode is changed towards `ack`, which is refused.
    Quick "flush-change" => leader_epochs: 3, crashes: 1, unfences: 1, flush_changes: 1, lag: 1,
        start_isr: 0b011, start_replicas: 0b011, flush_later: true;
    // The flush mode is changed away from `ack`.
    Quick "flush-loosened" like "flush-change" => flush_later: false, alters: 1;
    // min.insync.replicas changes.
    Deep "min-isr" => records: 1, leader_epochs: 3, fences: 2, unfences: 1, min_isr_changes: 1, lag: 2;
    Deep "min-isr-up" => leader_epochs: 2, fences: 1, unfences: 1, alters: 1, min_isr_changes: 1, lag: 2,
        start_min_isr: 1, start_isr: 0b011;
    // An election from an ELR of two, where one is enough.
    Quick "min-isr-elr" => leader_epochs: 4, fences: 2, unfences: 1, min_isr_changes: 1, lag: 1,
        start_isr: 0b011, start_replicas: 0b011;
    // A truncation during a flush.
    Quick "flush-token" => records: 2, leader_epochs: 2, preferred: 1, slow_flush: true, lag: 1,
        start_isr: 0b011, start_replicas: 0b011;
    // Acknowledgements between requests.
    Quick "acks" => records: 2, leader_epochs: 2, preferred: 1, acks: true, in_flight: 2, lag: 1,
        start_isr: 0b011, start_replicas: 0b011;
    Quick "acks-join" => records: 2, leader_epochs: 2, preferred: 1, alters: 1, acks: true, lazy_flush: true,
        lag: 1, start_isr: 0b001, start_min_isr: 1, start_replicas: 0b011;
    Deep "acks-three" like "acks" => start_isr: 0b111, start_replicas: 0b111;
    // Deletions across a leader change.
    Quick "delete" => records: 2, leader_epochs: 2, preferred: 1, deletions: 1, lag: 1, start_isr: 0b011,
        start_replicas: 0b011;
    // A replica outside the ISR finds its offset deleted, begins again and joins.
    Quick "delete-join" => records: 3, deletions: 1, alters: 1, start_isr: 0b001, start_min_isr: 1,
        start_replicas: 0b011;
    // The same with a power loss.
    Quick "delete-crash" => leader_epochs: 3, deletions: 1, alters: 1, crashes: 1, unfences: 1, lag: 2,
        start_isr: 0b001, start_min_isr: 1, start_replicas: 0b011;
    Deep "delete-crash-elr" like "delete-crash" => fences: 1, unfences: 2, start_isr: 0b011,
        start_replicas: 0b011;
    // A follower deletes everything that it has flushed, then a power loss takes the rest: its empty log
    // begins within the epoch.
    Quick "delete-tail" => records: 2, leader_epochs: 1, deletions: 1, crashes: 1, unfences: 1, lag: 2,
        start_isr: 0b011, start_replicas: 0b011;
    // Replicas are added and removed.
    Quick "reassign" => leader_epochs: 2, reassignments: 2, alters: 1, lag: 2, start_isr: 0b011,
        start_replicas: 0b011;
    // A second replica joins the only one, and leaves the ISR again.
    Quick "reassign-new" => leader_epochs: 2, reassignments: 1, alters: 2, fences: 1, lag: 2,
        start_isr: 0b001, start_replicas: 0b001;
    // A replica is removed and added again.
    Quick "reassign-back" => leader_epochs: 2, reassignments: 2, alters: 1, lag: 2, start_isr: 0b011;
    // Members of the ISR should be removed.
    Quick "reassign-shrink" => leader_epochs: 3, reassignments: 2, lag: 1, start_isr: 0b011;
    // A reassignment to fewer replicas lowers the required ISR size.
    Deep "reassign-target" => leader_epochs: 3, reassignments: 1, targets: 1, fences: 1, unfences: 1, lag: 1,
        start_isr: 0b011;
    // An unclean election.
    Deep "unclean" => records: 2, leader_epochs: 3, fences: 3, unfences: 1, uncleans: 1, lag: 1;
    // The leader of an unclean election has not flushed records that it knows to be visible.
    Quick "unclean-flush" => leader_epochs: 3, fences: 2, uncleans: 1, lazy_flush: true, lag: 2,
        start_isr: 0b001, start_min_isr: 1, start_replicas: 0b011;
    // A follower has deleted more than the unclean leader ever had.
    Quick "unclean-delete" => records: 3, leader_epochs: 3, fences: 2, unfences: 1, uncleans: 1, deletions: 1,
        alters: 1, lag: 1, start_isr: 0b001, start_min_isr: 1, start_replicas: 0b011;
    // "delete-tail" after an unclean election.
    Deep "unclean-tail" => records: 2, leader_epochs: 3, fences: 1, unfences: 2, uncleans: 1, deletions: 1,
        crashes: 1, alters: 1, lag: 1, start_isr: 0b001, start_replicas: 0b011;
    // The old leader leads again before it knows what is visible now.
    Quick "unclean-back" => records: 1, leader_epochs: 4, preferred: 1, fences: 1, unfences: 1, uncleans: 1,
        alters: 1, lazy_flush: true, lag: 1, start_isr: 0b001, start_min_isr: 1, start_replicas: 0b011;
    // The same as "unclean-delete" with two histories before it.
    Deep "unclean-reset" => records: 3, leader_epochs: 4, preferred: 1, fences: 2, unfences: 1, uncleans: 1,
        deletions: 1, alters: 1, lag: 1, start_isr: 0b011, start_min_isr: 1;
    // A link rewinds the partition, and the other replica joins and leads.
    Quick "rewind" => records: 2, leader_epochs: 3, rewinds: 1, preferred: 1, alters: 1, lag: 1,
        start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    // A power loss undoes the cut, and the same replica leads again.
    Quick "rewind-crash" => records: 1, leader_epochs: 4, rewinds: 1, crashes: 1, unfences: 1, lag: 2,
        start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    // A replica begins at a log start above the cut, and leads with its empty log.
    Quick "rewind-delete" like "rewind" => deletions: 1;
    Deep "rewind-all" like "rewind" => leader_epochs: 4, crashes: 1, unfences: 1, deletions: 1;
    // The same as "elections" with two replicas, which is much faster.
    Quick "elections-two" like "elections" => start_isr: 0b011, start_replicas: 0b011;
    Quick "messages-two" like "messages" => start_isr: 0b011, start_replicas: 0b011;
    Quick "messages-epochs-two" like "messages-epochs" => start_isr: 0b011, start_replicas: 0b011;
    Quick "isr-two" like "isr-epochs" => start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    Quick "crash-two" like "crash" => start_isr: 0b011, start_replicas: 0b011;
    Quick "crash-isr-two" like "crash-isr" => start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    Quick "flush-later-two" like "flush-later" => start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    Quick "unclean-two" like "unclean" => start_min_isr: 1, start_isr: 0b011, start_replicas: 0b011;
    Quick "flush-later-join-two" like "flush-later-join" => start_min_isr: 1, start_isr: 0b001,
        start_replicas: 0b011;
    // Everything at once.
    Wide "wide" => records: 4, leader_epochs: 9, crashes: 2, fences: 4, unfences: 6, preferred: 2, alters: 6,
        damages: 1, min_isr_changes: 1, in_flight: 2, lag: 5, partial_loss: true, slow_flush: true,
        acks: true;
    Wide "wide-short" like "wide" => crashes: 4, damages: 0, min_isr_changes: 0, silent_loss: true;
    Wide "wide-delete" like "wide" => deletions: 3;
    Wide "wide-reassign" like "wide" => deletions: 1, reassignments: 4, targets: 1, start_isr: 0b011,
        start_replicas: 0b011;
    Wide "wide-later" like "wide" => flush_changes: 1, reassignments: 1;
    Wide "wide-unclean" like "wide" => uncleans: 2, deletions: 2, damages: 0;
    Wide "wide-rewind" like "wide" => rewinds: 1, deletions: 2, damages: 0;
    Wide "wide-unclean-delete" like "wide-unclean" => uncleans: 1;
    Wide "wide-candidates" like "wide" => deletions: 1, reassignments: 2, flush_changes: 1, keeps_candidates: true;
    Wide "wide-candidates-short" like "wide-short" => keeps_candidates: true;
    Wide "wide-candidates-unclean" like "wide-unclean" => keeps_candidates: true;
}
