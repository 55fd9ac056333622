//! PostgreSQL databases that do not have the default settings.

use crate::common::{Gateway, SingleNode, http, wait_for};
use crate::postgres::Postgres;
use tokio::runtime::{Builder, Runtime};

const EVENTS: &str =
    r#"[{"client":"Łódź","amount":1,"date":"2024-01-15"},{"client":"Köln","amount":2,"date":"2024-01-15"}]"#;

/// Fails if a table of the store has no primary key.
const ALL_HAVE_KEYS: &str = "DO $$ BEGIN ASSERT NOT EXISTS (
    SELECT FROM pg_class WHERE relnamespace = 'strandline_ingest'::regnamespace AND relkind = 'r'
    AND oid NOT IN (SELECT indrelid FROM pg_index WHERE indisprimary)); END $$";

/// Makes the tables those of earlier releases, and lets another role use them.
const DROP_KEYS: &str = "SET search_path = strandline_ingest;
    ALTER TABLE totals DROP CONSTRAINT totals_pkey;
    ALTER TABLE rollups DROP CONSTRAINT rollups_by_client;
    CREATE UNIQUE INDEX rollups_by_client ON rollups (client, tenant, level, start_ms, part);
    CREATE ROLE guest LOGIN;
    GRANT USAGE ON SCHEMA strandline_ingest TO guest;
    GRANT ALL ON ALL TABLES IN SCHEMA strandline_ingest TO guest";

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

fn wait_for_sum(gateway: &Gateway, sum: u32) {
    wait_for("the sum", || {
        http::get(&gateway.address, "/api/aggregations").json()["aggregations"][0]["sum"] == sum
    });
}

#[test]
fn new_and_existing_stores_get_a_primary_key_for_every_table() {
    let Some(server) = Postgres::start() else { return };
    let runtime = runtime();
    let node = SingleNode::start(&["--ingest-store", "none"]);
    node.cli.ok(&["topic", "create", "ingest.events"]);
    node.cli.produce_ok(&["ingest.events"], EVENTS);
    let open_as = |role: &str| {
        let url = server.url("postgres").replace("strandline@", role);
        let gateway = Gateway::start_with(&node.cli.bootstrap, &["--ingest-store", &url]);
        wait_for_sum(&gateway, 3);
        gateway.stop();
    };
    runtime.block_on(server.run("CREATE PUBLICATION everything FOR ALL TABLES"));
    open_as("strandline@");
    runtime.block_on(server.run(ALL_HAVE_KEYS));
    runtime.block_on(server.run(DROP_KEYS));
    open_as("guest@");
    open_as("strandline@");
    runtime.block_on(server.run(ALL_HAVE_KEYS));
}

#[test]
fn latin1_is_refused_at_the_start_and_an_existing_store_lists_what_it_cannot_count() {
    let Some(server) = Postgres::start() else { return };
    let runtime = runtime();
    runtime.block_on(server.run("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0"));
    let node = SingleNode::start(&["--ingest-store", "none"]);
    let gateway = Gateway::start_with(&node.cli.bootstrap, &["--ingest-store", &server.url("latin")]);
    let status = || http::get(&gateway.address, "/get_status");
    wait_for("the check", || status().body.contains("the encoding LATIN1"));
    node.cli.ok(&["topic", "create", "ingest.events"]);
    node.cli.produce_ok(&["ingest.events"], EVENTS);
    wait_for("the refusal", || status().json()["store"]["state"] == "opening");

    let tables = include_str!("../../../client/ingest/tests/old/postgresql.sql");
    runtime.block_on(server.run_in("latin", tables));
    wait_for_sum(&gateway, 2);
    wait_for("the other event to fail", || status().json()["counts"]["failed"] == 1);
    let listed = http::get(&gateway.address, "/api/dead-letters").expect(200);
    assert_eq!(listed["letters"][0]["original"]["client"], "Łódź");
}
