//! Defaults that follow the memory, the CPU quota and the open files that the process may use, as in a container.
//!
//! Invariants: a budget that the operator has set stays; a valid configuration stays valid; no key changes that decides
//! what is stored or which requests are valid, so nodes of different sizes can share a cluster.

mod cgroup;

use crate::descriptors::raise_limit;
use crate::exit::{Exit, Failure};
use cgroup::{Limit, Limits};
use std::path::Path;
use strandline_node::config::{LoadedConfig, NodeConfig, Origin, key};
use strandline_node::descriptors::{LIMIT_MIN, connections};

const MIB: u64 = 1 << 20;
/// Least memory in which a node works under load.
const MEMORY_MIN: u64 = 128 * MIB;
/// Most threads that a CPU quota leads to.
const THREADS_MAX: u64 = 16;
const CONNECTIONS: &str = "max.connections";
const RAISE_FILES: &str = "raise the hard limit: `ulimit -Hn 524288` as root before the start, LimitNOFILE=524288 in a \
    systemd unit, or `--ulimit nofile=524288` in Docker";

/// A key whose default is at most a part of the memory.
struct MemoryShare {
    key: &'static str,
    /// The value is the memory divided by this.
    divisor: u64,
    /// How many times a node can use the value in bytes; 0 if it is no budget of its own.
    uses: u64,
    /// The least value with which the other keys work.
    least: fn(&NodeConfig) -> u64,
}

const fn share(key: &'static str, divisor: u64, uses: u64, least: fn(&NodeConfig) -> u64) -> MemoryShare {
    MemoryShare { key, divisor, uses, least }
}

/// Together a third of the memory. The rest is for metadata, connections, copies and the page cache.
const SHARES: &[MemoryShare] = &[
    share("tail.cache.bytes", 32, 1, |_| MIB),
    // Kafka clients and those of the SDK have it each.
    share("queued.max.request.bytes", 16, 2, |_| MIB),
    share("produce.inflight.max.bytes", 16, 1, |config| config.message_max_bytes.max(MIB)),
    share("fetch.inflight.max.bytes", 16, 1, |_| MIB),
    share("http.max.inflight.bytes", 32, 1, |config| config.http_max_body_bytes),
    share("log.cleaner.dedupe.buffer.size", 64, 1, |_| MIB),
    // Only a node with a bucket fills it.
    share("remote.log.cache.bytes", 32, 0, |config| config.bucket().map_or(u64::MAX, |_| 8 * MIB)),
    // Only records of many megabytes use it, while they are sent.
    share("http.max.decompressed.bytes", 2, 0, |_| 8 * MIB),
    share("http.max.consumers", 8 * MIB, 0, |_| 16),
    share(CONNECTIONS, 64 << 10, 0, |_| 256),
];

/// The defaults that were changed to fit the limits, and the reasons.
#[derive(Debug, Default)]
pub struct Budgets {
    chosen: Vec<FittedDefault>,
    /// Reasons why the process may still run out of memory.
    pub warnings: Vec<String>,
}

#[derive(Debug)]
struct FittedDefault {
    key: &'static str,
    value: u64,
    /// The limit and its source.
    reason: String,
}

impl Budgets {
    /// Raises the limit on open files, and fits the defaults of a node into the limits of this process.
    ///
    /// # Errors
    /// Too few files may be opened: the node would have to end in the middle of its work.
    pub fn fit_node(loaded: &mut LoadedConfig) -> Result<Budgets, Failure> {
        let given = loaded.clone();
        let is_set = |key: &str| *given.origin(key) != Origin::Default;
        let limits = limits(&loaded.config);
        let mut budgets = Budgets::fit(&mut loaded.config, &limits, cores(), &is_set);
        budgets
            .warnings
            .extend(limits.memory.and_then(|memory| too_little(&memory, &loaded.config, &is_set)));
        match raise_limit() {
            Ok(files) if files < LIMIT_MIN => return Err(too_few_files(files)),
            Ok(files) => budgets.fit_connections(&mut loaded.config, files, is_set(CONNECTIONS)),
            Err(error) => budgets.warnings.push(format!("the limit on open files is unknown: {error}")),
        }
        Ok(budgets)
    }

