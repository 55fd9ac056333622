//! Programs that measure Strandline, and the code that they share. `ops/docs/operate/performance.md` has the results.

pub mod procs;
