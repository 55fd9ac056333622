use super::*;

#[test]
fn only_codes_with_an_unknown_outcome_may_have_happened() {
    for number in 1..=45 {
        let code = ErrorCode::try_from(number).expect("codes are dense");
        let error =
            Error::from_wire(Some(&v1::Error { code: number, ..Default::default() })).expect("not success");
        let open =
            matches!(code, ErrorCode::Unknown | ErrorCode::RequestTimedOut | ErrorCode::OutcomeUnknown);
        assert_eq!(error.may_have_happened(), open, "{code:?}");
        assert_eq!(error.code(), Some(code));
        assert!(!error.to_string().is_empty());
    }
    assert!(Error::from_wire(Some(&v1::Error::default())).is_none());
    assert!(Error::from_wire(None).is_none());
}

#[test]
fn an_unknown_code_is_an_unexpected_error_that_may_have_happened() {
    let error = Error::from_wire(Some(&v1::Error { code: 9999, ..Default::default() })).unwrap();
    assert_eq!(error.code(), Some(ErrorCode::Unknown));
    assert!(error.may_have_happened() && !error.is_retriable());
}

#[test]
fn a_refusal_by_access_rules_is_told_from_others() {
    let refused = |code, message: &str| {
        Error::from_wire(Some(&v1::Error { code, message: message.into(), ..Default::default() })).unwrap()
    };
    let denied = refused(v1::ErrorCode::AccessDenied as i32, "ann may not write to orders");
    assert!(denied.is_access_denied() && denied.is_denied() && !denied.is_retriable());
    assert_eq!(
        (denied.code(), denied.message()),
        (Some(ErrorCode::AccessDenied), "ann may not write to orders")
    );
    assert!(refused(v1::ErrorCode::AccessDenied as i32, "").to_string().contains("strandline acl add"));
    let other = refused(v1::ErrorCode::Rejected as i32, "");
    assert!(!other.is_access_denied() && other.to_string().contains("precondition"));
}

#[test]
fn the_first_cause_of_a_failed_connection_is_its_source() {
    let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "no listener");
    let status = tonic::Status::from_error(Box::new(tonic::ConnectError(refused.into())));
    let error = Error::from_status(&status, "n:1");
    fn passes_unwinding<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>(_: &T) {}
    passes_unwinding(&error);
    let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<std::io::Error>());
    assert_eq!(source.map(std::io::Error::kind), Some(std::io::ErrorKind::ConnectionRefused), "{error:?}");
}

#[test]
fn the_brokers_message_is_kept() {
    let error = Error::from_wire(Some(&v1::Error {
        code: ErrorCode::RecordTooLarge as i32,
        message: "batch of 2000000 bytes; max.message.bytes is 1048588".into(),
        ..Default::default()
    }))
    .unwrap()
    .context("produce to logs-3");
    assert_eq!(error.to_string(), "produce to logs-3: batch of 2000000 bytes; max.message.bytes is 1048588");
    assert!(!error.is_retriable() && !error.may_have_happened());
}

#[test]
fn each_code_has_the_reason_of_its_name() {
    for code in 1..=45 {
        let error = Error::from_wire(Some(&v1::Error { code, ..Default::default() })).unwrap();
        assert_eq!(format!("{:?}", error.reason()), format!("{:?}", error.code()));
    }
    let copied = v1::Error { code: ErrorCode::Rejected as i32, copied_topic: true, ..Default::default() };
    let error = Error::from_wire(Some(&copied)).unwrap();
    assert_eq!((error.reason(), error.code()), (Some(Reason::CopiedTopic), Some(ErrorCode::Rejected)));
    assert_eq!(Error::connection("refused").reason(), None);
}