    /// The same for a gateway. `is_set`: whether the operator has set a key.
    pub fn fit_gateway(config: &mut NodeConfig, is_set: &dyn Fn(&str) -> bool) -> Budgets {
        // Without a data directory, running out of descriptors only delays connections.
        let _ = raise_limit();
        let of_gateway = |key: &str| {
            key.starts_with("http.")
                || ["fetch.inflight.max.bytes", CONNECTIONS, "worker.threads"].contains(&key)
        };
        let limits = limits(config);
        Budgets::fit(config, &limits, cores(), &|key| is_set(key) || !of_gateway(key))
    }

    fn fit(config: &mut NodeConfig, limits: &Limits, cores: u64, stays: &dyn Fn(&str) -> bool) -> Budgets {
        let mut budgets = Budgets::default();
        if let Some(memory) = &limits.memory {
            let reason = format!("{} of memory ({})", size(memory.amount), memory.source);
            for share in SHARES.iter().filter(|share| !stays(share.key)) {
                let value = (memory.amount / share.divisor).max((share.least)(config));
                if value < get(config, share.key) {
                    budgets.choose(config, share.key, value, &reason);
                }
            }
        }
        if let Some(quota) = limits.millicores.as_ref().filter(|_| !stays("worker.threads")) {
            let threads = quota.amount.div_ceil(1000).min(cores).clamp(1, THREADS_MAX);
            let reason = format!("a CPU quota of {} ({})", quota.amount as f64 / 1000.0, quota.source);
            budgets.choose(config, "worker.threads", threads, &reason);
        }
        budgets
    }

    /// Lowers even a value that is set, because a node without free descriptors cannot write.
    fn fit_connections(&mut self, config: &mut NodeConfig, files: u64, is_set: bool) {
        let possible = connections(files);
        let wished = config.max_connections;
        if possible >= wished {
            return;
        }
        if is_set {
            self.warnings.push(format!(
                "max.connections is {wished}, but the limit of {files} open files allows only {possible}; {RAISE_FILES}"
            ));
        }
        self.chosen.retain(|choice| choice.key != CONNECTIONS);
        self.choose(config, CONNECTIONS, possible as u64, &format!("{files} open files (ulimit -Hn)"));
    }

    fn choose(&mut self, config: &mut NodeConfig, name: &'static str, value: u64, reason: &str) {
        let key = key(name).expect("the key has a value");
        key.set(config, &value.to_string()).expect("the least values are in the range of their keys");
        self.chosen.push(FittedDefault { key: name, value, reason: reason.to_owned() });
    }

    /// Describes where the value of a key comes from, if it follows a limit.
    pub fn origin(&self, key: &str) -> Option<String> {
        let choice = self.chosen.iter().find(|choice| choice.key == key)?;
        Some(format!("fitted to {}", choice.reason))
    }

    /// Logs one line for each limit that has changed a default, and the warnings.
    pub fn log(&self) {
        for choices in self.chosen.chunk_by(|one, next| one.reason == next.reason) {
            let values = choices.iter().map(|FittedDefault { key, value, .. }| {
                if value.is_multiple_of(MIB) {
                    format!("{key}={}MiB", value / MIB)
                } else {
                    format!("{key}={value}")
                }
            });
            tracing::info!("fitted to {}: {}", choices[0].reason, values.collect::<Vec<_>>().join(", "));
        }
        for warning in &self.warnings {
            tracing::warn!("{warning}");
        }
    }
}

/// Returns the memory in bytes that this process may use, if it is known.
pub fn memory() -> Option<u64> {
    Limits::read(Path::new("/")).memory.map(|limit| limit.amount)
}

fn limits(config: &NodeConfig) -> Limits {
    let mut limits = Limits::read(Path::new("/"));
    if config.memory_limit_bytes > 0 {
        limits.memory =
            Some(Limit { amount: config.memory_limit_bytes, source: "memory.limit.bytes".to_owned() });
    }
    limits
}

