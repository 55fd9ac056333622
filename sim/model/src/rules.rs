//! The rules of replication.md as switches: `true` means that the rule is in force. With all rules in force
//! no property may fail. Each rule that is turned off is a mutant, for which some property must fail
//! (`mutants.rs`, `RULES.md`).

macro_rules! rules {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        #[derive(Clone, Debug)]
        pub struct Rules {
            $($(#[$doc])* pub $name: bool,)+
        }

        impl Rules {
            pub const NAMES: &[&str] = &[$(stringify!($name)),+];

            pub fn all() -> Self {
                Rules { $($name: true),+ }
            }

            /// Turns one rule off.
            pub fn without(mut self, name: &str) -> Self {
                match name {
                    $(stringify!($name) => self.$name = false,)+
                    _ => panic!("there is no rule {name}"),
                }
                self
            }
        }
    };
}

rules! {
    // Agreed metadata: brokers.
    /// RegisterBroker changes partitions in the same way as FenceBroker.
    register_fences,
    /// An unclean restart removes the broker from the ELR if the flush mode is not `ack`.
    unclean_leaves_elr,
    /// A member of the ELR that has crashed leads only after a comparison of the logs.
    crashed_members_compared,
    /// Fencing moves a member of the ISR into the ELR if the ISR gets too small.
    elr_filled_on_fence,
    /// Fencing moves members into the ELR only in that case.
    elr_only_below_min_isr,
    /// Where candidates are kept, a fenced member joins the ELR however many members remain.
    fence_keeps_candidates,

    // Agreed metadata: partitions.
    /// AlterPartition must name the current partition epoch.
    alter_checks_partition_epoch,
    /// AlterPartition may name only unfenced members.
    alter_checks_unfenced,
    /// AlterPartition must name the current broker epoch of each member.
    alter_checks_broker_epoch,
    /// An AlterPartition that leaves the ISR large enough empties the ELR.
    elr_emptied_by_alter,
    /// A lower minimum that the ISR satisfies empties the ELR.
    elr_emptied_by_min_isr,
    /// An election from the ELR that leaves the ISR large enough empties the ELR.
    elr_emptied_by_election,
    /// A change of the minimum raises the partition epoch.
    min_isr_moves_partition_epoch,
    /// The flush mode may be changed away from `ack`, never towards it.
    flush_never_tightened,
    /// ReplicaDamaged removes the replica from the ISR.
    damage_leaves_isr,
    /// ReplicaDamaged removes the replica from the ELR.
    damage_leaves_elr,
    /// ReplicaDamaged raises the leader epoch even if the damaged replica did not lead.
    damage_raises_epoch,
    /// SetReplicas that removes a replica raises the leader epoch.
    removal_raises_epoch,
    /// SetReplicas removes members of the ISR or the ELR only if enough members of the ISR remain.
    removal_leaves_enough,

    // Roles.
    /// A restarted broker takes no role before its image contains its own registration.
    role_after_registration,
    /// A damaged replica takes no role until its image contains its damage report.
    role_after_damage_report,
    /// A broker does not resume a leadership that ended within the same epoch.
    leads_once_per_epoch,

    // Leader.
    /// A leader starts each epoch without acknowledgements of followers.
    acks_reset_each_epoch,
    /// The first high watermark of a new leader is at most its own flushed end.
    hw_starts_at_flushed,
    /// It is 0 if it was learned before an unclean election that chose another replica.
    hw_of_this_history,
    /// Only flushed records count, on the leader and on followers.
    counts_flushed_only,
    /// The high watermark waits for members that a pending proposal would add.
    hw_over_maximal_isr,
    /// The high watermark waits for members that a pending proposal would remove.
    removal_counts_once_committed,
    /// The high watermark does not move while the committed ISR is too small.
    hw_needs_min_isr,
    /// Where candidates are kept, the high watermark does not move while the ELR has members.
    hw_waits_for_elr,
    /// It does not move either while a replica that has left the ELR through damage is a former member.
    hw_waits_for_former_members,
    /// After a response that its image does not show yet, the leader counts new replicas for the minimum.
    new_replicas_count_after_answer,
    /// An acknowledgement counts only under the current broker epoch.
    hw_needs_current_broker_epoch,
    /// All pending proposals count, not only the last one.
    pending_accumulates,
    /// A proposal stays pending until the leader sees a higher partition epoch.
    pending_until_higher_epoch,
    /// A rejection does not end pending proposals.
    rejection_keeps_pending,
    /// A fetch with a different leader epoch is refused.
    fetch_checks_leader_epoch,
    /// A fetch with a different broker epoch is refused.
    fetch_checks_broker_epoch,
    /// A follower below the leader's log start begins again at that start.
    fetch_checks_log_start,
    /// An empty log matches only at the log start, below the high watermark or at the start of the epoch.
    fetch_checks_empty_log,
    /// An empty log also matches below the high watermark, not only at the start of the epoch.
    empty_log_matches_visible,
    /// Logs match only if the leader has the follower's last epoch.
    diverging_checks_epoch,
    /// Logs match only if that epoch reaches as far on the leader.
    diverging_checks_end,
    /// An acknowledgement between requests counts only after a request has matched.
    ack_needs_match,
    /// It also counts only if the request that it names is not older than the one that matched.
    ack_names_request,
    /// A replica joins the ISR only with all visible records.
    grow_needs_hw,
    /// A replica joins the ISR only with all records from before the epoch.
    grow_needs_epoch_start,
    /// A new leader reports the end of the visible log only once its high watermark has reached the start of
    /// its epoch.
    latest_waits_for_epoch_start,
    /// Only records below the high watermark are deleted.
    deletes_below_hw,

    // Follower.
    /// A follower truncates by epochs, never by its high watermark.
    truncates_by_epoch,
    /// A follower truncates to its own end of the epoch if that is smaller.
    truncates_to_own_end,
    /// An unclean election permits a truncation below the high watermark.
    unclean_excuses_truncation,
    /// A follower uses a response only if it has the follower's leader epoch.
    answer_checks_leader_epoch,
    /// A follower uses a response only if its log is still the one that the request described.
    answer_matches_request,
    /// A flush that began before a truncation does not count for the log after it.
    flush_checks_truncations,
    /// A log emptied by deletion keeps the epoch of its last record.
    emptied_log_keeps_epoch,
    /// After an unclean election an empty log begins again at 0, because its deleted records may have
    /// belonged to a different history.
    begins_again_after_unclean,
    /// Members of the ISR and the ELR keep their logs, which belong to the current history.
    members_keep_their_log,
    /// A log that began again, or a raised log start, is acknowledged only once it is on disk.
    reset_counts_once_flushed,

    // Rewinds.
    /// RewindPartition leaves only the leader in the ISR, and nobody in the ELR.
    rewind_empties_isr,
    /// Leaders of later epochs cut too, not only that of the rewind's epoch.
    rewind_binds_later_leaders,
    /// A log that has a record of the rewind's epoch or a later one is not cut.
    rewind_spares_new_records,
    /// A log without an epoch is cut only in the rewind's own epoch.
    rewind_spares_empty_logs,
    /// EndRewind is proposed only when a record after the cut is acknowledged.
    rewind_ends_once_acknowledged,
}
