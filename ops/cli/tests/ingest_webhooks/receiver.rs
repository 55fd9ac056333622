//! A receiver of webhooks on the loopback interface. It verifies each signature.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

pub const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// A request with a valid signature.
#[derive(Clone, Debug)]
pub struct Call {
    pub id: String,
    pub body: Value,
    /// The response; `None` if the request was left waiting.
    pub status: Option<u16>,
}

type Policy = Box<dyn FnMut(&Value) -> Option<u16> + Send>;

struct State {
    policy: Policy,
    calls: Vec<Call>,
}

pub struct Receiver {
    pub address: String,
    state: Arc<Mutex<State>>,
}

impl Receiver {
    /// Starts a receiver whose `policy` chooses the status for a body, or `None` for no response.
    pub fn start(policy: impl FnMut(&Value) -> Option<u16> + Send + 'static) -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let state = Arc::new(Mutex::new(State { policy: Box::new(policy), calls: Vec::new() }));
        let shared = state.clone();
        // The thread and its port stay until the tests end, so that no other server gets a late call.
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let state = shared.clone();
                std::thread::spawn(move || serve(BufReader::new(stream), &state));
            }
        });
        Receiver { address, state }
    }

    pub fn respond_with(&self, policy: impl FnMut(&Value) -> Option<u16> + Send + 'static) {
        self.state.lock().expect("a lock").policy = Box::new(policy);
    }

    pub fn calls(&self) -> Vec<Call> {
        self.state.lock().expect("a lock").calls.clone()
    }

    /// The `data` of the accepted messages of a type, once for each call.
    pub fn accepted(&self, kind: &str) -> Vec<Value> {
        let calls =
            self.calls().into_iter().filter(|call| call.status == Some(200) && call.body["type"] == kind);
        calls.map(|call| call.body["data"].clone()).collect()
    }

    /// The clients of the rejected events whose messages were accepted.
    pub fn clients(&self) -> BTreeSet<String> {
        let accepted = self.accepted("event.rejected");
        accepted.iter().filter_map(|data| data["clientId"].as_str().map(str::to_owned)).collect()
    }
}

fn serve(mut stream: BufReader<TcpStream>, state: &Mutex<State>) -> Option<()> {
    loop {
        let lines = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
        let headers: BTreeMap<String, String> = lines
            .filter_map(|line| line.split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned())))
            .collect();
        let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
        stream.read_exact(&mut body).ok()?;
        let id = headers.get("webhook-id")?.clone();
        let signed = [format!("{id}.{}.", headers.get("webhook-timestamp")?).as_bytes(), &body].concat();
        let key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(SECRET.strip_prefix("whsec_")?).ok()?);
        let signature = format!("v1,{}", STANDARD.encode(hmac::sign(&key, &signed)));
        headers.get("webhook-signature")?.split(' ').find(|found| *found == signature)?;
        let body: Value = serde_json::from_slice(&body).ok()?;
        let mut state = state.lock().ok()?;
        let status = (state.policy)(&body);
        state.calls.push(Call { id, body, status });
        drop(state);
        if let Some(status) = status {
            let response = format!("HTTP/1.1 {status} Status\r\ncontent-length: 0\r\n\r\n");
            stream.get_mut().write_all(response.as_bytes()).ok()?;
        }
    }
}
