//! The integration tests of the crate in one program, since each program links everything again.

mod bulk;
mod common;
mod compaction;
mod compaction_faults;
mod compaction_model;
mod crash_points;
mod damage;
mod dedup;
mod dedup_model;
mod disk_contract;
mod disk_power_loss;
mod faults;
mod keyed;
mod log_model;
mod lying_disk;
mod recovery_corpus;
mod reopening;
mod restore;
mod store;
mod timestamps;
mod transactional;
mod transactions;
mod transactions_model;
mod unreadable;
mod volumes;
mod write_errors;
