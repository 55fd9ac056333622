//! A gateway in a separate process, with the same code as in a node, and its two clients: a producer and a
//! reader that use only HTTP and JSON. They record their events in the common history.
//!
//! ```text
//!   http-producer ─┐  HTTP/1.1
//!   http-reader   ─┴─────────► http-gateway: strandline_gateway::serve ── SDK ──► nodes
//! ```
//!
//! The gateway's process crashes, pauses and loses its network like any client's. Responses are taken at
//! their word: 200 means written, `may_have_happened` means unknown, anything else means not written.

mod produce;
mod read;
pub(super) mod request;

use super::Signal;
use crate::net::HttpListener;
use crate::pace::Pace;
use crate::run_plan::TopicPlan;
use crate::seeds::Seed;
use crate::world::{ClientSoftware, ClientWorld, software};
use rand::RngExt;
use std::time::Duration;
use strandline_gateway::{GatewayConfig, Host};

/// Prefix of the host names of the gateway and its clients.
pub const NAME: &str = "http-";
/// Host name of the gateway.
pub const GATEWAY: &str = "http-gateway";
const PORT: u16 = 8080;
/// Share of the seeds without Kafka clients that have a gateway.
const SHARE: f64 = 0.25;
/// Interval at which the gateway checks whether its clients have ended.
const LOOK: Duration = Duration::from_millis(100);

/// A gateway and its clients, drawn from the seed.
#[derive(Clone, Copy, Debug)]
pub struct HttpClientMix {
    seed: Seed,
}

/// `None` if this seed has no gateway.
pub fn draw(seed: Seed, clients: usize) -> Option<HttpClientMix> {
    (seed.rng().random_bool(SHARE) && clients > 0).then_some(HttpClientMix { seed })
}

/// One process: the gateway or one of its clients.
#[derive(Clone, Debug)]
pub enum HttpProcess {
    /// Serves until both clients have ended.
    Gateway {
        bootstrap: String,
        clients_ended: [Signal; 2],
    },
    Producer(produce::HttpProducer, Signal),
    Reader(read::HttpReader, Signal),
}

impl HttpClientMix {
    /// All three processes by host name. They use the first topic, which has the strictest durability.
    pub fn processes(&self, bootstrap: &str, topics: &[TopicPlan], pace: Pace) -> Vec<(String, HttpProcess)> {
        let mut rng = self.seed.fork("users").rng();
        let topic = topics[0].name.clone();
        let partitions = topics[0].settings.partitions;
        let ended = [Signal::default(), Signal::default()];
        let producer = produce::HttpProducer {
            topic: topic.clone(),
            partitions,
            pause: pace.pause(Duration::from_millis(rng.random_range(20..200))),
            value_bytes: rng.random_range(20..400),
        };
        let reader = read::HttpReader { topic, partitions };
        let gateway = HttpProcess::Gateway { bootstrap: bootstrap.to_owned(), clients_ended: ended.clone() };
        let [producer_ended, reader_ended] = ended;
        vec![
            (GATEWAY.to_owned(), gateway),
            (format!("{NAME}producer-0"), HttpProcess::Producer(producer, producer_ended)),
            (format!("{NAME}reader-0"), HttpProcess::Reader(reader, reader_ended)),
        ]
    }
}

impl HttpProcess {
    /// Topic that a producer writes to.
    pub fn writes_to(&self) -> Option<&str> {
        match self {
            HttpProcess::Producer(plan, _) => Some(&plan.topic),
            _ => None,
        }
    }

    pub fn reads(&self) -> bool {
        matches!(self, HttpProcess::Reader(..))
    }

    /// Code that its process runs.
    pub fn software(self, stop: Signal) -> ClientSoftware {
        software(async move |world| match self.clone() {
            HttpProcess::Gateway { bootstrap, clients_ended } => serve(world, bootstrap, clients_ended).await,
            HttpProcess::Producer(plan, ended) => {
                produce::produce(world, plan, stop.clone()).await;
                ended.set();
            }
            HttpProcess::Reader(plan, ended) => {
                read::follow(world, plan, stop.clone()).await;
                ended.set();
            }
        })
    }
}

async fn serve(world: ClientWorld, bootstrap: String, clients_ended: [Signal; 2]) {
    let client = world.sdk(&bootstrap).build().expect("the options are usable");
    let listener = world.net.clone().listen(&format!("0.0.0.0:{PORT}")).await;
    let listener = listener.expect("no other listener has this address");
    let config = GatewayConfig { name: GATEWAY.to_owned(), ..GatewayConfig::default() };
    let unused = async {
        while !clients_ended.iter().all(Signal::is_set) {
            tokio::time::sleep(LOOK).await;
        }
    };
    strandline_gateway::serve(config, HttpListener(listener), client, Host::default(), unused)
        .await
        .expect("the configuration is usable");
}
