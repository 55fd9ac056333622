//! Warns of imported records that their topic will soon delete, because retention counts from their old timestamps.

use crate::output::time_of_ms;
use strandline_client::{Client, shell};

/// The age at which a topic deletes records, by the timestamps that they are sent with.
pub struct Retention {
    retention_ms: i64,
    /// Records with an earlier timestamp were past the retention when the command began.
    oldest_kept_ms: i64,
}

impl Retention {
    /// Returns `None` if the topic keeps records of any timestamp, or if its settings cannot be read: writing needs no
    /// permission for that.
    pub async fn fetch(client: &Client, topic: &str) -> Option<Retention> {
        let configs = client.admin().topic_configs(topic).await.ok()?;
        let value =
            |name: &str| configs.iter().find(|config| config.name == name).map(|config| &config.value);
        let retention_ms: i64 = value("retention.ms")?.parse().ok()?;
        let applies = retention_ms >= 0
            && value("cleanup.policy")?.contains("delete")
            && value("message.timestamp.type")? == "CreateTime";
        let oldest_kept_ms = jiff::Timestamp::now().as_millisecond().saturating_sub(retention_ms);
        applies.then_some(Retention { retention_ms, oldest_kept_ms })
    }

    /// Returns a warning if record `number` is past the retention.
    pub fn warning(&self, topic: &str, number: u64, timestamp_ms: Option<i64>) -> Option<String> {
        let time = time_of_ms(timestamp_ms.filter(|ms| *ms < self.oldest_kept_ms)?);
        Some(format!(
            "warning: record {number} is from {time}, and topic {topic} has retention.ms={}, so the next retention \
             check may delete it and others of that age; `strandline topic alter --config retention.ms=-1 {}` keeps them",
            self.retention_ms,
            shell::operand(topic)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::Parser;

    #[test]
    fn the_advised_command_is_valid_for_any_name() {
        let retention = Retention { retention_ms: 1, oldest_kept_ms: 10 };
        for topic in ["orders", "-orders"] {
            let warning = retention.warning(topic, 1, Some(9)).expect("the record is too old");
            let command = warning.split('`').nth(1).expect("a command");
            assert!(Cli::try_parse_from(command.split(' ')).is_ok(), "{command}");
        }
    }
}
