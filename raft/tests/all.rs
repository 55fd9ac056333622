//! Integration tests of the crate in one program, because each program would link everything again.
#![allow(clippy::disallowed_methods, reason = "some tests use real directories")]

mod cluster;
mod common;
mod damage;
mod disks;
mod elections;
mod messages;
mod recover;
mod restarts;
mod shares;
