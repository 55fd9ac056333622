//! Somebody with credentials and open connections, who sends requests through each entrance of the cluster.

use super::grpc::Grpc;
use super::kafka::Wire;
use super::model::Names;
use super::requests::Call;
use super::site::Site;
use super::world::{LISTED_GROUPS, LISTED_SUBJECTS, LISTED_TOPICS};
use crate::common::{GUARD, http, tempdir};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use strandline_kafka::RequestError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entrance {
    Kafka,
    Grpc,
    NodeGateway,
    SeparateGateway,
    /// The node's gateway, with the cookie of the login form or of single sign-on.
    Dashboard,
    Command,
}

impl Entrance {
    pub const ALL: [Entrance; 6] =
        [Self::Kafka, Self::Grpc, Self::NodeGateway, Self::SeparateGateway, Self::Dashboard, Self::Command];

    pub fn of(call: &Call) -> &'static [Entrance] {
        match call {
            Call::Kafka(_) => &[Self::Kafka],
            Call::Grpc { .. } => &[Self::Grpc],
            Call::Http { .. } => &[Self::NodeGateway, Self::SeparateGateway, Self::Dashboard],
            Call::Command(_) => &[Self::Command],
        }
    }
}

/// The outcome of a request.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The caller had the permissions. The request may have failed for another reason.
    pub is_served: bool,
    /// The protocol's status or error codes.
    pub status: String,
    /// The listed objects whose names are in the response.
    pub shown: Names,
    /// The listed objects after which a failed command has named files. How many it creates before it stops is a matter
    /// of timing, so two callers with equal permissions can differ in these.
    pub leftovers: Names,
    /// The beginning of the response, for a report.
    pub excerpt: String,
}

impl Observation {
    pub fn new(is_served: bool, status: String, response: &str) -> Observation {
        let excerpt = response.chars().take(200).collect();
        Observation { is_served, status, shown: listed_in(response), leftovers: Names::new(), excerpt }
    }

    pub fn is_like(&self, other: &Observation) -> bool {
        self.is_served == other.is_served && self.status == other.status && self.shown == other.shown
    }

    pub fn has_more_than(&self, other: &Observation) -> bool {
        (self.is_served && !other.is_served) || !self.shown.is_subset(&other.shown)
    }
}

#[derive(Clone)]
pub enum Secret {
    Password {
        user: &'static str,
        password: &'static str,
    },
    Token(String),
    /// A session of single sign-on, and the browser's cookie with its token.
    Session {
        user: &'static str,
        token: String,
        cookie: String,
    },
}

impl Secret {
    /// Returns the value of the header `authorization`.
    pub fn authorization(&self) -> String {
        match self {
            Secret::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            Secret::Token(token) | Secret::Session { token, .. } => format!("Bearer {token}"),
        }
    }

    /// Returns the dashboard's cookies. Without a session, it logs in with the form.
    fn cookies(&self, gateway: &str) -> String {
        let form = match self {
            Secret::Password { user, password } => format!("user={user}&password={password}"),
            Secret::Token(token) => format!("user=&password={token}"),
            Secret::Session { cookie, .. } => return cookie.clone(),
        };
        let response = http::request(gateway, "POST", "/login", &[], &form);
        let cookies = cookies_in(&response);
        assert!(!cookies.is_empty(), "the form refuses the login: {response:?}");
        cookies.join("; ")
    }
}

/// Returns the cookies that a response sets, each as `NAME=VALUE`.
pub fn cookies_in(response: &http::Response) -> Vec<&str> {
    let lines = response.headers.iter().filter(|(name, _)| name == "set-cookie");
    lines.filter_map(|(_, line)| line.split(';').next()).collect()
}

pub struct Caller<'a> {
    site: &'a Site,
    secret: Secret,
    kafka: Wire,
    grpc: Grpc,
    cookies: String,
}

