//! The store behind a proxy, which sees what it sends and can fall silent.

use crate::DEADLINE;
use crate::events::*;
use std::sync::Arc;
use std::time::Duration;
use strandline_ingest::store::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A proxy between a store and its server.
struct Proxy {
    url: String,
    /// Bytes that the store has sent, by connection.
    sent: Arc<std::sync::Mutex<Vec<Vec<u8>>>>,
    /// Connections with a lower number no longer forward anything, but remain open.
    silent: tokio::sync::watch::Sender<usize>,
}

async fn start_proxy(url: &str) -> Proxy {
    let server = url.split('@').nth(1).unwrap().split('/').next().unwrap().to_owned();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url.replace(&server, &listener.local_addr().unwrap().to_string());
    let (silent, hush) = tokio::sync::watch::channel(0);
    let sent: Arc<std::sync::Mutex<Vec<Vec<u8>>>> = Arc::default();
    let all = sent.clone();
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let (store, _) = listener.accept().await.unwrap();
            let server = tokio::net::TcpStream::connect(&server).await.unwrap();
            all.lock().unwrap().push(Vec::new());
            let (mut from_store, mut to_store) = store.into_split();
            let (mut from_server, mut to_server) = server.into_split();
            let all = all.clone();
            let mut hush = hush.clone();
            tokio::spawn(async move {
                let forward = async {
                    let mut bytes = vec![0; 1 << 16];
                    while let Ok(read @ 1..) = from_store.read(&mut bytes).await {
                        all.lock().unwrap()[number].extend(&bytes[..read]);
                        let _ = to_server.write_all(&bytes[..read]).await;
                    }
                };
                let back = tokio::io::copy(&mut from_server, &mut to_store);
                let hushed = async { _ = hush.wait_for(|before| number < *before).await.map(drop) };
                tokio::select! {
                    () = forward => {}
                    _ = back => {}
                    () = hushed => std::future::pending().await,
                }
            });
        }
    });
    Proxy { url, sent, silent }
}

/// Type and text of each message of a client (PostgreSQL's frontend protocol).
fn messages(sent: &[u8]) -> Vec<(char, String)> {
    let length = |at: usize| u32::from_be_bytes(sent[at..at + 4].try_into().unwrap()) as usize;
    // A request for TLS, which the server refuses, and the startup message have no type.
    let mut at = length(0);
    let mut messages = Vec::new();
    at += length(at);
    while at < sent.len() {
        let end = at + 1 + length(at + 1);
        messages.push((sent[at] as char, String::from_utf8_lossy(&sent[at + 5..end]).into_owned()));
        at = end;
    }
    messages
}

/// PgBouncer in transaction mode gives each transaction another connection to the server.
pub async fn pooled(url: &str) {
    let proxy = start_proxy(url).await;
    let store = PostgresStore::open(&proxy.url, DEADLINE).await.unwrap();
    store.apply(batch(0, 0, 1, vec![write(0, event("a", "m", "1", 0))])).await.unwrap();
    store.get(vec![sought(&event("a", "m", "1", 0))]).await.unwrap();
    store.list(EventFilter { limit: 1, ..EventFilter::default() }).await.unwrap();
    store.aggregate(AggregateQuery { from_ms: Some(0), ..AggregateQuery::default() }).await.unwrap();
    store.merge(Default::default()).await.unwrap();
    store.probe().await.unwrap();
    let sent = proxy.sent.lock().unwrap();
    let all: Vec<(char, String)> = sent.iter().flat_map(|sent| messages(sent)).collect();
    assert!(all.len() > 50);
    for (kind, text) in all {
        let is_named =
            matches!(kind, 'P' | 'D' | 'C') && !text.trim_start_matches(['S', 'P']).starts_with('\0');
        assert!(!is_named, "{kind} {text:?}");
        let sets = text
            .split(';')
            .map(str::trim)
            .filter(|it| it.starts_with("SET ") && !it.starts_with("SET LOCAL "));
        assert!(kind != 'Q' || sets.count() == 0, "{text}");
    }
}

/// After a network failover, the server neither responds on old connections nor closes them.
pub async fn silent(url: &str) {
    let proxy = start_proxy(url).await;
    let store = PostgresStore::open(&proxy.url, DEADLINE).await.unwrap();
    store.totals().await.unwrap();
    let made = proxy.sent.lock().unwrap().len();
    proxy.silent.send(made).unwrap();
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let responses = async { tokio::try_join!(store.totals(), store.probe()) };
    tokio::time::timeout(DEADLINE / 4, responses).await.expect("not only at the deadline").unwrap();
}
