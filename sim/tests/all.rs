//! The integration tests of the crate in one program, since each program links everything again.

mod access;
mod bystander;
mod careless;
mod cluster;
mod in_turmoil;
mod orders;
mod queues;
mod sdk;
