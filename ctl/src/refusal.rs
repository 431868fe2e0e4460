//! Says why a server has refused a request, and what to do. The server's messages must stay etcd's,
//! so the reasons are in headers.

use holdfast_client::{ErrorKind, RefusalReason};
use tonic::Status;

/// The lines to print after the message of `status`; empty if there is nothing to add.
pub(crate) fn advice(status: &Status) -> String {
    let reason = RefusalReason::text(status).map(|reason| format!("Reason: {reason}\n"));
    let step = next_step(status).map(|step| format!("{step}\n"));
    reason.into_iter().chain(step).collect()
}

/// What to do after this error, if that is known.
fn next_step(status: &Status) -> Option<&'static str> {
    Some(match (ErrorKind::of(status), RefusalReason::of(status)) {
        (_, Some(RefusalReason::ConflictingUsers)) => {
            "With --user, give --cert a certificate that names no user, such as client-anyone.crt. \
             In the quick start: . holdfast-keys/login.env"
        }
        (ErrorKind::PermissionDenied, _) => {
            "`holdfastctl whoami` shows your user and roles, and `holdfastctl can-i` checks a key."
        }
        (ErrorKind::NoUser, _) => {
            "Log in with a user's certificate (--cert and --key), a password (--user NAME), or a token \
             (--token-file FILE)."
        }
        (_, Some(RefusalReason::NoSpaceAlarm)) => {
            "Delete keys and compact, or have the limit bytes raised. Then run `holdfastctl alarm disarm`."
        }
        (_, Some(RefusalReason::TenantLimit)) => {
            "An administrator of the platform can raise it with `holdfastctl tenant update`, or \
             for all tenants with the server's flag of that name, if there is one."
        }
        (ErrorKind::QuotaExceeded, Some(RefusalReason::User)) => {
            "Delete keys and compact, or have quota-bytes raised with `holdfastctl user limit`."
        }
        (ErrorKind::DiskFull, _) => {
            "The disks are the cause, not a quota. `holdfastctl status` shows their free space."
        }
        (ErrorKind::TooManyRequests, _) => {
            "The member is busy, or a limit is reached: see `holdfastctl user limit` and \
             `holdfastctl tenant get`."
        }
        (ErrorKind::RequestTooLarge, _) => {
            "The limit is the tenant's request-bytes, or the server's --max-request-bytes."
        }
        _ => return None,
    })
}
