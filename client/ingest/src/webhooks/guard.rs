//! The allow list: decides which addresses a webhook may call. Nothing here touches the network.
//!
//! A URL with an IP address needs an entry for its network. A URL with a name needs an entry for the name, and each
//! address of that name must be public or have an entry too.

use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use url::Url;

/// The range in which public IPv6 addresses are assigned.
static GLOBAL_UNICAST: LazyLock<IpNet> = LazyLock::new(|| "2000::/3".parse().expect("a network"));

/// Networks that are not public (IANA's registries of special-purpose addresses, and multicast).
static SPECIAL: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let networks = [
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        // Azure's agent on the host of a virtual machine.
        "168.63.129.16/32",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.0.2.0/24",
        "192.88.99.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "198.51.100.0/24",
        "203.0.113.0/24",
        "224.0.0.0/3",
        // Includes Teredo. Like 6to4 (2002::/16), it can lead to any IPv4 address.
        "2001::/23",
        "2001:db8::/32",
        "2002::/16",
        "3fff::/20",
    ];
    networks.iter().map(|network| network.parse().expect("a network")).collect()
});

#[derive(Clone, Debug, PartialEq, Eq)]
enum Hosts {
    Network(IpNet),
    Name(String),
    /// All names with this ending, which begins with a dot.
    Below(String),
}

/// Hosts, each with one port or with all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AllowList(Vec<(Hosts, Option<u16>)>);

impl AllowList {
    /// Parses entries: `NAME`, `*.NAME` and `ADDRESS`, each with an optional `:PORT`, and `ADDRESS/BITS`.
    pub(super) fn parse(entries: &[String]) -> Result<AllowList, String> {
        let parse = |text: &String| {
            entry(text).ok_or_else(|| {
                format!(
                    "{text:?} is not a host or a network; write hooks.example.com, *.example.com:443, \
                     127.0.0.1:9000 or 10.1.0.0/16"
                )
            })
        };
        entries.iter().map(parse).collect::<Result<_, _>>().map(AllowList)
    }

    /// Checks the host of a URL, before any name is resolved.
    pub(super) fn check_url(&self, url: &Url) -> Result<(), String> {
        let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or("the URL has no host")?;
        let is_allowed = match address_in(host) {
            Some(address) => self.has_network_of(address, port),
            None => self.has_name(host.strip_suffix('.').unwrap_or(host), port),
        };
        match is_allowed {
            true => Ok(()),
            false => Err(format!("{host}:{port} is not allowed by ingest.webhooks.allow")),
        }
    }

    /// Selects the addresses of an allowed name that may be called. The error says that there is none.
    pub(super) fn select(&self, resolved: &[IpAddr], port: u16) -> Result<Vec<SocketAddr>, String> {
        let allowed = resolved.iter().map(IpAddr::to_canonical);
        let allowed = allowed.filter(|address| is_public(*address) || self.has_network_of(*address, port));
        let allowed: Vec<SocketAddr> = allowed.map(|address| SocketAddr::new(address, port)).collect();
        match resolved.first() {
            None => Err("the name has no address".into()),
            Some(first) if allowed.is_empty() => Err(format!(
                "the name resolves to {first}, which is not public and not allowed by ingest.webhooks.allow"
            )),
            Some(_) => Ok(allowed),
        }
    }

    fn for_port(&self, port: u16) -> impl Iterator<Item = &Hosts> {
        self.0.iter().filter(move |(_, only)| only.is_none_or(|only| only == port)).map(|(hosts, _)| hosts)
    }

    fn has_network_of(&self, address: IpAddr, port: u16) -> bool {
        let address = address.to_canonical();
        self.for_port(port)
            .any(|hosts| matches!(hosts, Hosts::Network(network) if network.contains(&address)))
    }

    fn has_name(&self, name: &str, port: u16) -> bool {
        self.for_port(port).any(|hosts| match hosts {
            Hosts::Name(allowed) => name == allowed,
            Hosts::Below(ending) => name.len() > ending.len() && name.ends_with(ending),
            Hosts::Network(_) => false,
        })
    }
}

