//! The comparison of both clusters, which comes before a command reports success or takes a step that needs it.

use super::Session;
use crate::exit::{Exit, Failure};
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::Reason;
use strandline_client::links::Lack;

/// Time in which a running link should end a lack.
pub(super) const PATIENCE: Duration = Duration::from_secs(15);
/// Most lacks in an error.
const NAMED_MAX: usize = 10;

impl Session {
    /// Returns the lacks that matter, and that have not passed within `wait`.
    pub(super) async fn lacks(
        &self,
        link: &str,
        topics: &[String],
        wait: Duration,
        matters: fn(&Lack) -> bool,
    ) -> Result<Vec<Lack>, Failure> {
        match self.links.compare(link, topics, wait, matters).await {
            Err(error) if error.reason() == Some(Reason::Unsupported) => {
                self.out.remark(
                    "the nodes are of a release that cannot tell which topics or records a cluster lacks",
                );
                Ok(Vec::new())
            }
            lacks => Ok(lacks?),
        }
    }
}

/// Fails with `result` and the names of the lacks, if there are any.
pub(super) fn refuse(lacks: &[Lack], exit: Exit, result: &str) -> Result<(), Failure> {
    let mut named: Vec<_> = lacks.iter().take(NAMED_MAX).map(|lack| lack.message.clone()).collect();
    if lacks.len() > NAMED_MAX {
        named.push(format!("and {} more, which `verify --json` shows", lacks.len() - NAMED_MAX));
    }
    match named.as_slice() {
        [] => Ok(()),
        [only] => Err(Failure::new(exit, format_args!("{result}: {only}"))),
        all => Err(Failure::new(exit, format_args!("{result}:\n  {}", all.join("\n  ")))),
    }
}

pub(super) fn document(lacks: &[Lack]) -> Value {
    let one = |lack: &Lack| {
        json!({
            "kind": lack.kind.to_string(), "topic": lack.topic, "partition": lack.partition, "there": lack.there,
            "message": lack.message,
        })
    };
    lacks.iter().map(one).collect()
}
