use super::*;
use crate::error::login::refusal;
use std::sync::atomic::{AtomicU32, Ordering};

#[test]
fn nothing_shows_a_secret() {
    let provider = Credentials::token_provider(|| async { Ok(Token::new("hidden")) });
    for credentials in [Credentials::password("a", "hidden"), Credentials::token("hidden"), provider] {
        assert!(!format!("{credentials:?}").contains("hidden"), "{credentials:?}");
    }
    assert!(!format!("{:?}", Token::new("hidden")).contains("hidden"));
    assert!(!format!("{:?}", secret_header("Bearer", "hidden").unwrap()).contains("hidden"));
}

#[test]
fn a_header_gives_the_credentials_that_it_was_made_of() {
    let header = Credentials::password("alice", "a:b").fixed_header().unwrap().unwrap();
    let read = Credentials::from_authorization(header.to_str().unwrap()).unwrap();
    assert_eq!(read.user(), Some("alice"));
    assert_eq!(read.fixed_header().unwrap(), Some(header));
    let token = Credentials::from_authorization("bearer  x.y.z ").unwrap();
    assert_eq!(token.fixed_header().unwrap().unwrap(), "Bearer x.y.z");
    for wrong in ["", "Basic", "Basic !!", "Basic YQ==", "Digest x", "Bearer "] {
        assert!(Credentials::from_authorization(wrong).is_err(), "{wrong:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_token_is_renewed_before_it_expires_and_after_a_refusal() {
    let made = Arc::new(AtomicU32::new(0));
    let count = made.clone();
    let login = Login::new(Credentials::token_provider(move || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        async move {
            match number {
                2 => Err("the identity provider is down".into()),
                _ => Ok(Token::new(format!("t{number}")).valid_for(Duration::from_secs(100))),
            }
        }
    }))
    .unwrap();
    let next = async || login.header().await.map(|header| header.to_str().unwrap().to_owned());
    assert_eq!((next().await.unwrap(), next().await.unwrap()), ("Bearer t0".into(), "Bearer t0".into()));
    tokio::time::advance(Duration::from_secs(81)).await;
    assert_eq!(next().await.unwrap(), "Bearer t1");
    tokio::time::advance(Duration::from_secs(81)).await;
    assert_eq!(next().await.unwrap(), "Bearer t1", "the old one stays in use while there is no new one");
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(next().await.unwrap(), "Bearer t3");

    let refused = login.header().await.unwrap();
    assert!(login.refuse(&refused) && login.refuse(&refused), "another token may help");
    let after = login.header().await.unwrap();
    assert_eq!(after.to_str().unwrap(), "Bearer t4");
    assert!(!login.refuse(&after), "a second refusal is final");
    login.accept();
    assert!(login.refuse(&after));
}

#[tokio::test(start_paused = true)]
async fn a_slow_provider_is_asked_once_and_delays_calls_only_while_there_is_no_token() {
    let asked = Arc::new(AtomicU32::new(0));
    let count = asked.clone();
    let login = Login::new(Credentials::token_provider(move || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        async move {
            tokio::time::sleep(Duration::from_secs(10)).await;
            Ok(Token::new(format!("t{number}")).valid_for(Duration::from_secs(100)))
        }
    }))
    .unwrap();
    let began = Instant::now();
    let first = loop {
        match login.header().await {
            Ok(header) => break header,
            Err(status) => {
                let error = refusal(&status, "n:1").unwrap();
                assert!(error.is_retriable() && !error.may_have_happened(), "{error}");
                assert!(error.to_string().contains("its provider has not responded yet"), "{error}");
            }
        }
    };
    assert_eq!((first.to_str().unwrap(), asked.load(Ordering::Relaxed)), ("Bearer t0", 1));
    assert!(began.elapsed() < Duration::from_secs(12), "{:?}", began.elapsed());

    // The lifetime counts from the response on.
    tokio::time::advance(Duration::from_secs(79)).await;
    assert_eq!(login.header().await.unwrap(), "Bearer t0");
    assert_eq!(asked.load(Ordering::Relaxed), 1);
    tokio::time::advance(Duration::from_secs(2)).await;
    let began = Instant::now();
    for _ in 0..5 {
        assert_eq!(login.header().await.unwrap(), "Bearer t0");
    }
    assert!(began.elapsed() <= RENEWAL_WAIT + Duration::from_millis(1), "{:?}", began.elapsed());
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(login.header().await.unwrap(), "Bearer t1");
    assert_eq!(asked.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_hangs_is_called_again() {
    let asked = Arc::new(AtomicU32::new(0));
    let count = asked.clone();
    let login = Login::new(Credentials::token_provider(move || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        async move {
            if number == 0 {
                std::future::pending::<()>().await;
            }
            Ok(Token::new("t").valid_for(Duration::MAX))
        }
    }))
    .unwrap();
    let began = Instant::now();
    while login.header().await.is_err() {}
    assert!(began.elapsed() <= PROVIDER_TIMEOUT + TOKEN_WAIT, "{:?}", began.elapsed());
    assert_eq!(asked.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_not_polled_keeps_the_token_from_no_other_call() {
    let login = Login::new(Credentials::token_provider(|| async { Ok(Token::new("t")) })).unwrap();
    let mut parked = std::pin::pin!(login.header());
    assert!((&mut parked).now_or_never().is_none());
    assert_eq!(login.header().await.unwrap(), "Bearer t");
    assert_eq!(parked.await.unwrap(), "Bearer t");
}

#[test]
fn a_refused_login_is_final_and_had_no_effect() {
    let error = refusal(&Status::unauthenticated("wrong password"), "n:1").unwrap();
    assert_eq!(error.kind(), &crate::ErrorKind::Authentication);
    assert!(!error.is_retriable() && !error.may_have_happened());
    assert!(refusal(&Status::unavailable("x"), "n:1").is_none());
    let error =
        refusal(&NotSent::status("the certificate has expired".into(), ErrorKind::Authentication), "n:1")
            .unwrap();
    assert_eq!(error.to_string(), "cannot connect to n:1: the certificate has expired");
}
