//! The integration tests of the crate in one program, since each program links everything again.

mod access;
mod backup;
mod common;
mod compaction;
mod dedup;
mod demo;
mod disks;
mod doctor;
mod errors;
mod files;
mod gateway;
mod gateway_data;
mod identity;
mod ingest;
mod load;
mod main_job;
mod membership;
mod metrics;
mod operations;
#[path = "../../../node/gateway/tests/postgres/mod.rs"]
mod postgres;
mod recover;
mod released_data;
mod restart;
mod retention;
mod secure;
mod settings;
mod streams;
mod traces;
