//! A member of a group in its own task, with automatic commits. Any error of `poll` ends it, as in the manual's loop.

use crate::{Result, text};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{Assignor, AutoOffsetReset, Client, Consumer, ConsumerHandle};
use tokio::task::JoinHandle;

const POLL: Duration = Duration::from_millis(100);

pub struct Member {
    consumer: ConsumerHandle,
    progress: Arc<Progress>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Progress {
    read: AtomicUsize,
    failure: OnceLock<String>,
    is_leaving: AtomicBool,
}

impl Member {
    pub fn join(client: &Client, request: &Value) -> Result<Self> {
        let assignor = if text(request, "protocol") == "cooperative" {
            Assignor::CooperativeSticky
        } else {
            Assignor::Range
        };
        let consumer = client
            .consumer()
            .group(text(request, "group"))
            .assignors([assignor])
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .build()?;
        let others = request["others"].as_array().into_iter().flatten().filter_map(Value::as_str);
        consumer.subscribe(others.chain([text(request, "topic")]))?;
        let file = BufWriter::new(File::create(text(request, "file"))?);
        let limit = request["limit"].as_u64().map_or(usize::MAX, |limit| limit as usize);
        let handle = consumer.handle();
        let progress = Arc::<Progress>::default();
        let shared = progress.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = read(consumer, file, limit, &shared).await {
                shared.failure.get_or_init(|| error.to_string());
            }
        });
        Ok(Member { consumer: handle, progress, task })
    }

    pub fn state(&self) -> Value {
        let assigned: Vec<_> = self.consumer.assignment().iter().map(|at| at.partition).collect();
        json!({ "assigned": assigned, "read": self.progress.read, "failed": self.progress.failure.get() })
    }

    pub async fn leave(self) -> Result {
        self.progress.is_leaving.store(true, Ordering::Relaxed);
        self.task.await?;
        match self.progress.failure.get() {
            Some(error) => Err(error.as_str().into()),
            None => Ok(json!({ "read": self.progress.read })),
        }
    }
}

async fn read(mut consumer: Consumer, mut file: impl Write, limit: usize, progress: &Progress) -> Result<()> {
    while !progress.is_leaving.load(Ordering::Relaxed) {
        let left = limit - progress.read.load(Ordering::Relaxed);
        if left == 0 {
            tokio::time::sleep(POLL).await;
            continue;
        }
        let records = consumer.poll(left.min(500), POLL).await?;
        for record in &records {
            let [key, value] = [&record.key, &record.value]
                .map(|part| String::from_utf8_lossy(part.as_deref().unwrap_or_default()));
            writeln!(file, "{} {} {key} {value}", record.partition, record.offset)?;
        }
        file.flush()?;
        progress.read.fetch_add(records.len(), Ordering::Relaxed);
    }
    Ok(consumer.close().await?)
}
