//! Converts TLS, SASL and the authorizer. Where something cannot be carried over, the result is stricter than the
//! broker: it names certificate files without which the node does not start, or demands logins of users that are yet to
//! be added.

use super::conversion::{Conversion, Line, Outcome, list};
use super::listeners::{Listener, Listeners};
use strandline_node::config::translate;

/// Directory of the certificate files that the user has to provide.
pub(super) const TLS_DIRECTORY: &str = "/etc/strandline";
const MECHANISMS: [&str; 4] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];
const CLIENT_AUTH: &str = "ssl.client.auth";
const AUTHORIZER: &str = "authorizer.class.name";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";

pub(super) fn convert(conversion: &mut Conversion, listeners: &Listeners) {
    let clients = &listeners.clients;
    let mut open = Vec::new();
    for listener in clients {
        let needs_certificate = listener.uses_tls() && tls(conversion, listener);
        open.extend((!needs_certificate && !listener.uses_sasl()).then_some(listener));
    }
    if open.len() < clients.len() {
        conversion.add(
            "client.authentication",
            "required",
            "the SDK, the command line and HTTP need authentication too",
        );
        for listener in open {
            conversion.add(&listener.key("client.authentication"), "none", "the listener is open in Kafka");
        }
        if conversion.value("super.user.password.file").is_none() {
            let task = "clients must authenticate, and the cluster has no users yet; set super.users and \
                        super.user.password.file, then run `strandline user add` or `strandline migrate users`";
            conversion.to_do.push(task.to_owned());
        }
    }
    authorizer(conversion);
    let is_used = |uses: fn(&Listener) -> bool| clients.iter().any(uses);
    let has_tls = is_used(Listener::uses_tls);
    let has_sasl = is_used(Listener::uses_sasl);
    for line in conversion.undecided() {
        let listener = clients.iter().find(|listener| line.key.starts_with(&listener.key("")));
        let (has_tls, has_sasl) = listener.map_or((has_tls, has_sasl), |it| (it.uses_tls(), it.uses_sasl()));
        // The name of a SASL mechanism may follow that of a listener.
        let key = &line.key[listener.map_or(0, |listener| listener.key("").len())..];
        let is_tls = key.starts_with("ssl.");
        let is_sasl = key.starts_with("sasl.") || listener.is_some() && key.contains(".sasl.");
        if listener.is_none() && line.key.starts_with("listener.name.") {
            line.decide(Outcome::NotNeeded, "no listener for clients has this name");
        } else if is_tls && !has_tls || is_sasl && !has_sasl {
            let what = if is_tls { "TLS" } else { "SASL" };
            line.decide(
                Outcome::NotNeeded,
                format!("it applies to no listener for clients that uses {what}"),
            );
        } else if line.key.ends_with(CLIENT_AUTH) {
            line.decide(
                Outcome::NotNeeded,
                "it applies to no listener; SASL_SSL ignores it without a listener's name",
            );
        } else if is_tls
            && ["ssl.keystore.", "ssl.truststore.", "ssl.key.password"].iter().any(|it| line.key.contains(it))
        {
            line.decide(Outcome::NotNeeded, "a node reads PEM files without a password");
        } else if line.key.ends_with("sasl.enabled.mechanisms") && !line.value.is_empty() {
            let named = line.value.to_uppercase();
            let (known, others): (Vec<&str>, Vec<&str>) =
                list(&named).partition(|name| MECHANISMS.contains(name));
            line.settings.extend((!known.is_empty()).then(|| (line.key.clone(), known.join(","))));
            if others.is_empty() {
                line.decide(Outcome::Taken, "");
            } else {
                line.decide(
                    Outcome::NotSupported,
                    format!("clients must use one of {}", MECHANISMS.join(", ")),
                );
            }
        }
    }
}

/// Writes the TLS settings of a listener, and returns whether its clients need a certificate.
fn tls(conversion: &mut Conversion, listener: &Listener) -> bool {
    store(conversion, listener, &KEY_STORE);
    // Kafka applies the key without a listener's name only to SSL, not to SASL_SSL (KIP-684).
    let keys = [Some(listener.key(CLIENT_AUTH)), (!listener.uses_sasl()).then(|| CLIENT_AUTH.to_owned())];
    let found =
        keys.into_iter().flatten().find_map(|key| Some((conversion.value(&key)?.to_lowercase(), key)));
    let Some((wanted, key)) = found else { return false };
    if !["none", "requested", "required"].contains(&&*wanted) {
        conversion.decide(&key, Outcome::Invalid, "the value is none, requested or required");
        return false;
    }
    conversion.write(&key, &listener.key("tls.client.auth"), &wanted, "");
    if wanted != "none" {
        store(conversion, listener, &TRUST_STORE);
    }
    wanted == "required"
}

