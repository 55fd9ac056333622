//! All integration tests of the crate in one program, because linking each program takes long.

mod bit_rot;
mod common;
mod kafka;
mod kafka_access;
mod kafka_answers;
mod kafka_committed;
mod kafka_consumer_groups;
mod kafka_fetch;
mod kafka_groups;
mod kafka_replicas;
mod kafka_rights;
mod kafka_settings;
mod kafka_strangers;
mod kafka_tools;
mod lagging_rights;
mod limits;
mod peer_listener;
mod power_loss;
mod quotas;
mod registry;
mod removal;
mod requests;
mod schema_ids;
mod secured;
mod streams;
mod transaction_leaders;
