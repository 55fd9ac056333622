//! Programs that measure Strandline, and the code that they share. `ops/docs/performance.md` has the results.

pub mod procs;