/// One of Java's two stores.
struct Store {
    /// Start of its keys in Kafka.
    prefix: &'static str,
    /// The keys with PEM text, which replace the store's file.
    inline: &'static [&'static str],
    /// Keys of the node, each with the end of a file name.
    files: &'static [(&'static str, &'static str)],
    /// How to make those files from the store.
    recipe: &'static str,
}

const KEY_STORE: Store = Store {
    prefix: "ssl.keystore",
    inline: &["certificate.chain", "key"],
    files: &[("tls.certificate.file", ".pem"), ("tls.key.file", ".key")],
    recipe: "make these files with `keytool -importkeystore -srckeystore STORE -destkeystore node.p12 -deststoretype \
             PKCS12` (only for JKS), `openssl pkcs12 -in node.p12 -nokeys` and `openssl pkcs12 -in node.p12 -nocerts \
             -nodes`",
};

const TRUST_STORE: Store = Store {
    prefix: "ssl.truststore",
    inline: &["certificates"],
    files: &[("tls.ca.file", "-ca.pem")],
    recipe: "make this file with `keytool -list -rfc -keystore STORE`",
};

/// Writes the files that stand for the store which a listener uses: its own, or that of all listeners.
fn store(conversion: &mut Conversion, listener: &Listener, store: &Store) {
    let sources = |prefix: &str| {
        let keys = ["location"].iter().chain(store.inline).map(|end| format!("{prefix}.{end}"));
        keys.filter(|key| conversion.value(key).is_some()).collect::<Vec<_>>()
    };
    let own = sources(&listener.key(store.prefix));
    let is_own = !own.is_empty();
    let sources = if is_own { own } else { sources(store.prefix) };
    let setting = |key: &str| if is_own { listener.key(key) } else { key.to_owned() };
    let mut written = conversion.lines.iter().chain(&conversion.added).flat_map(|line| &line.settings);
    if written.any(|(key, _)| store.files.iter().any(|(own, _)| *key == setting(own))) {
        return;
    }
    let kind = format!("{}.type", store.prefix);
    let kind = conversion.value(&listener.key(&kind)).or_else(|| conversion.value(&kind));
    let source = sources.first().map_or("", String::as_str);
    let is_pem_file =
        source.ends_with(".location") && kind.is_some_and(|kind| kind.eq_ignore_ascii_case("PEM"));
    let is_usable = |line: &&mut Line| is_pem_file && line.may_be_shown() && !line.value.contains("${");
    let pem_file = conversion.line(source).filter(is_usable).map(|line| line.value.clone());
    let stem = if is_own { listener.name.to_lowercase() } else { "node".to_owned() };
    for (key, end) in store.files {
        let file = pem_file.clone().unwrap_or_else(|| format!("{TLS_DIRECTORY}/{stem}{end}"));
        conversion.write(
            source,
            &setting(key),
            &file,
            "a listener uses TLS, and the file names no store for it",
        );
    }
    let is_given = store.files.iter().all(|(key, _)| conversion.value(&setting(key)).is_some());
    for key in sources.iter().filter(|_| pem_file.is_none() && !is_given) {
        let what =
            if key.ends_with(".location") { store.recipe } else { "save the PEM text in the file for it" };
        conversion.decide(key, Outcome::NotSupported, what);
    }
}

fn authorizer(conversion: &mut Conversion) {
    let Some(class) = conversion.value(AUTHORIZER) else { return };
    conversion.write(AUTHORIZER, "authorizer.enable", "true", "");
    if matches!(translate(AUTHORIZER, &class), Some(Err(_))) {
        let what =
            "a node cannot load Java classes, and enforces its own ACLs; add the rules with `strandline acl`";
        conversion.decide(AUTHORIZER, Outcome::NotSupported, what);
    } else {
        let task =
            "the ACLs are not in the file; `strandline migrate` copies them, and `strandline acl` adds them";
        conversion.to_do.push(task.to_owned());
    }
    if conversion.value(ALLOW_EVERYONE).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        let what =
            "it is left out, because it would allow everything in a cluster without ACLs; add it after them";
        conversion.decide(ALLOW_EVERYONE, Outcome::NotSupported, what);
    }
}
