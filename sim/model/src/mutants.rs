//! Rules that are needed: if one is turned off, some property fails in the named scenario.

/// Rule, and the scenario in which a property fails without it.
pub const MUTANTS: &[(&str, &str)] = &[
    ("register_fences", "crash"),
    ("unclean_leaves_elr", "flush-later-two"),
    ("crashed_members_compared", "short-two"),
    ("elr_filled_on_fence", "elr-commits"),
    ("elr_only_below_min_isr", "elr-commits"),
    ("fence_keeps_candidates", "candidates"),
    ("alter_checks_partition_epoch", "alters"),
    ("alter_checks_unfenced", "alters"),
    ("alter_checks_broker_epoch", "flush-later-join-two"),
    ("elr_emptied_by_alter", "elr-late"),
    ("elr_emptied_by_min_isr", "min-isr"),
    ("elr_emptied_by_election", "min-isr-elr"),
    ("min_isr_moves_partition_epoch", "min-isr-up"),
    ("flush_never_tightened", "flush-change"),
    ("damage_leaves_isr", "damage"),
    ("damage_leaves_elr", "damage-elr"),
    ("damage_raises_epoch", "damage"),
    ("removal_raises_epoch", "reassign-back"),
    ("removal_leaves_enough", "reassign-shrink"),
    ("role_after_registration", "crash"),
    ("role_after_damage_report", "damage"),
    ("leads_once_per_epoch", "step-down"),
    ("acks_reset_each_epoch", "damage-return"),
    ("hw_starts_at_flushed", "unclean-flush"),
    ("hw_of_this_history", "unclean-back"),
    ("counts_flushed_only", "crash"),
    ("hw_over_maximal_isr", "step-down"),
    ("removal_counts_once_committed", "isr"),
    ("hw_needs_min_isr", "elr"),
    ("hw_waits_for_elr", "candidates"),
    ("hw_waits_for_former_members", "candidates-damage"),
    ("new_replicas_count_after_answer", "reassign-new"),
    ("hw_needs_current_broker_epoch", "flush-later-join-two"),
    ("pending_accumulates", "alters"),
    ("pending_until_higher_epoch", "alters"),
    ("rejection_keeps_pending", "resend"),
    ("fetch_checks_leader_epoch", "damage-return"),
    ("fetch_checks_log_start", "delete-join"),
    ("empty_log_matches_visible", "delete-tail"),
    ("diverging_checks_epoch", "elections-two"),
    ("diverging_checks_end", "elections-two"),
    ("ack_needs_match", "acks"),
    ("ack_names_request", "acks"),
    ("grow_needs_hw", "isr-two"),
    ("grow_needs_epoch_start", "isr-join"),
    ("latest_waits_for_epoch_start", "elections-two"),
    ("deletes_below_hw", "delete"),
    ("truncates_by_epoch", "elections-two"),
    ("truncates_to_own_end", "elections-two"),
    ("unclean_excuses_truncation", "unclean-two"),
    ("answer_checks_leader_epoch", "messages-late"),
    ("answer_matches_request", "messages-two"),
    ("flush_checks_truncations", "flush-token"),
    ("begins_again_after_unclean", "unclean-delete"),
    ("members_keep_their_log", "unclean-tail"),
    ("reset_counts_once_flushed", "delete-crash"),
];

/// The same for the rules of rewinds, which `node/core/src/partition/rewind.rs` states.
pub const REWIND_MUTANTS: &[(&str, &str)] = &[
    ("rewind_empties_isr", "rewind-delete"),
    ("rewind_binds_later_leaders", "rewind-crash"),
    ("rewind_spares_new_records", "rewind"),
    ("rewind_spares_empty_logs", "rewind-delete"),
    ("rewind_ends_once_acknowledged", "rewind-crash"),
];

/// Both lists of mutants.
pub fn all() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    MUTANTS.iter().chain(REWIND_MUTANTS)
}

/// Rules without which no property fails as long as all others hold, and the reason to keep them.
pub const SECOND_LINES: &[(&str, &str)] = &[
    (
        "fetch_checks_broker_epoch",
        "what an old incarnation says is recorded under its broker epoch and so never counts; the refusal keeps it from \
         replacing what the new one has said",
    ),
    (
        "fetch_checks_empty_log",
        "a follower's empty log begins above the leader's only after an unclean election, and then it begins again by \
         itself; the leader need not rely on that",
    ),
    (
        "emptied_log_keeps_epoch",
        "only what is visible is deleted, and up to there an empty log matches without an epoch; with it leader and follower \
         still compare their logs instead of beginning again",
    ),
];
