//! Converts `listeners`, `advertised.listeners` and their protocols. Those of clients are written here; the controller's
//! becomes the peer listener ([`super::cluster`]).

use super::conversion::{Conversion, Outcome, list};

const LISTENERS: &str = "listeners";
const ADVERTISED: &str = "advertised.listeners";
const PROTOCOLS: &str = "listener.security.protocol.map";
const CONTROLLER_NAMES: &str = "controller.listener.names";
pub(super) const PLAINTEXT: &str = "PLAINTEXT";
const SECURITY_PROTOCOLS: [&str; 4] = [PLAINTEXT, "SSL", "SASL_PLAINTEXT", "SASL_SSL"];

/// A listener of the broker.
pub(super) struct Listener {
    /// In upper case.
    pub name: String,
    /// `host:port`; the host may be empty.
    pub address: String,
    pub advertised: Option<String>,
    /// One of [`SECURITY_PROTOCOLS`].
    pub protocol: &'static str,
}

impl Listener {
    pub(super) fn uses_tls(&self) -> bool {
        self.protocol.ends_with("SSL")
    }

    pub(super) fn uses_sasl(&self) -> bool {
        self.protocol.starts_with("SASL")
    }

    /// Returns the name of a key for this listener alone.
    pub(super) fn key(&self, key: &str) -> String {
        format!("listener.name.{}.{key}", self.name.to_lowercase())
    }
}

/// All listeners of the broker.
#[derive(Default)]
pub(super) struct Listeners {
    pub clients: Vec<Listener>,
    pub controller: Option<Listener>,
}

pub(super) fn convert(conversion: &mut Conversion) -> Listeners {
    let listeners = match read(conversion) {
        Ok(listeners) => listeners,
        Err((key, why)) => {
            let key = if conversion.value(key).is_some() { key } else { LISTENERS };
            conversion.decide(key, Outcome::Invalid, why);
            return Listeners::default();
        }
    };
    let joined = |entry: fn(&Listener) -> Option<String>| {
        listeners.clients.iter().filter_map(entry).collect::<Vec<_>>().join(",")
    };
    let default = if is_secured_elsewhere(conversion) {
        conversion.to_do.push(
            "the file has security settings but no `listeners`, so the node serves only this machine; import it again \
             with --override listeners=…"
                .to_owned(),
        );
        "only this machine, until the listeners are known"
    } else {
        "Kafka's default"
    };
    let needs_map = listeners.clients.iter().any(|listener| listener.name != PLAINTEXT);
    for (key, value) in [
        (LISTENERS, joined(|it| Some(format!("{}://{}", it.name, it.address)))),
        (ADVERTISED, joined(|it| Some(format!("{}://{}", it.name, it.advertised.as_ref()?)))),
        (PROTOCOLS, joined(|it| Some(format!("{}:{}", it.name, it.protocol)))),
    ] {
        if value.is_empty() {
            conversion.decide(key, Outcome::NotNeeded, "it has no listener for clients");
        } else if key != PROTOCOLS || needs_map || conversion.value(key).is_some() {
            conversion.write(key, key, &value, default);
        }
    }
    conversion.decide(CONTROLLER_NAMES, Outcome::NotNeeded, "the controller's listener becomes listen.peer");
    for key in ["host.name", "port", "advertised.host.name", "advertised.port"] {
        conversion.decide(
            key,
            Outcome::NotNeeded,
            "`listeners` and `advertised.listeners` have the addresses",
        );
    }
    listeners
}

/// Whether the broker must have got its listeners from elsewhere, because nothing would use its security settings.
fn is_secured_elsewhere(conversion: &Conversion) -> bool {
    let is_security = |key: &str| ["ssl.", "sasl.", "security.inter."].iter().any(|part| key.contains(part));
    conversion.value(LISTENERS).is_none() && conversion.lines.iter().any(|line| is_security(&line.key))
}

/// The error has the key at fault, and the reason.
fn read(conversion: &Conversion) -> Result<Listeners, (&'static str, String)> {
    // Kafka before version 3 also had a key for each half of an address.
    let old = |host: &str, port: &str| {
        let port =
            conversion.value(port).or_else(|| conversion.value("port")).unwrap_or_else(|| "9092".to_owned());
        format!("{PLAINTEXT}://{}:{port}", conversion.value(host).unwrap_or_default())
    };
    let (bound, advertised) = if is_secured_elsewhere(conversion) {
        (format!("{PLAINTEXT}://127.0.0.1:9092"), None)
    } else {
        let has_old =
            conversion.value("advertised.host.name").is_some() && conversion.value(LISTENERS).is_none();
        (
            conversion.value(LISTENERS).unwrap_or_else(|| old("host.name", "port")),
            conversion
                .value(ADVERTISED)
                .or_else(|| has_old.then(|| old("advertised.host.name", "advertised.port"))),
        )
    };
    let advertised = pairs(&advertised.unwrap_or_default(), "://").map_err(|why| (ADVERTISED, why))?;
    let protocols =
        pairs(&conversion.value(PROTOCOLS).unwrap_or_default(), ":").map_err(|why| (PROTOCOLS, why))?;
    let controllers =
        conversion.value(CONTROLLER_NAMES).unwrap_or_else(|| "CONTROLLER".to_owned()).to_uppercase();
    let bound = pairs(&bound, "://").map_err(|why| (LISTENERS, why))?;
    let find =
        |pairs: &[(String, String)], name: &str| pairs.iter().find(|it| it.0 == name).map(|it| it.1.clone());
    let is_controller = |name: &str| list(&controllers).any(|controller| controller == name);
    if let Some((name, _)) = advertised.iter().find(|(name, _)| find(&bound, name).is_none()) {
        return Err((ADVERTISED, format!("{name} is not in `listeners`")));
    }
    let mut listeners = Listeners::default();
    for (name, address) in bound {
        let protocol = find(&protocols, &name).unwrap_or_else(|| {
            if is_controller(&name) && !SECURITY_PROTOCOLS.contains(&&*name) {
                PLAINTEXT.to_owned()
            } else {
                name.clone()
            }
        });
        // Without a protocol, the listener would be open.
        let Some(protocol) =
            SECURITY_PROTOCOLS.into_iter().find(|known| known.eq_ignore_ascii_case(&protocol))
        else {
            return Err((
                PROTOCOLS,
                format!("{PROTOCOLS} needs one of {} for {name}", SECURITY_PROTOCOLS.join(", ")),
            ));
        };
        let listener = Listener { advertised: find(&advertised, &name), name, address, protocol };
        if is_controller(&listener.name) {
            listeners.controller.get_or_insert(listener);
        } else {
            listeners.clients.push(listener);
        }
    }
    Ok(listeners)
}

/// Splits a list of entries that begin with a listener's name.
fn pairs(text: &str, separator: &str) -> Result<Vec<(String, String)>, String> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b))
    };
    let pair = |entry: &str| match entry.split_once(separator).filter(|(name, _)| is_name(name.trim())) {
        Some((name, rest)) => Ok((name.trim().to_uppercase(), rest.trim().to_owned())),
        None => Err(format!("{entry:?} does not begin with NAME{separator}")),
    };
    list(text).map(pair).collect()
}
