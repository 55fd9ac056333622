//! The question "which listener is this?", which every client listener of a node responds to without TLS and without a
//! login. Request and response are heads of HTTP/1.1 messages, so that they also pass an HTTP proxy.
//!
//! ```text
//! WHO / HTTP/1.1                      HTTP/1.1 200 OK
//! host: node-1:9092                   strandline-listener: 1/KAFKA     or `other-cluster`
//! strandline-cluster-id: 7d4c…
//! ```

use crate::CLUSTER_HEADER;

/// First byte of the question. No request of TLS, HTTP or HTTP/2 begins with it, and as the size of a Kafka request it
/// would be above 1 GiB.
pub const FIRST_BYTE: u8 = b'W';
/// Longest request or response, in bytes.
pub const MAX_BYTES: usize = 2048;

const METHOD: &str = "WHO ";
const LISTENER_HEADER: &str = "strandline-listener";
const OTHER_CLUSTER: &str = "other-cluster";

/// The response of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Introduction {
    /// It belongs to the cluster of the question.
    Listener {
        /// Id of its node.
        node: u64,
        /// Its name.
        name: String,
    },
    /// It belongs to another cluster.
    OtherCluster,
}

impl Introduction {
    /// Returns the response as it is sent.
    pub fn encode(&self) -> String {
        let value = match self {
            Introduction::Listener { node, name } => format!("{node}/{name}"),
            Introduction::OtherCluster => OTHER_CLUSTER.to_owned(),
        };
        format!(
            "HTTP/1.1 200 OK\r\n{LISTENER_HEADER}: {value}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        )
    }

    /// Reads a response; `None` if the bytes are from another program.
    pub fn decode(response: &[u8]) -> Option<Self> {
        let value = header(response, LISTENER_HEADER)?;
        if value == OTHER_CLUSTER {
            return Some(Introduction::OtherCluster);
        }
        let (node, name) =
            value.split_once('/').filter(|_| value.bytes().all(|byte| byte.is_ascii_graphic()))?;
        Some(Introduction::Listener { node: node.parse().ok()?, name: name.to_owned() })
    }
}

/// Returns the question for the listener at `address`, which is expected to belong to `cluster`.
pub fn question(address: &str, cluster: &str) -> String {
    let address = address.escape_debug();
    let cluster = cluster.escape_debug();
    format!(
        "{METHOD}/ HTTP/1.1\r\nhost: {address}\r\n{CLUSTER_HEADER}: {cluster}\r\nconnection: close\r\n\r\n"
    )
}

/// Returns the cluster that a question names; `None` if the bytes are no question.
pub fn asked_cluster(question: &[u8]) -> Option<&str> {
    header(question.strip_prefix(METHOD.as_bytes())?, CLUSTER_HEADER)
}

/// Whether a request or a response has arrived whole.
pub fn is_complete(bytes: &[u8]) -> bool {
    bytes.windows(4).any(|end| end == b"\r\n\r\n")
}

fn header<'a>(head: &'a [u8], name: &str) -> Option<&'a str> {
    // A gRPC listener sends its HTTP/2 settings before it has read the question.
    let lines = head.split(|byte| *byte == b'\n').filter_map(|line| std::str::from_utf8(line).ok());
    let mut fields = lines.filter_map(|line| line.split_once(':'));
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}
