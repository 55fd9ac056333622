//! Integration tests of the crate in one program, because each program would link everything again.

mod common;
mod consumer_assignors;
mod consumer_chaos;
mod consumer_classic;
mod consumer_heartbeat;
mod controller;
mod follower;
mod group_chaos;
mod group_dance;
mod group_failover;
mod group_static;
mod group_world;
mod leader;
mod replica;
mod sessions;
mod share;
mod tier;
mod transactions;