/// The address that the host of a parsed URL stands for, unless it is a name. HTTP clients connect to these without
/// asking a resolver.
fn address_in(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

fn is_public(address: IpAddr) -> bool {
    (address.is_ipv4() || GLOBAL_UNICAST.contains(&address))
        && !SPECIAL.iter().any(|network| network.contains(&address))
}

fn entry(text: &str) -> Option<(Hosts, Option<u16>)> {
    let single = |address: IpAddr| Hosts::Network(address.to_canonical().into());
    if let Ok(network) = text.parse::<IpNet>() {
        return Some((Hosts::Network(network), None));
    }
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some((single(address), None));
    }
    if let Ok(socket) = text.parse::<SocketAddr>() {
        return Some((single(socket.ip()), Some(socket.port())));
    }
    let (host, port) = match text.split_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (text, None),
    };
    let below = host.strip_prefix("*.");
    let name = below.unwrap_or(host);
    if !name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c)) {
        return None;
    }
    // The parser of URLs gives a name the form that it has in `check_url`. It has no domain for `127.1`.
    let url = Url::parse(&format!("http://{name}/")).ok()?;
    let name = url.domain()?.trim_end_matches('.');
    if name.split('.').any(str::is_empty) {
        return None;
    }
    Some((if below.is_some() { Hosts::Below(format!(".{name}")) } else { Hosts::Name(name.into()) }, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[&str]) -> AllowList {
        AllowList::parse(&entries.iter().map(|entry| entry.to_string()).collect::<Vec<_>>()).unwrap()
    }

    fn allows(list: &AllowList, url: &str) -> bool {
        list.check_url(&Url::parse(url).unwrap()).is_ok()
    }

    #[test]
    fn an_empty_list_allows_nothing() {
        for url in ["https://hooks.example/", "http://127.0.0.1/", "http://[::1]/"] {
            assert!(!allows(&AllowList::default(), url), "{url}");
        }
    }

    #[test]
    fn names_match_whole_labels_and_ports() {
        let list = list(&["Hooks.Example", "*.corp.example:443", "bücher.example"]);
        for (url, expected) in [
            ("http://hooks.example:81/x", true),
            ("https://HOOKS.example./", true),
            ("https://xn--bcher-kva.example/", true),
            ("https://a.b.corp.example/", true),
            ("http://a.corp.example/", false),
            ("https://corp.example/", false),
            ("https://evilcorp.example/", false),
            ("https://a.hooks.example/", false),
            ("https://hooks.example.evil.example/", false),
            ("https://hooks.example@evil.example/", false),
            ("https://evil.example\\@hooks.example/", false),
            ("https://evil.example/#hooks.example", false),
        ] {
            assert_eq!(allows(&list, url), expected, "{url}");
        }
    }

    #[test]
    fn every_spelling_of_an_address_needs_its_network() {
        let others = list(&["hooks.example", "10.0.0.0/8", "::/0"]);
        let own = list(&["127.0.0.1:9000"]);
        let spellings = ["127.0.0.1", "127.1", "2130706433", "0x7f.0.0.1", "0177.0.0.1", "127.0.0.1."];
        for host in spellings.into_iter().chain(["[::ffff:127.0.0.1]", "[::ffff:7f00:1]", "１２７.0.0.1"])
        {
            assert!(!allows(&others, &format!("http://{host}:9000/")), "{host}");
            assert!(allows(&own, &format!("http://{host}:9000/")), "{host}");
            assert!(!allows(&own, &format!("http://{host}:9001/")), "{host}");
        }
        for host in ["0", "0.0.0.0", "[::]", "[::1]", "localhost"] {
            assert!(!allows(&own, &format!("http://{host}:9000/")), "{host}");
        }
    }

    #[test]
    fn an_allowed_name_leads_only_to_public_and_listed_networks() {
        let list = list(&["hooks.example", "10.1.0.0/16"]);
        let select = |addresses: &[&str]| {
            list.select(&addresses.iter().map(|address| address.parse().unwrap()).collect::<Vec<_>>(), 443)
        };
        let refused = "127.0.0.1 0.0.0.0 10.2.0.1 100.64.0.1 169.254.0.1 172.31.0.1 192.168.0.1 224.0.0.1 \
                       255.255.255.255 :: ::1 ::127.0.0.1 ::ffff:10.2.0.1 64:ff9b::7f00:1 2002:7f00:1:: 2001::1 \
                       fc00::1 fe80::1 ff02::1";
        for address in refused.split(' ') {
            assert!(select(&[address]).unwrap_err().contains("not public"), "{address}");
        }
        for address in ["172.32.0.1", "2a00::1", "10.1.2.3", "::ffff:10.1.2.3"] {
            assert!(select(&[address]).is_ok(), "{address}");
        }
        assert_eq!(select(&["127.0.0.1", "10.1.2.3"]).unwrap(), ["10.1.2.3:443".parse().unwrap()]);
        assert!(select(&[]).is_err());
    }

    #[test]
    fn entries_that_could_be_misread_are_refused() {
        for text in
            ["", "*", "*.", "a.*.example", "https://a.example", "a.example/x", "127.1", "a:b", "1.0.0.0/33"]
        {
            assert!(AllowList::parse(&[text.into()]).is_err(), "{text}");
        }
    }
}
