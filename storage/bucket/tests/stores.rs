//! The contract of [`Bucket`] for each store, and the errors of the real ones. All servers are on loopback.

use bytes::Bytes;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_bucket::{Bucket, BucketConfig, BucketError, Store};
use strandline_testbed::bucket::SimBucket;

/// Valid Base64, as Azure requires.
const SECRET: &str = "hiddenhidden";

async fn contract(bucket: &dyn Bucket) {
    let list = async |prefix: &str| {
        let mut listed = bucket.list(prefix).await.unwrap();
        listed.sort();
        listed.iter().map(|object| format!("{}={}", object.path, object.bytes)).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(list("").await, "");
    for (path, content) in
        [("a/1/r/x", "old"), ("a/1/r/x", "012345"), ("a/1/s", ""), ("a/10/x", "z"), ("a/id", "i")]
    {
        bucket.put(path, content.into()).await.unwrap();
    }
    assert_eq!(bucket.get_range("a/1/r/x", 1..3).await.unwrap(), "12");
    assert_eq!(bucket.get_range("a/1/r/x", 4..9000).await.unwrap(), "45");
    assert_eq!(bucket.get_range("a/1/r/x", 6..9).await.unwrap_or_default(), "");
    assert_eq!(list("a/1").await, "a/1/r/x=6 a/1/s=0");
    assert_eq!(Vec::from_iter(bucket.directories("a").await.unwrap()), ["1", "10"]);
    assert_eq!(Vec::from_iter(bucket.directories("").await.unwrap()), ["a"]);
    for _ in 0..2 {
        bucket.delete("a/1/r/x").await.unwrap();
    }
    assert_eq!(bucket.get_range("a/1/r/x", 0..1).await, Err(BucketError::NotFound("a/1/r/x".to_owned())));
    assert_eq!(list("").await, "a/1/s=0 a/10/x=1 a/id=1");
}

fn config(location: &str, address: &str) -> BucketConfig {
    BucketConfig {
        location: location.to_owned(),
        endpoint: Some(format!("http://{address}")),
        access_key_id: Some("tester".to_owned()),
        secret_access_key: Some(SECRET.to_owned()),
        ..BucketConfig::default()
    }
}

#[tokio::test(start_paused = true)]
async fn the_simulated_bucket_keeps_the_contract() {
    contract(&SimBucket::default()).await;
}

#[tokio::test]
async fn a_directory_keeps_the_contract_and_no_empty_runs() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("a bucket/%41");
    let store =
        Store::open(&BucketConfig { location: root.display().to_string(), ..Default::default() }).unwrap();
    contract(&store).await;
    assert!(root.join("a/1").exists() && !root.join("a/1/r").exists());
    store.put("../outside", Bytes::new()).await.unwrap_err();
    for object in store.list("").await.unwrap() {
        store.delete(&object.path).await.unwrap();
    }
    assert!(root.exists() && !root.join("a").exists(), "the location itself stays");
}

#[tokio::test]
async fn a_read_without_a_response_is_repeated() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let store = Store::open(&config("s3://records", &listener.local_addr().unwrap().to_string())).unwrap();
    let (has_arrived, arrival) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let accept = || {
            let (stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().map(Result::unwrap).find(String::is_empty).unwrap();
            stream
        };
        let _silent = accept();
        has_arrived.send(()).unwrap();
        accept().write_all(b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n").unwrap();
    });
    let pass_time = async {
        arrival.await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(11)).await;
        tokio::time::resume();
    };
    let (read, ()) = tokio::join!(store.get_range("x", 0..1), pass_time);
    assert_eq!(read, Err(BucketError::NotFound("x".to_owned())));
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

#[tokio::test]
async fn minio_keeps_the_contract_and_its_refusals_name_their_cause() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(directory.path().join("data/records")).unwrap();
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let started = Command::new("minio")
        .args(["server", "data", "--certs-dir", "certs", "--address", &address])
        .envs([("MINIO_ROOT_USER", "tester"), ("MINIO_ROOT_PASSWORD", SECRET)])
        .envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")))
        .current_dir(directory.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let Ok(_server) = started.map(Server) else {
        // Also with `TEST_TOOLS_REQUIRED`: Debian has no MinIO, so only `.ci/full` installs it.
        assert!(std::env::var_os("TEST_MINIO_REQUIRED").is_none(), "this test needs minio");
        let line =
            format!("skipped: {}: it needs minio\n", std::thread::current().name().unwrap_or("a test"));
        // The test harness would hide the output of `eprintln!`.
        return std::io::stderr().write_all(line.as_bytes()).unwrap();
    };
    let good = config("s3://records", &address);
    let store = Store::open(&good).unwrap();
    let began = Instant::now();
    while let Err(error) = store.list("").await {
        assert!(began.elapsed() < Duration::from_secs(120), "{error}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    contract(&store).await;
    contract(&Store::open(&config("s3://records/some/prefix/", &address)).unwrap()).await;
    for is_new in [true, false] {
        assert_eq!(store.create("once", is_new.to_string().into()).await, Ok(is_new));
    }
    assert_eq!(store.read("once", 4).await, Ok(Some("true".into())));
    let wrong_secret = BucketConfig { secret_access_key: Some("wrong".to_owned()), ..good };
    for (config, says) in
        [(wrong_secret, "SignatureDoesNotMatch"), (config("s3://other", &address), "NoSuchBucket")]
    {
        let store = Store::open(&config).unwrap();
        for error in [store.get_range("x", 0..1).await.unwrap_err(), store.delete("x").await.unwrap_err()] {
            assert!(matches!(&error, BucketError::Unavailable(why) if why.contains(says)), "{error}");
        }
    }
}

#[tokio::test]
async fn each_cloud_uses_its_endpoint_and_errors_leave_out_the_echo_of_the_request() {
    for (scheme, signed) in [("s3", "Credential=tester/"), ("az", "SharedKey tester:"), ("gs", "")] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config =
            config(&format!("{scheme}://records/p"), &listener.local_addr().unwrap().to_string());
        if scheme == "gs" {
            let key =
                r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
            (config.access_key_id, config.secret_access_key) = (None, Some(key.to_owned()));
        }
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let body =
                format!("<Error><Code>Denied</Code><Message>No.</Message><Token>{SECRET}</Token></Error>");
            write!(stream, "HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
            request.replace("%2F", "/")
        });
        let error = Store::open(&config).unwrap().get_range("x", 2..5).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("cannot read x in the bucket {scheme}://records/p: Denied: No.")
        );
        let request = server.join().unwrap();
        assert!(
            ["GET /records/p/x ", "bytes=2-4", signed].iter().all(|it| request.contains(it)),
            "{request}"
        );
    }
}

#[test]
fn a_missing_or_malformed_key_is_refused_and_not_printed() {
    for scheme in ["s3", "gs", "az"] {
        let good = config(&format!("{scheme}://records"), "127.0.0.1:0");
        assert!(!format!("{good:?}").contains(SECRET));
        for secret_access_key in [None, Some(format!("\"{SECRET} \""))] {
            let access_key_id = good.access_key_id.clone().filter(|_| scheme != "gs");
            let error =
                Store::open(&BucketConfig { access_key_id, secret_access_key, ..good.clone() }).unwrap_err();
            assert!(!error.contains(SECRET), "{error}");
        }
    }
}
