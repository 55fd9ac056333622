//! The scripts of the repository, each with its job. `cargo xtask` prints them.

/// The scripts that pass or fail. `.ci/run` or `.ci/full` calls each.
pub const CHECKS: &[(&str, &str)] = &[
    (".ci/api", "the SDK's API against that of each release"),
    (".ci/cross", "compiles for ARM or macOS, and runs programs for ARM"),
    (".ci/dashboard", "builds the dashboard, and compares it with the committed files"),
    (".ci/dashboard-types", "writes or compares the dashboard's types from the OpenAPI document"),
    (".ci/lint", "lints of shell, Python and JavaScript"),
    ("ops/deploy/check", "alerts and the Grafana dashboard, with a real Prometheus"),
    ("ops/docs/check", "the commands of the README and the manual"),
    ("ops/package/check", "the archive, the Debian package, the wheel and the container image"),
    ("ops/tests/balance", "a node joins, zones fail and an upgrade runs, all under load"),
    ("ops/tests/browser/run", "the dashboard in Chromium"),
    ("ops/tests/company-logins", "single sign-on and roles, with a real Keycloak and Chromium"),
    ("ops/tests/compare-with-kafka", "the same requests to Apache Kafka, and the responses compared"),
    ("ops/tests/containers", "the container image and the Compose files, in network namespaces"),
    ("ops/tests/fuzz", "the decoders of untrusted input"),
    ("ops/tests/fuzz-http", "requests generated from the OpenAPI document"),
    ("ops/tests/tiering", "tiered storage on MinIO: small disks under kills, a restore, and the aims"),
    ("ops/tests/damaged-files", "each kind of file is damaged in each way on each of three nodes"),
    (
        "ops/tests/host-faults",
        "five hosts under partitions, kills, pauses and damage, with checked histories",
    ),
    ("ops/tests/ingest-faults", "a million events while nodes, gateways and the store fail"),
    ("ops/tests/kafka-clients", "real Kafka clients, each through the same steps"),
    ("ops/tests/kafka-failover", "each node is killed under idempotent producers"),
    ("ops/tests/kafka-logins", "each Kafka client with each mechanism of authentication"),
    ("ops/tests/kafka-overload", "many connections, garbage and 10 000 partitions"),
    ("ops/tests/kubernetes", "the Helm chart and the manifests, on a real control plane"),
    ("ops/tests/migrate", "migrations from four versions of Kafka, and mirrors"),
    ("ops/tests/neglect", "machines die and nobody removes them, under load"),
    ("ops/tests/operate", "an operator's work on a cluster under load"),
    ("ops/tests/outside-application", "another project takes the SDK and the simulation from git"),
    ("ops/tests/queues", "workers of queues while they and nodes are killed"),
    ("ops/tests/registry-clients", "real clients of the schema registry"),
    ("ops/tests/sdk-peers", "the SDK's typed records, traces and example service beside Python and Java"),
    ("ops/tests/released-names", "the flags, keys and routes of the releases and the manual exist"),
    ("ops/tests/request-sizes", "each list and text of each request at its largest, on a small node"),
    ("ops/tests/rotate", "certificates, users and ACLs change under load"),
    ("ops/tests/sdk-examples", "the SDK's examples"),
    ("ops/tests/sick-node", "clients beside a node that is slow, cut off or frozen"),
    ("ops/tests/soak", "five hosts under load and failures for hours, with plots of their resources"),
    ("ops/tests/teams", "two teams on three nodes with a separate gateway"),
    ("ops/tests/test-fixtures", "the manual's fixtures for pytest, JUnit, Go and Node"),
    ("ops/tests/transactions", "exactly-once applications while nodes are killed"),
    ("ops/tests/upgrade", "a rolling upgrade under load"),
];

/// The other scripts that a developer starts.
pub const TOOLS: &[(&str, &str)] = &[
    (".ci/run", "the checks for each change"),
    (".ci/full", "the verdict on a commit, the search and publishing; --list names their steps"),
    ("ops/bench/compare", "throughput, latency, processor time and memory, also beside other brokers"),
    ("ops/docs/site", "builds the manual as a site"),
    ("ops/package/all", "builds the archive, the Debian package and the wheel, with checksums"),
    ("ops/package/archive", "builds the archive"),
    ("ops/package/build", "builds the program for packages"),
    ("ops/package/deb", "builds the Debian package"),
    ("ops/package/image", "builds the Dockerfile without a container engine"),
    ("ops/package/wheel", "builds the Python wheel"),
    ("ops/tests/start-kafka", "runs a cluster of Apache Kafka, to try a migration"),
    ("ops/tests/times", "the processor time of each Rust test"),
];

/// Returns both lists as a help text.
pub fn help() -> String {
    let lines = |scripts: &[(&str, &str)]| {
        scripts.iter().map(|(path, job)| format!("  {path:30}{job}")).collect::<Vec<_>>().join("\n")
    };
    format!("\nScripts:\n{}\n\nSingle checks:\n{}\n", lines(TOOLS), lines(CHECKS))
}
