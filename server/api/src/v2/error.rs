//! The errors of the v2 API. Clients depend on their numbers, and some on their texts.

use crate::grpc::status::is_denial;
use crate::v2::response::{self, Response, json_string};
use http::StatusCode;
use tonic::{Code, Status};

/// The `errorCode` of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    KeyNotFound = 100,
    CompareFailed = 101,
    NotFile = 102,
    NotDirectory = 104,
    NodeExists = 105,
    RootReadOnly = 107,
    DirectoryNotEmpty = 108,
    Unauthorized = 110,
    PrevValueRequired = 201,
    InvalidTtl = 202,
    InvalidIndex = 203,
    InvalidField = 209,
    InvalidForm = 210,
    RefreshWithValue = 211,
    RefreshWithoutTtl = 212,
    Internal = 300,
    IndexCleared = 401,
}

impl ErrorCode {
    fn message(self) -> &'static str {
        match self {
            Self::KeyNotFound => "Key not found",
            Self::CompareFailed => "Compare failed",
            Self::NotFile => "Not a file",
            Self::NotDirectory => "Not a directory",
            Self::NodeExists => "Key already exists",
            Self::RootReadOnly => "Root is read only",
            Self::DirectoryNotEmpty => "Directory not empty",
            Self::Unauthorized => "The request requires user authentication",
            Self::PrevValueRequired => "PrevValue is Required in POST form",
            Self::InvalidTtl => "The given TTL in POST form is not a number",
            Self::InvalidIndex => "The given index in POST form is not a number",
            Self::InvalidField => "Invalid field",
            Self::InvalidForm => "Invalid POST form",
            Self::RefreshWithValue => "Value provided on refresh",
            Self::RefreshWithoutTtl => "A TTL must be provided on refresh",
            Self::Internal => "Raft Internal Error",
            Self::IndexCleared => "The event in requested index is outdated and cleared",
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Self::KeyNotFound => StatusCode::NOT_FOUND,
            Self::NotFile | Self::DirectoryNotEmpty => StatusCode::FORBIDDEN,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::CompareFailed | Self::NodeExists => StatusCode::PRECONDITION_FAILED,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::BAD_REQUEST,
        }
    }
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) code: ErrorCode,
    pub(crate) status: StatusCode,
    pub(crate) cause: String,
    /// The revision at which the request failed; 0 if it did not get as far as the store.
    index: i64,
}

impl Error {
    pub(crate) fn new(code: ErrorCode, cause: impl Into<String>) -> Error {
        Error {
            code,
            status: code.status(),
            cause: cause.into(),
            index: 0,
        }
    }

    pub(crate) fn at(self, index: i64) -> Error {
        Error { index, ..self }
    }

    pub(crate) fn response(&self) -> Response {
        let cause = match self.cause.is_empty() {
            true => String::new(),
            false => format!(",\"cause\":{}", json_string(&self.cause)),
        };
        let (code, message, index) = (self.code as u16, self.code.message(), self.index);
        let body =
            format!("{{\"errorCode\":{code},\"message\":\"{message}\"{cause},\"index\":{index}}}");
        let mut response = response::json(self.status, body);
        response::set_header(&mut response, "x-etcd-index", index);
        response
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        if is_denial(&status) {
            return Error::new(ErrorCode::Unauthorized, "Insufficient credentials");
        }
        match status.code() {
            Code::InvalidArgument => Error::new(ErrorCode::InvalidField, status.message()),
            // After a status of 500, clients would send the request to the next member.
            Code::ResourceExhausted => Error {
                status: StatusCode::TOO_MANY_REQUESTS,
                ..Error::new(ErrorCode::Internal, status.message())
            },
            _ => Error::new(ErrorCode::Internal, status.message()),
        }
    }
}
