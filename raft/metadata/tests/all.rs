//! Integration tests of the crate in one program, because each program would link everything again.

mod access;
mod brokers;
mod common;
mod consumer_groups;
mod group_bytes;
mod groups;
mod links;
mod node_configs;
mod partitions;
mod properties;
mod registry;
mod replication;
mod roles;
mod sessions;
mod share_groups;
mod share_settings;
mod tiers;
mod topics;
mod transactions;
