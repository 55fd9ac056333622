//! Uploads and removals, on other gateways and in stores that are built later.

use super::*;

const TABLE: &str = "Date,Client,Amount (EUR),Quantity\n2024-02-01,a,1250.50,1\n2024-02-02,a,80,2\n";

/// Count and sum in the first response.
fn totals(gateway: &Gateway, tenant: &str) -> String {
    let group =
        &until(gateway, &format!("/api/aggregations?tenant={tenant}"), 200, |_| true)["aggregations"][0];
    format!("{} {}", group["count"], group["sum"])
}

fn take_back(gateway: &Gateway, query: &str) -> http::Response {
    http::request(&gateway.address, "DELETE", &format!("/api/events?{query}"), &[], "")
}

#[test]
fn removals_hold_on_every_gateway_and_after_a_backup_and_a_rebuild() {
    let node = SingleNode::start(&["--ingest-store", "none"]);
    let cli = &node.cli;
    let directory = node.dir.path();
    let file = config(directory, "archive", "jsonl");
    let start = |cli: &Cli| Gateway::start_with(&cli.bootstrap, &["--ingest-config", &file]);
    set_rules(cli, "[tenants.named.acme]");
    let one = start(cli);
    let two = start(cli);
    let wrong = format!("upload={}", send(&one, "amountColumn=Quantity", TABLE)["upload"].as_str().unwrap());
    assert_says(&http::post(&one.address, "/api/events", TABLE).expect(400).to_string(), &["Amount (EUR)"]);
    let tried = send(&one, "amountColumn=amount+eur&dryRun=true", TABLE);
    assert_eq!((&tried["columns"]["amount"], &tried["sum"]), (&json!("Amount (EUR)"), &json!(1330.5)));
    assert_eq!(take_back(&one, &format!("{wrong}&dryRun=true")).expect(200)["sum"], 3);
    take_back(&one, "clientId=&startDate=2024-01-01").expect(400);
    assert_eq!(totals(&one, "default"), "2 3");
    take_back(&one, &wrong).expect(200);
    assert_eq!(totals(&one, "default"), "0 0");

    // The same events count again, once, and belong to the new upload.
    for duplicates in [0, 2] {
        assert_eq!(send(&two, "amountColumn=Quantity", TABLE)["duplicates"], duplicates);
    }
    take_back(&two, &wrong).expect(404);
    take_back(&two, "clientId=a&startDate=2024-02-02").expect(200);
    cli.produce_ok(&["ingest.events", "--amount-column", "Amount (EUR)"], TABLE);
    let uploads = until(&one, "/api/uploads", 200, |list| list["uploads"][1].is_object());
    take_back(&one, &format!("upload={}", uploads["uploads"][0]["id"].as_str().unwrap())).expect(200);

    send(&one, "tenant=acme", &events(5));
    send(&one, "tenant=acme", r#"{"amount":"many"}"#);
    send(&one, "tenant=acme&simulateFailure=true", r#"{"amount":9}"#);
    assert_eq!(
        http::post(&two.address, "/api/tenants/erase", r#"{"tenant":"acme"}"#).expect(200)["events"],
        7
    );
    cli.run(&["dlq", "redrive", "--all"]);
    send(&one, "tenant=acme", &events(1));
    let is_right =
        |gateway: &Gateway| totals(gateway, "default") == "1 1" && totals(gateway, "acme") == "1 0.25";
    wait_for("both gateways to agree", || is_right(&one) && is_right(&two));
    two.stop();

    let backup = directory.join("backup").display().to_string();
    cli.ok(&["cluster", "backup", &backup]);
    let restored = SingleNode::start(&["--ingest-store", "none"]);
    restored.cli.ok(&["cluster", "restore", &backup]);
    assert!(is_right(&Gateway::start(&restored.cli.bootstrap)));
    drop(restored);

    set_rules(cli, "[retention]\ndetails = '1s'");
    wait_until_trimmed(cli);
    wait_for("the erased files to be deleted", || {
        let days = std::fs::read_dir(directory.join("archive/tenant=acme")).unwrap();
        days.flat_map(|day| std::fs::read_dir(day.unwrap().path()).unwrap()).count() == 1
    });
    cli.ok(&["ingest", "archive", "verify", "--ingest-config", &file]);
    assert_eq!(cli.ok(&["ingest", "archive", "export", "--ingest-config", &file]).lines().count(), 1);
    assert!(is_right(&start(cli)));
}

#[test]
fn retries_and_equal_log_lines_count_and_stray_values_are_named() {
    let node = SingleNode::start(&["--ingest-store", "none"]);
    // A file is where the archive should be.
    std::fs::write(node.dir.path().join("archive"), "").unwrap();
    let gateway = Gateway::start_with(
        &node.cli.bootstrap,
        &["--ingest-config", &config(node.dir.path(), "archive", "jsonl")],
    );
    until(&gateway, "/get_status", 200, |status| {
        status["archiveError"].is_string() && status["status"] == "degraded"
    });
    for (amount, route) in [(1, "/register_event"), (2, "/api/events")] {
        let event = format!(r#"{{"amount":{amount},"date":"2024-01-15"}}"#);
        assert_eq!(send(&gateway, "simulateFailure=true", &event)["failed"], 1);
        assert!((0..2).all(|_| http::post(&gateway.address, route, &event).status < 300));
    }
    assert_eq!(totals(&gateway, "default"), "2 3");
    let line = "{\"msg\":\"cache miss\",\"time\":1705314600123}\n";
    assert_eq!([0, 1].map(|_| send(&gateway, "", &line.repeat(3))["duplicates"].take()), [0, 3]);
    node.cli.produce_ok(&["ingest.events"], &line.repeat(4));
    listed(&gateway, "default", 6);
    assert_says(
        &send(&gateway, "", r#"{"order":{"netAmount":5},"ts":0}"#)["hint"].to_string(),
        &["order.netAmount"],
    );
    let chart = until(&gateway, "/api/aggregations?interval=auto", 200, |_| true);
    assert_eq!((&chart["interval"], &chart["eventsOutside"]), (&json!("hour"), &json!(1)));
}
