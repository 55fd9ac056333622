//! The keys that define listeners: Kafka's syntax, and the rules that keep a listener from being open by accident.

use strandline_node::config::{ConfigFile, Listener, NodeConfig, Sources, TlsClientAuth, load};

/// Loads lines of the form `key=value`, with spaces between them.
fn configure(settings: &str) -> Result<NodeConfig, String> {
    let all = format!("node.id=1 data.dir=d {settings}");
    let pairs = all.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let flags = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let loaded = load(&Sources { flags, ..Sources::default() }).map_err(|error| error.to_string())?;
    Ok(loaded.config.with_host_name("machine"))
}

fn summary(config: &NodeConfig) -> Vec<String> {
    let line = |one: &Listener| {
        format!(
            "{} {} {} {} {}",
            one.name,
            one.protocol.name(),
            one.security_protocol(),
            one.bound,
            one.advertised
        )
    };
    config.client_listeners().iter().map(line).collect()
}

const FILES: &str = "tls.certificate.file=c tls.key.file=k tls.ca.file=a";

#[test]
fn the_listeners_of_kafkas_sample_file_keep_their_meaning() {
    let config = configure(
        "listeners=PLAINTEXT://:9092,CONTROLLER://:9093 controller.listener.names=CONTROLLER \
         advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093 \
         listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL",
    )
    .unwrap();
    let expected = [
        "GRPC grpc PLAINTEXT 127.0.0.1:7070 127.0.0.1:7070",
        "PLAINTEXT kafka PLAINTEXT 0.0.0.0:9092 localhost:9092",
    ];
    assert_eq!(summary(&config), expected);
    assert_eq!(
        format!("{} {}", config.bound_peer(), config.advertised_peer()),
        "0.0.0.0:9093 localhost:9093"
    );
}

#[test]
fn names_have_any_case_and_hosts_may_be_empty_or_ipv6() {
    let config = configure(
        "listeners=in://:1,Six://[::]:2,rpc://:7070,controller://:4 advertised.listeners=SIX://[2001:db8::1]:20 \
         listener.protocol.map=RPC:gRPC form.cluster=1=a:4",
    )
    .unwrap();
    let expected = [
        "IN kafka PLAINTEXT 0.0.0.0:1 machine:1",
        "SIX kafka PLAINTEXT [::]:2 [2001:db8::1]:20",
        "RPC grpc PLAINTEXT 0.0.0.0:7070 machine:7070",
    ];
    assert_eq!(summary(&config), expected, "the default of listen.grpc gives way");
    assert_eq!(config.advertised_peer().to_string(), "a:4");
}

#[test]
fn a_listener_without_a_security_protocol_is_as_secure_as_the_cluster() {
    let secured = format!("listeners=OUT://:1 tls.listeners=kafka client.authentication=required {FILES}");
    assert_eq!(summary(&configure(&secured).unwrap())[1], "OUT kafka SASL_SSL 0.0.0.0:1 machine:1");
}

#[test]
fn settings_of_a_listener_add_up_from_file_variables_and_flags() {
    let text = "node.id = 1\ndata.dir = \"d\"\nlisteners = [\"my-out://a:1\"]\n\
                listener.security.protocol.map = \"MY-OUT:ssl\"\n\
                [listener.name.my-out]\nssl.client.auth = \"required\"\ntls.ca.file = \"ca\"\n";
    let loaded = load(&Sources {
        file: Some(ConfigFile { name: "node.toml", text }),
        env: [("STRANDLINE_LISTENER_NAME_MY_OUT_TLS_KEY_FILE".to_owned(), "key".to_owned())].into(),
        flags: vec![(
            "listener.settings".to_owned(),
            "my-out.tls.certificate.file=own; grpc.max.connections=5".to_owned(),
        )],
    });
    let listeners = loaded.unwrap().config.client_listeners();
    let tls = listeners[1].tls.clone().unwrap();
    assert_eq!([tls.certificate_file, tls.key_file, tls.ca_file].map(Option::unwrap), ["own", "key", "ca"]);
    assert_eq!((tls.client_auth, listeners[0].max_connections), (TlsClientAuth::Required, 5));
}

#[test]
fn mistakes_are_refused_with_their_cause() {
    for (settings, says) in [
        ("listeners=a:1", "is not NAME://HOST:PORT"),
        ("listeners=A://h", "is not HOST:PORT"),
        ("listeners=A://::1:5", "is not HOST:PORT"),
        ("listeners=A://:1,a://:2", "A is listed twice"),
        ("listeners=A://:1,B://h:1", "the port of A too"),
        ("listeners=A://:7170", "the port of listen.peer too"),
        ("listeners=A://0.0.0.0:1", "others cannot connect to 0.0.0.0:1"),
        ("listeners=A://:1 advertised.listeners=A://[0::0]:1", "others cannot connect"),
        ("listeners=A://:1,B://:2 advertised.listeners=A://h:1,B://h:1", "gives B the address of A"),
        ("listeners=A://:1 advertised.listeners=B://h:1", "listeners has no entry B://"),
        ("listeners=A://:1 listener.protocol.map=B:grpc", "B, which is not in listeners"),
        ("listeners=KAFKA://:1 listen.kafka=h:2", "the name of listen.kafka"),
        ("listeners=SSL://:1", "tls.certificate.file must be given: the listener SSL uses TLS"),
        ("listeners=A://:1 listener.name.b.max.connections=1", "no listener for clients has this name"),
        ("listeners=A://:1 listener.name.a.ssl.client.auth=required", "A does not use TLS"),
        ("listeners=A://:1 listener.name.a.ssl.keystore.location=x", "it can set tls.certificate.file"),
        ("listeners=CONTROLLER://:1 listen.peer=h:2", "listen.peer differs from CONTROLLER://:1"),
        (
            "listeners=CONTROLLER://:1 listener.security.protocol.map=CONTROLLER:SSL",
            "tls.listeners lacks peer",
        ),
    ] {
        let why = configure(settings).expect_err(settings);
        assert!(why.contains(says), "{settings}: {why}");
    }
}

#[test]
fn a_listener_without_authentication_beside_one_with_it_must_be_meant() {
    let certificates =
        format!("listeners=PLAINTEXT://:1 tls.listeners=kafka,grpc tls.client.auth=required {FILES}");
    let anonymous = "listener.name.plaintext.client.authentication=none";
    for (settings, says, remedy) in [
        (
            "listeners=PLAINTEXT://:1 client.authentication=required",
            "client.authentication is required",
            anonymous,
        ),
        (certificates.as_str(), "tls.client.auth is required", anonymous),
        (
            "listeners=SASL_PLAINTEXT://:1 listen.http=h:2",
            "no entry for HTTP",
            "client.authentication=required",
        ),
        (
            "listeners=SASL_PLAINTEXT://:1,IN://:2",
            "no entry for IN",
            "listener.security.protocol.map=IN:PLAINTEXT",
        ),
    ] {
        let why = configure(settings).expect_err(settings);
        assert!(why.contains(says), "{settings}: {why}");
        configure(&format!("{settings} {remedy}")).unwrap();
    }
}
