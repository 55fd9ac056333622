//! Addresses in the configuration, and the list of nodes that form a cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use strandline_record::BrokerId;

/// `host:port`: a name or an address (IPv6 in brackets).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    pub host: String,
    pub port: u16,
}

impl HostPort {
    pub fn new(host: impl Into<String>, port: u16) -> Self {
        HostPort { host: host.into(), port }
    }

    /// Whether this stands for all interfaces, which is an address to listen on but not to connect to.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    /// Whether only this machine can reach it.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| ip.to_canonical())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("`{text}` is not HOST:PORT");
        let (host, port) = text.rsplit_once(':').ok_or_else(wrong)?;
        let bracketed = host.starts_with('[') && host.ends_with(']');
        if host.is_empty() || (host.contains(':') && !bracketed) || host.contains(char::is_whitespace) {
            return Err(wrong());
        }
        let port: u16 = port.parse().map_err(|_| wrong())?;
        if port == 0 {
            return Err(format!(
                "`{text}` has port 0; choose a port from 1 to 65535, because others connect to it"
            ));
        }
        Ok(HostPort { host: host.to_owned(), port })
    }
}

/// Nodes that form a cluster, with their peer addresses: `1=HOST:PORT,2=HOST:PORT,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormCluster(pub BTreeMap<BrokerId, HostPort>);

impl fmt::Display for FormCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (id, address)) in self.0.iter().enumerate() {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{id}={address}")?;
        }
        Ok(())
    }
}

impl FromStr for FormCluster {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut members = BTreeMap::new();
        for part in list(text) {
            let (id, address) =
                part.split_once('=').ok_or_else(|| format!("`{part}` is not ID=HOST:PORT"))?;
            let number: u64 =
                id.trim().parse().map_err(|_| format!("`{id}` in `{part}` is not a node id"))?;
            let address: HostPort = address.trim().parse()?;
            if let Some((other, _)) = members.iter().find(|(_, known)| **known == address) {
                return Err(format!("nodes {other} and {number} are both listed at {address}"));
            }
            if members.insert(BrokerId(number), address).is_some() {
                return Err(format!("node {number} is listed twice"));
            }
        }
        if members.is_empty() {
            return Err("the list is empty".to_owned());
        }
        Ok(FormCluster(members))
    }
}

/// Splits a comma-separated list and drops empty parts.
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_need_a_host_and_a_real_port() {
        assert_eq!("db.example:7070".parse::<HostPort>(), Ok(HostPort::new("db.example", 7070)));
        assert_eq!("[::1]:7070".parse::<HostPort>(), Ok(HostPort::new("[::1]", 7070)));
        for text in ["", ":7070", "host", "host:", "host:0", "host:70000", "::1:7070", "a b:1"] {
            assert!(text.parse::<HostPort>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_cluster_list_may_name_each_node_only_once() {
        let formed: FormCluster = "1=a:1, 2=b:2,3=[::1]:3".parse().unwrap();
        assert_eq!(formed.to_string(), "1=a:1,2=b:2,3=[::1]:3");
        for text in ["", "1", "1=a", "x=a:1", "1=a:1,1=b:2", "a:1,b:2"] {
            assert!(text.parse::<FormCluster>().is_err(), "{text}");
        }
    }
}
