//! Tests with a server that sends invalid responses.

use std::{future::ready, process::Command};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, Empty};
use tonic::{Status, body::Body};

use super::grpc;

fn error_with_invalid_details(is_in_trailers: bool) -> Response<Body> {
    let mut status = HeaderMap::new();
    status.insert("grpc-status", HeaderValue::from_static("3"));
    status.insert("grpc-message", HeaderValue::from_static("refused"));
    status.insert("grpc-status-details-bin", HeaderValue::from_static("!"));
    if is_in_trailers {
        let body = Empty::<Bytes>::new().map_err(|_| Status::internal(""));
        return Response::new(Body::new(body.with_trailers(ready(Some(Ok(status))))));
    }
    let mut response = Response::new(Body::empty());
    *response.headers_mut() = status;
    response
}

#[test]
fn invalid_details_of_an_error_are_ignored() {
    for is_in_trailers in [false, true] {
        let respond = move |_| ready(Ok(error_with_invalid_details(is_in_trailers)));
        let address = grpc::start(None, respond);
        for (login, code) in [("--user=", 1), ("--user=alice:secret", 2)] {
            let output = Command::new(env!("CARGO_BIN_EXE_holdfastctl"))
                .args(["--endpoints", &address, login, "get", "k"])
                .env_clear()
                .envs(crate::LONG_TIMEOUTS)
                .output()
                .expect("the binary runs");
            assert_eq!(
                String::from_utf8_lossy(&output.stderr),
                "Error: rpc error: code = InvalidArgument desc = refused\n"
            );
            assert_eq!(output.status.code(), Some(code));
        }
    }
}
