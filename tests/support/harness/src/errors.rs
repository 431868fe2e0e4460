//! Checks for the errors of refused requests.

use tonic::{Code, Status};

/// Asserts that the request failed with exactly this code and message.
#[track_caller]
pub fn refused<T: std::fmt::Debug>(response: Result<T, Status>, code: Code, text: &str) {
    match response {
        Ok(response) => panic!("accepted, not refused with {code:?} {text:?}: {response:?}"),
        Err(status) => assert_eq!((status.code(), status.message()), (code, text)),
    }
}

/// Asserts that the request failed with this code, and returns the error.
#[track_caller]
pub fn fails<T: std::fmt::Debug>(response: Result<T, Status>, code: Code) -> Status {
    let status = response.expect_err("the request must fail");
    assert_eq!(status.code(), code, "{status:?}");
    status
}

/// Like [`refused`], for requests through the `etcd-client` crate.
#[cfg(feature = "all")]
#[track_caller]
pub fn refused_by<T: std::fmt::Debug>(
    response: Result<T, etcd_client::Error>,
    code: Code,
    text: &str,
) {
    match response {
        Err(etcd_client::Error::GRpcStatus(status)) => refused::<()>(Err(status), code, text),
        other => panic!("not refused with {code:?} {text:?}: {other:?}"),
    }
}

/// Asserts that the authenticated caller lacks the permission.
#[track_caller]
pub fn denied<T: std::fmt::Debug>(response: Result<T, Status>) {
    refused(
        response,
        Code::PermissionDenied,
        "etcdserver: permission denied",
    );
}

/// Asserts that the request failed because the caller is not authenticated.
#[track_caller]
pub fn unidentified<T: std::fmt::Debug>(response: Result<T, Status>) {
    refused(
        response,
        Code::InvalidArgument,
        "etcdserver: user name is empty",
    );
}

/// Asserts that the token is invalid or has expired.
#[track_caller]
pub fn bad_token<T: std::fmt::Debug>(response: Result<T, Status>) {
    refused(
        response,
        Code::Unauthenticated,
        "etcdserver: invalid auth token",
    );
}

/// Asserts either of [`denied`] and [`bad_token`], for cases in which the servers differ.
#[track_caller]
pub fn denied_or_bad_token<T: std::fmt::Debug>(response: Result<T, Status>) {
    let status = response.expect_err("turned away");
    let expected = match status.code() {
        Code::PermissionDenied => "etcdserver: permission denied",
        _ => "etcdserver: invalid auth token",
    };
    assert_eq!(status.message(), expected);
    assert!(
        matches!(
            status.code(),
            Code::PermissionDenied | Code::Unauthenticated
        ),
        "{status:?}"
    );
}