impl<'a> Caller<'a> {
    pub async fn connect(site: &'a Site, secret: Secret) -> Caller<'a> {
        let kafka = Wire::connect(&site.cluster, &secret).await;
        let grpc = Grpc::new(&site.cluster.bootstrap(), site.topic_id);
        let cookies = secret.cookies(&site.cluster.http());
        Caller { site, secret, kafka, grpc, cookies }
    }

    /// Continues with new credentials on the same connections.
    pub async fn log_in_again(&mut self, secret: Secret) {
        self.kafka.log_in(&secret).await.expect("the credentials are right");
        self.grpc.close_streams();
        self.cookies = secret.cookies(&self.site.cluster.http());
        self.secret = secret;
    }

    /// Continues with the same credentials on new connections.
    pub async fn reconnect(&mut self) {
        *self = Caller::connect(self.site, self.secret.clone()).await;
    }

    /// Like [`Caller::send`], for credentials that are no longer valid. The node ends their open streams and connections,
    /// and refuses the next login.
    pub async fn send_without_login(&mut self, entrance: Entrance, call: &Call) -> Observation {
        if entrance == Entrance::Kafka {
            return self.probe_kafka_login().await;
        }
        let found = self.send(entrance, call).await;
        let has_stream_ended =
            matches!(call, Call::Grpc { is_stream: true, .. }) && found.status == "Unavailable";
        if has_stream_ended { self.send(entrance, call).await } else { found }
    }

    async fn probe_kafka_login(&self) -> Observation {
        if self.kafka.is_served().await {
            return Observation::new(true, "the connection stays open".to_owned(), "");
        }
        let login = Wire::open(&self.site.cluster).await.log_in(&self.secret).await;
        let is_refused = matches!(login, Err(RequestError::LoginRefused(_)));
        Observation::new(!is_refused, format!("a new login: {login:?}"), "")
    }

    pub async fn send(&mut self, entrance: Entrance, call: &Call) -> Observation {
        match call {
            Call::Kafka(key) => self.kafka.send(*key).await,
            Call::Grpc { method, is_stream, body } => {
                self.grpc.send(&self.secret.authorization(), method, *is_stream, body).await
            }
            Call::Http { method, path, body } => self.send_http(entrance, method, path, body),
            Call::Command(words) => self.run(words),
        }
    }

    /// Sends an HTTP request. Of a stream of events, it reads the first one.
    fn send_http(&self, entrance: Entrance, method: &str, path: &str, body: &str) -> Observation {
        let address = match entrance {
            Entrance::SeparateGateway => self.site.gateway.address.clone(),
            _ => self.site.cluster.http(),
        };
        let login = match entrance {
            Entrance::Dashboard => format!("cookie: {}\r\norigin: http://{address}", self.cookies),
            _ => format!("authorization: {}", self.secret.authorization()),
        };
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{login}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(&address).expect("the gateway listens");
        stream.set_read_timeout(Some(GUARD)).expect("it is not zero");
        stream.write_all(request.as_bytes()).expect("it is sent");
        let mut response = String::new();
        let mut buffer = vec![0; 1 << 16];
        while !has_whole_event(&response) {
            // A gateway that refuses a request before it has read the body may reset the connection afterwards.
            let Ok(length @ 1..) = stream.read(&mut buffer) else { break };
            response.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        let (head, body) = response.split_once("\r\n\r\n").expect(path);
        let status = head.split(' ').nth(1).expect(head);
        Observation::new(!matches!(status, "401" | "403"), status.to_owned(), body)
    }

    /// Runs a command in an empty directory. The files that it writes there count as its response.
    fn run(&self, words: &[String]) -> Observation {
        let directory = tempdir().expect("a directory");
        let mut command = self.site.cluster.cli().command(&[]);
        match &self.secret {
            Secret::Password { user, password } => {
                command.env("STRANDLINE_USER", user).env("STRANDLINE_PASSWORD", password)
            }
            Secret::Token(token) | Secret::Session { token, .. } => command.env("STRANDLINE_TOKEN", token),
        };
        let output =
            command.args(words).current_dir(&directory).stdin(Stdio::null()).output().expect("it runs");
        let mut files = Files::default();
        files.read(directory.path());
        let response = String::from_utf8_lossy(&output.stdout).into_owned() + &files.contents;
        let mut observation = Observation::new(output.status.success(), output.status.to_string(), &response);
        if observation.is_served {
            observation.shown.extend(listed_in(&files.paths));
        } else {
            observation.leftovers = listed_in(&files.paths);
        }
        observation.excerpt = String::from_utf8_lossy(&output.stderr).into_owned();
        observation
    }
}

fn has_whole_event(response: &str) -> bool {
    let Some((head, body)) = response.split_once("\r\n\r\n") else { return false };
    head.contains("text/event-stream")
        && body.split_once("data:").is_some_and(|(_, data)| data.contains("\n\n"))
}

/// Returns the listed objects whose names are in a text.
fn listed_in(text: &str) -> Names {
    let listed = LISTED_TOPICS.into_iter().chain(LISTED_GROUPS).chain(LISTED_SUBJECTS);
    listed.filter(|name| text.contains(name)).collect()
}

/// The files that a command has written.
#[derive(Default)]
struct Files {
    paths: String,
    contents: String,
}

impl Files {
    /// Adds all files below a directory.
    fn read(&mut self, directory: &Path) {
        for entry in std::fs::read_dir(directory).expect("a directory") {
            let path = entry.expect("a file").path();
            self.paths.push_str(&path.to_string_lossy());
            if path.is_dir() {
                self.read(&path);
            } else {
                let bytes = std::fs::read(&path).expect("it is readable");
                self.contents.push_str(&String::from_utf8_lossy(&bytes));
            }
        }
    }
}
