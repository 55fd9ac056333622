//! Measures the schema registry of one node over HTTP: reads of a known schema by its id at a fixed rate, then
//! registrations of new schemas, one after the other.
//!
//! The schemas stay in the cluster, in subjects that begin with `bench-`, so use a cluster for this purpose alone.
#![allow(clippy::disallowed_methods, reason = "a benchmark: clock and sockets are what it measures")]

use clap::{Parser, value_parser};
use serde_json::{Value, json};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Fields of each schema, which make about 1 KiB of text.
const FIELDS: u32 = 20;
/// Versions of each subject. All but the first are compared with their predecessor.
const VERSIONS: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Parser)]
#[command(about = "Measures reads by id and new registrations at the schema registry of one node")]
struct Args {
    /// HTTP address of the node.
    #[arg(long, default_value = "127.0.0.1:8080")]
    address: String,
    /// Reads per second.
    #[arg(long, default_value_t = 5_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Duration of the reads, and the longest duration of the registrations, in seconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Connections that share the reads.
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=256))]
    connections: u32,
    /// Number of registrations.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=100_000))]
    registrations: u32,
}

fn main() -> io::Result<()> {
    let args = Args::parse();
    let run = format!("{:08x}", rand::random::<u32>());
    let mut connection = Connection::open(&args.address)?;
    let known = connection.request("POST", &format!("/subjects/bench-{run}/versions"), &schema(&run, 0))?;
    let path = format!("/schemas/ids/{}", serde_json::from_slice::<Value>(&known)?["id"]);
    println!("{:<16} {:>9} {:>11} {:>10} {:>10} {:>10}", "", "requests", "per second", "p50", "p99", "max");

    let began = Instant::now();
    let reads = std::thread::scope(|scope| {
        let (args, path) = (&args, &path);
        let readers: Vec<_> =
            (0..args.connections).map(|first| scope.spawn(move || read(args, path, began, first))).collect();
        let results = readers.into_iter().map(|reader| reader.join().expect("a reader does not panic"));
        results.collect::<io::Result<Vec<_>>>()
    })?;
    report("schema by id", reads.concat(), began.elapsed());

    let began = Instant::now();
    report("new schema", register(&args, &run)?, began.elapsed());
    Ok(())
}

/// A request body with an Avro record. Each `number` gives another schema, and all are compatible.
fn schema(run: &str, number: u32) -> String {
    let field = |name: String| json!({"name": name, "type": ["null", "string"], "default": null});
    let names = (1..FIELDS).map(|at| format!("field_{at}")).chain([format!("new_{number}")]);
    let fields: Vec<Value> = names.map(field).collect();
    let record = json!({"type": "record", "name": format!("Bench_{run}"), "fields": fields});
    json!({"schema": record.to_string()}).to_string()
}

/// Sends the reads of one connection, and returns their latencies.
fn read(args: &Args, path: &str, began: Instant, first: u32) -> io::Result<Vec<Duration>> {
    let mut connection = Connection::open(&args.address)?;
    let end = began + Duration::from_secs(args.seconds.into());
    let mut latencies = Vec::new();
    for number in (first..args.rate * args.seconds).step_by(args.connections as usize) {
        let (due, now) = (began + Duration::from_secs(number.into()) / args.rate, Instant::now());
        if now > end {
            break;
        }
        std::thread::sleep(due.saturating_duration_since(now));
        // The wait behind a slow answer counts. The inaccuracy of this thread's sleep does not.
        let start = if now > due { due } else { Instant::now() };
        connection.request("GET", path, "")?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

fn register(args: &Args, run: &str) -> io::Result<Vec<Duration>> {
    let mut connection = Connection::open(&args.address)?;
    let end = Instant::now() + Duration::from_secs(args.seconds.into());
    let mut latencies = Vec::new();
    for number in (0..args.registrations).take_while(|_| Instant::now() < end) {
        let path = format!("/subjects/bench-{run}-{}/versions", number / VERSIONS);
        let body = schema(run, number + 1);
        let start = Instant::now();
        connection.request("POST", &path, &body)?;
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

fn report(name: &str, mut latencies: Vec<Duration>, took: Duration) {
    latencies.sort_unstable();
    let count = latencies.len();
    let [p50, p99, max] = [50, 99, 100].map(|percent| {
        let latency = latencies.get((count * percent).div_ceil(100).saturating_sub(1));
        latency.map_or("-".to_owned(), |latency| format!("{:.2} ms", latency.as_secs_f64() * 1000.0))
    });
    let rate = count as f64 / took.as_secs_f64();
    println!("{name:<16} {count:>9} {rate:>11.0} {p50:>10} {p99:>10} {max:>10}");
}

/// A connection of HTTP/1.1 that is kept open.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Connection(BufReader::new(stream)))
    }

    /// Returns the body of the answer. Any status but 200 is an error.
    fn request(&mut self, method: &str, path: &str, body: &str) -> io::Result<Vec<u8>> {
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: bench\r\ncontent-length: {length}\r\n\r\n{body}");
        self.0.get_mut().write_all(request.as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.0.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut answer = vec![0; length.unwrap_or(0)];
        self.0.read_exact(&mut answer)?;
        if !head.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(format!("{method} {path}: {}", String::from_utf8_lossy(&answer))));
        }
        Ok(answer)
    }
}
