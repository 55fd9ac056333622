//! `strandline config check` finds what would stop or hinder `serve`.

use crate::common::{BIN, Dev, assert_says, free_ports};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use std::fs::{File, Permissions};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

/// Runs a command for node 7 in `directory`, with only these variables. Returns the exit code and standard error.
fn run(directory: &Path, line: &str, env: &[(&str, &str)]) -> (Option<i32>, String) {
    let output = command(BIN, directory, line).envs(env.iter().copied()).output().expect("it runs");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn command(program: &str, directory: &Path, line: &str) -> Command {
    let port = free_ports(3);
    let mut command = Command::new(program);
    command.current_dir(directory).args(line.split_whitespace()).env_clear();
    command.env("STRANDLINE_NODE_ID", "7").env("STRANDLINE_DATA_DIR", "data");
    command.env("STRANDLINE_FORM_CLUSTER", format!("7=127.0.0.1:{port}"));
    for (listener, port) in ["PEER", "GRPC", "HTTP"].into_iter().zip(port..) {
        command.env(format!("STRANDLINE_LISTEN_{listener}"), format!("127.0.0.1:{port}"));
    }
    command
}

const TOKENS: &str = "--sasl-oauthbearer-expected-issuer=i --sasl-oauthbearer-expected-audience=a \
                      --sasl-oauthbearer-jwks-endpoint-url";
const BUCKET: &str = "--remote-log-location=s3://b --remote-log-endpoint=http://127.0.0.1:0";

#[test]
fn the_check_refuses_what_serve_refuses_with_the_same_words() {
    let directory = crate::common::tempdir().unwrap();
    for (flags, says) in [
        ("--otlp-endpoint=http://[", "otlp.endpoint"),
        ("--log-level=a=b=c", "log.level"),
        (
            "--tls-listeners=grpc --tls-certificate-file=/dev/null --tls-key-file=/dev/null --tls-ca-file=/dev/null",
            "/dev/null",
        ),
    ] {
        let env = [("SSL_CERT_FILE", "/dev/null")];
        let (code, checked) = run(directory.path(), &format!("config check {flags}"), &env);
        assert_eq!(code, Some(2), "{flags}: {checked}");
        assert_says(&checked, &[says]);
        assert_says(&run(directory.path(), &format!("serve {flags}"), &env).1, &[&checked]);
    }
}

#[test]
fn variables_and_authorities_that_only_the_service_may_have_are_warnings() {
    let directory = crate::common::tempdir().unwrap();
    let archive =
        "[ingest.archive]\nlocation = 's3://b'\nendpoint = 'http://127.0.0.1:0'\ncredentials = 'environment'";
    std::fs::write(directory.path().join("ingest.toml"), archive).unwrap();
    for (flags, says) in [
        ("--otlp-endpoint=https://127.0.0.1:0", "ca-certificates"),
        (&format!("{BUCKET} --remote-log-credentials=environment"), "AWS_ACCESS_KEY_ID"),
        ("--ingest-config=ingest.toml", "AWS_ACCESS_KEY_ID"),
    ] {
        let env = [("SSL_CERT_FILE", "/dev/null")];
        let (code, checked) = run(directory.path(), &format!("config check {flags}"), &env);
        assert_eq!(code, Some(0), "{flags}: {checked}");
        assert_says(&checked, &["warning: ", says]);
        let (code, served) = run(directory.path(), &format!("serve {flags}"), &env);
        assert_eq!(code, Some(2), "{flags}: {served}");
        assert_says(&served, &[says]);
    }
}

#[test]
fn files_that_only_the_service_may_read_are_warnings() {
    const NOBODY: u32 = 65_534;
    let directory = crate::common::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "not valid").unwrap();
    std::fs::set_permissions(&secret, Permissions::from_mode(0o000)).unwrap();
    for flags in [
        "--ingest-config=secret",
        "--tls-listeners=grpc --tls-certificate-file=secret --tls-key-file=secret --tls-ca-file=secret",
    ] {
        // Root reads every file.
        let is_root = std::fs::read(&secret).is_ok();
        // Another user may not enter the directories above the program, as in /root, but can run it as an open file.
        let program = if is_root { "/proc/self/fd/0" } else { BIN };
        let mut command = command(program, directory.path(), &format!("config check {flags}"));
        if is_root {
            std::fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
            command.stdin(File::open(BIN).unwrap()).uid(NOBODY);
        }
        let output = command.output().expect("it runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{flags}: {errors}");
        assert_says(&errors, &["warning: ", "secret", "Permission denied"]);
    }
}

