//! Errors as JSON. Each has the members of etcd 3.6 and those of 3.5, which old clients need.

use http::StatusCode;
use serde_json::json;
use tonic::{Code, Status};

/// The HTTP status for a gRPC code.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // nginx's "client closed request".
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}

/// The body of a failed unary call.
pub fn error_body(status: &Status) -> String {
    let (code, message) = (status.code() as i32, json!(status.message()));
    format!(r#"{{"error":{message},"code":{code},"message":{message}}}"#)
}

/// The last line of a failed stream, with its newline.
pub fn error_line(status: &Status) -> String {
    let (code, http) = (status.code() as i32, http_status(status.code()));
    let error = json!({
        "code": code,
        "message": status.message(),
        "grpc_code": code,
        "http_code": http.as_u16(),
        "http_status": http.canonical_reason().unwrap_or_default(),
    });
    format!("{{\"error\":{error}}}\n")
}
