//! The integration tests of the crate in one program, since each program links everything again.
#![allow(clippy::disallowed_methods, reason = "tests drive real processes, files, ports and time")]

mod access;
mod backup;
mod committed_reads;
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
mod gateway_schemas;
mod identity;
mod ingest;
mod ingest_analytics;
mod ingest_archive;
mod ingest_rules;
mod ingest_schemas;
mod ingest_senders;
mod ingest_tenants;
mod ingest_validation;
mod ingest_webhooks;
mod limits;
mod links;
mod listeners;
mod load;
mod main_job;
mod membership;
mod metrics;
mod mistakes;
mod operations;
#[path = "../../../node/ingest/tests/postgres/mod.rs"]
mod postgres;
mod recover;
mod registry;
mod released_data;
mod restart;
mod retention;
mod schema;
mod schema_ids;
mod schema_import;
mod secure;
mod serializers;
mod settings;
mod single_reads;
#[path = "../../../node/ingest/tests/skip.rs"]
mod skip;
mod streams;
mod supervisors;
mod traces;
mod transactions;