#[test]
fn no_proxy_with_a_star_covers_ip_addresses() {
    let directory = crate::common::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(directory.path().join("ca.pem"), made.cert.pem()).unwrap();
    let proxy = format!("127.0.0.1:{}", free_ports(1));
    let line = format!("config check {TOKENS}=https://127.0.0.1:{}/keys", free_ports(1));
    for (exempt, uses_proxy) in [("other.test", true), ("*", false), ("other.test, *", false)] {
        let env = [("HTTPS_PROXY", proxy.as_str()), ("NO_PROXY", exempt), ("SSL_CERT_FILE", "ca.pem")];
        let (_, errors) = run(directory.path(), &line, &env);
        assert_says(&errors, &["cannot read the keys"]);
        assert_eq!(errors.contains("through the proxy"), uses_proxy, "{exempt}: {errors}");
    }
}

#[test]
fn the_check_refuses_a_data_directory_that_is_a_file_or_belongs_to_another_node() {
    let dev = Dev::start(1);
    for (path, says) in [("node-1", "node 1"), ("node-1/log.txt", "is not a directory")] {
        let (code, errors) = run(&dev.data_dir(), &format!("config check --data-dir={path}"), &[]);
        assert_ne!(code, Some(0), "{path}");
        assert_says(&errors, &[says]);
    }
}

#[test]
fn obstacles_that_may_pass_are_warnings_and_nothing_is_created() {
    let directory = crate::common::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!(
        "config check --listen-kafka={} {TOKENS}=keys.json --super-users=User:admin \
         --super-user-password-file=password {BUCKET} --remote-log-access-key-id=i --remote-log-secret-access-key=s",
        taken.local_addr().unwrap()
    );
    let (code, errors) = run(directory.path(), &line, &[("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")]);
    assert_eq!(code, Some(0), "{errors}");
    assert_says(&errors, &["cannot listen", "keys.json", "super.user.password.file", "must name the bucket"]);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
}

fn read_head(stream: &mut impl Read) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        head.push(byte[0].into());
    }
    Ok(head)
}

/// Acts as a proxy, and inside its tunnel as an identity provider behind a web firewall.
fn serve_provider(mut stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<()> {
    assert!(read_head(&mut stream)?.starts_with("CONNECT 127.0.0.1:"));
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let mut stream = StreamOwned::new(ServerConnection::new(tls).unwrap(), stream);
    loop {
        let head = read_head(&mut stream)?;
        let (status, body) = match head.split(' ').nth(1).unwrap() {
            _ if !head.contains("user-agent: strandline/") => ("403 Forbidden", ""),
            "/keys" => ("200 OK", r#"{"keys":[{"kty":"RSA","n":"AQAB","e":"AQAB"}]}"#),
            "/moved" => ("302 Found\r\nlocation: keys", ""),
            "/circle" => ("302 Found\r\nlocation: circle", ""),
            "/plain" => ("302 Found\r\nlocation: http://127.0.0.1:0/keys", ""),
            _ => ("400 Bad Request", r#"{"error":"invalid_tenant","error_description":"no such realm"}"#),
        };
        write!(stream, "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
        stream.flush()?;
    }
}

#[test]
fn keys_are_read_through_a_proxy_a_firewall_and_a_redirect() {
    let directory = crate::common::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(directory.path().join("ca.pem"), made.cert.pem()).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let tls = tls.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key);
    let tls = Arc::new(tls.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let tls = tls.clone();
            std::thread::spawn(move || serve_provider(stream, tls));
        }
    });
    // Nothing listens on this port, so only the proxy leads to the provider.
    let port = free_ports(1);
    for (path, warning) in [
        ("moved", None),
        ("circle", Some("redirects more than 5 times")),
        ("plain", Some("without https")),
        ("other", Some("invalid_tenant: no such realm")),
    ] {
        let line = format!("config check {TOKENS}=https://127.0.0.1:{port}/{path}");
        let (code, errors) =
            run(directory.path(), &line, &[("HTTPS_PROXY", &proxy), ("SSL_CERT_FILE", "ca.pem")]);
        assert_eq!(code, Some(0), "{errors}");
        assert_eq!(errors.contains("cannot read the keys"), warning.is_some(), "{errors}");
        assert_says(&errors, warning.as_slice());
    }
}
