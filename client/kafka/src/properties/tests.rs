use super::*;

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nQUJD\n-----END CERTIFICATE-----\n";
const KEY: &str = "-----BEGIN PRIVATE KEY-----\nREVG\n-----END PRIVATE KEY-----\n";

fn load(text: &str) -> Result<ClientProperties, String> {
    ClientProperties::load("file", |path| match path {
        "file" => Ok(text.into()),
        "both.pem" => Ok(format!("Bag Attributes\n{KEY}{CERTIFICATE}").into()),
        "store.jks" => Ok(vec![0xfe, 0xed, 0xfe, 0xed]),
        _ => Err(io::ErrorKind::NotFound.into()),
    })
}

#[test]
fn a_file_of_the_java_tools_gives_addresses_certificates_and_login() {
    let file = load(
        "# comment \\\nbootstrap.servers = SASL_SSL://a:1, b:2\r\nsecurity.protocol:sasl_ssl\nsasl.mechanism SCRAM-SHA-512\n\
         sasl.jaas.config=org.Module required \\\n  username = 'ann' \\\n  password=\"a;b \\\\\"c\\u00e9=\";\n\
         ssl.truststore.certificates=-----BEGIN CERTIFICATE----- \\\n QU \\\n JD -----END CERTIFICATE-----\n\
         ssl.keystore.location=both.pem\nssl.endpoint.identification.algorithm=\n",
    );
    let ClientProperties { bootstrap, tls: Some(tls), sasl: Some(sasl) } = file.unwrap() else { panic!() };
    assert_eq!(bootstrap, ["a:1", "b:2"]);
    assert_eq!((sasl.mechanism, &*sasl.user, &*sasl.password), ("SCRAM-SHA-512", "ann", "a;b \"cé="));
    assert_eq!([tls.ca, tls.certificate, tls.key].map(Option::unwrap), [CERTIFICATE, CERTIFICATE, KEY]);
    assert!(!tls.verify_host);
}

#[test]
fn a_file_of_librdkafka_gives_client_credentials() {
    let file = load(
        "security.protocol=SASL_SSL\nsasl.mechanisms=OAUTHBEARER\nsasl.oauthbearer.client.id=id\n\
         sasl.oauthbearer.client.secret=s\nsasl.oauthbearer.token.endpoint.url=https://idp.example/token\n",
    );
    let ClientProperties { tls: Some(tls), sasl: Some(sasl), .. } = file.unwrap() else { panic!() };
    assert!(tls.verify_host && tls.ca.is_none());
    assert_eq!((&*sasl.user, &*sasl.password, sasl.token_url.is_some()), ("id", "s", true));
}

#[test]
fn a_refusal_says_what_to_do_and_quotes_no_value() {
    for (text, advice) in [
        ("security.protocol=hunter2", "must be PLAINTEXT"),
        ("sasl.password=hunter2", "security.protocol is missing"),
        ("security.protocol=SASL_SSL", "Kerberos"),
        (
            "security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER\nsasl.jaas.config=M required extension_a=hunter2;",
            "SASL extensions",
        ),
        ("security.protocol=SASL_SSL\nsasl.mechanism=hunter2", "must be one of"),
        ("security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.password=hunter2", "sasl.username"),
        ("security.protocol=SSL\nssl.truststore.location=store.jks", "keytool -list -rfc"),
        ("security.protocol=SSL\nssl.keystore.location=store.jks", "openssl pkcs12"),
        ("security.protocol=SSL\nssl.key.location=both.pem", "together"),
        ("security.protocol=SSL\nssl.ca.location=missing", "cannot read missing"),
    ] {
        let why = load(text).err().unwrap();
        assert!(why.contains(advice) && !why.contains("hunter2"), "{why}");
    }
}

#[test]
fn broken_syntax_ends_without_a_panic() {
    for text in ["\\", "=", "a=\\u12", "a=\\ué", "é\\\n", "= = \" ' \\", " a b", "-----BEGIN -----END "] {
        let _ =
            (syntax::properties(text.as_bytes()), syntax::jaas_options(text), syntax::pem_blocks(text, ""));
    }
}