/// Cores of the machine. `available_parallelism` would round a quota of 1.9 cores down to one.
fn cores() -> u64 {
    // SAFETY: sysconf takes no pointers.
    unsafe { libc::sysconf(libc::_SC_NPROCESSORS_ONLN) }.max(1) as u64
}

fn get(config: &NodeConfig, name: &str) -> u64 {
    key(name).and_then(|key| key.get(config).parse().ok()).unwrap_or(0)
}

fn size(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(MIB))
}

fn too_few_files(files: u64) -> Failure {
    let message =
        format!("this process may open {files} files and connections, but a node needs at least {LIMIT_MIN}");
    Failure::new(Exit::Failure, message).hint(RAISE_FILES)
}

/// Returns a warning if the budgets do not fit. That does not refuse the start: budgets are seldom all used at once, and the operator may know the load.
fn too_little(memory: &Limit, config: &NodeConfig, is_set: &dyn Fn(&str) -> bool) -> Option<String> {
    let has = format!("this process has {} of memory ({})", size(memory.amount), memory.source);
    if memory.amount < MEMORY_MIN {
        let needs = size(MEMORY_MIN);
        return Some(format!(
            "{has}, but a node needs {needs} and may be killed under load; raise the limit"
        ));
    }
    let used = |share: &MemoryShare| get(config, share.key).saturating_mul(share.uses);
    let total = SHARES.iter().map(used).fold(0, u64::saturating_add);
    if total <= memory.amount / 4 * 3 {
        return None;
    }
    let large = SHARES.iter().filter(|share| used(share) > memory.amount / share.divisor * share.uses);
    let large: Vec<String> = large
        .map(|share| {
            let cause = if is_set(share.key) { "" } else { ", to hold the largest batch or body" };
            format!("{} ({}{cause})", share.key, size(get(config, share.key)))
        })
        .collect();
    Some(format!(
        "{has}, but the node's buffers can take {}, so it may be killed under load; raise the limit, or lower {}",
        size(total),
        large.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerId;

    fn limit(amount: u64) -> Limit {
        Limit { amount, source: "test".to_owned() }
    }

    fn fitted(mut config: NodeConfig, memory: u64) -> NodeConfig {
        Budgets::fit(&mut config, &Limits { memory: Some(limit(memory)), millicores: None }, 2, &|_| false);
        config
    }

    #[test]
    fn no_limit_makes_a_configuration_invalid_or_raises_a_budget() {
        let usual = NodeConfig::new(BrokerId(1), "data");
        let large =
            NodeConfig { message_max_bytes: 30 * MIB, http_max_body_bytes: 64 * MIB, ..usual.clone() };
        for shift in 0..40 {
            assert_eq!(fitted(usual.clone(), 1 << shift).validate(), Ok(()), "{shift}");
            assert_eq!(fitted(large.clone(), 1 << shift).validate(), Ok(()), "{shift}");
        }
        assert_eq!(fitted(usual.clone(), 4096 * MIB), usual);
    }

    #[test]
    fn the_defaults_fit_every_limit_from_the_least_on() {
        for memory in [128, 256, 300, 512, 1024, 4096].map(|count| count * MIB) {
            let config = fitted(NodeConfig::default(), memory);
            assert_eq!(too_little(&limit(memory), &config, &|_| false), None, "{memory}");
        }
        assert!(
            too_little(&limit(64 * MIB), &NodeConfig::default(), &|_| false)
                .unwrap()
                .contains("needs 128 MiB")
        );
    }

    #[test]
    fn limits_change_no_key_that_nodes_must_agree_on() {
        assert!(SHARES.iter().all(|share| key(share.key).is_some_and(|key| !key.same_everywhere)));
    }

    #[test]
    fn threads_follow_the_quota_up_to_the_cores() {
        for (quota, cores, threads) in
            [(100, 8, 1), (1500, 8, 2), (6000, 8, 6), (6000, 4, 4), (64_000, 96, 16)]
        {
            let mut config = NodeConfig::default();
            Budgets::fit(
                &mut config,
                &Limits { memory: None, millicores: Some(limit(quota)) },
                cores,
                &|_| false,
            );
            assert_eq!(config.worker_threads, threads, "{quota} on {cores}");
        }
    }
}
