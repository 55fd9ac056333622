//! The scrub of the files that make this node a member: Raft's log and snapshot, and `runs`.

use crate::context::Context;
use std::sync::Arc;

/// Key of the problem while damaged files are in use.
const PROBLEM: &str = "disk:metadata";

/// Reads the files, and writes damaged or missing ones again from the state in memory.
pub async fn check(context: &Arc<Context>) {
    let own = context.clone();
    let checking = context.reads.run(move || {
        match own.identity.repair_runs(&*own.env.disk(), &own.config.data_dir) {
            Ok(false) => {}
            Ok(true) => tracing::warn!("the file `runs` was damaged and has been written again"),
            Err(error) => tracing::warn!(%error, "cannot check the file `runs`"),
        }
        own.raft.check_files()
    });
    let damaged = match checking.await {
        Some(Ok(Some(damaged))) => damaged,
        Some(Ok(None)) => return context.problems.clear(PROBLEM),
        Some(Err(error)) => return tracing::warn!(%error, "cannot check the files of the metadata"),
        None => return,
    };
    match context.unless_stopping(context.raft.repair_files(damaged)).await {
        Some(Ok(())) => {
            tracing::warn!(?damaged, "files of the metadata were damaged and have been replaced");
            context.problems.clear(PROBLEM);
        }
        Some(Err(error)) => {
            let text =
                format!("files of the metadata are damaged: {error}; keep this node running, it tries again");
            context.problems.set(PROBLEM, text);
        }
        None => {}
    }
}
