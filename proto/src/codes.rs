//! The names of gRPC's status codes, for metrics and audit records.

/// etcd's names of the status codes, indexed by code.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_status_codes_are_indexed_by_code() {
        for (number, name) in CODES.iter().enumerate() {
            let code = tonic::Code::from_i32(number as i32);
            assert_eq!(code as i32 as usize, number);
            // tonic and grpc-go spell `Canceled` differently.
            let known = format!("{code:?}").replace("Cancelled", "Canceled");
            assert!(known.eq_ignore_ascii_case(name), "{known} {name}");
        }
    }
}
