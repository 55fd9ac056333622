//! The integration tests of the crate in one program, since each program links everything again.
#![allow(clippy::disallowed_methods, reason = "tests drive real processes, files and ports")]

mod format;
mod stores;
