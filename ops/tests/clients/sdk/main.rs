//! Driver of the Rust SDK: a line of JSON in, a line out. `ops/tests/README.md` has the protocol.

#![allow(clippy::disallowed_methods, reason = "runs against real nodes, never in the simulation")]

mod admin;
mod bulk;
mod member;
mod produce;
mod session;
mod transactions;
mod worker;

use member::Member;
use serde_json::{Value, json};
use session::Session;
use strandline_client::{Client, Credentials, Tls};
use tokio::io::{AsyncBufReadExt, BufReader};

type Result<T = Value> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn text<'a>(request: &'a Value, field: &str) -> &'a str {
    request[field].as_str().unwrap_or_default()
}

fn number(request: &Value, field: &str) -> i64 {
    request[field].as_i64().unwrap_or_default()
}

fn ok() -> Result {
    Ok(json!({ "ok": true }))
}

#[tokio::main]
async fn main() -> Result<()> {
    if let [_, _, topic, group, records_max] = &std::env::args().collect::<Vec<_>>()[..] {
        return worker::run(&client()?, topic, group, records_max.parse()?).await;
    }
    let mut driver = Driver {
        client: client()?,
        member: None,
        session: None,
        producers: transactions::Producers::default(),
    };
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let response = driver.respond(&serde_json::from_str(&line)?).await;
        println!("{}", response.unwrap_or_else(|error| json!({ "error": error.to_string() })));
    }
    Ok(())
}

fn client() -> Result<Client> {
    let client =
        Client::builder().bootstrap(std::env::args().nth(1).ok_or("the argument lists gRPC addresses")?);
    let Ok(login) = std::env::var("COMPAT_LOGIN") else { return Ok(client.build()?) };
    let login: Value = serde_json::from_str(&login)?;
    let field = |name| text(&login, name);
    let tls = Tls::new().ca_file(field("ca"));
    let client = match field("mechanism") {
        "certificate" => client.tls(tls.client_certificate_files(field("certificate"), field("key"))),
        "OAUTHBEARER" => client.tls(tls).credentials(Credentials::token_file(field("token_file"))),
        _ => client.tls(tls).credentials(Credentials::password(field("user"), field("password"))),
    };
    Ok(client.build()?)
}

struct Driver {
    client: Client,
    member: Option<Member>,
    session: Option<Session>,
    producers: transactions::Producers,
}

impl Driver {
    async fn respond(&mut self, request: &Value) -> Result {
        let client = &self.client;
        match text(request, "do") {
            "version" => Ok(json!({ "version": env!("CARGO_PKG_VERSION") })),
            "create" => admin::create(client, request).await,
            "produce" => produce::run(client, request).await,
            "join" if text(request, "protocol") == "consumer" => Ok(json!({ "na": "KIP-848" })),
            "join" => {
                self.member = Some(Member::join(client, request)?);
                ok()
            }
            "state" => Ok(self.member.as_ref().ok_or("no member")?.state()),
            "leave" => self.member.take().ok_or("no member")?.leave().await,
            "init" => self.producers.init(client, request).await,
            "transact" => self.producers.call(client, request).await,
            "open" => {
                self.session = Some(Session::open(client, request).await?);
                ok()
            }
            "session" => self.session.as_mut().ok_or("no session")?.call(request).await,
            "lookup" => admin::lookup(client, request).await,
            "configs" => admin::configs(client, request).await,
            "groups" => admin::groups(client, request).await,
            "delete" => admin::delete(client, request).await,
            "flood" => bulk::flood(client, request).await,
            "drain" => bulk::drain(client, request).await,
            _ => Ok(json!({ "na": "none" })),
        }
    }
}
