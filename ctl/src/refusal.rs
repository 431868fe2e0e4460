//! Says why a server has refused a request, and what to do. The server's messages must stay etcd's,
//! so the reasons are in headers.

use holdfast_proto::{DENIED_HEADER, LIMIT_HEADER};
use tonic::Status;

/// A part of a message or of its reason, and the next step. The first match applies.
const NEXT_STEPS: [(&str, &str); 9] = [
    (
        "certificate and token name different users",
        "With --user, give --cert a certificate that names no user, such as client-anyone.crt. \
         In the quick start: . holdfast-keys/login.env",
    ),
    (
        "etcdserver: permission denied",
        "`holdfastctl whoami` shows your user and roles, and `holdfastctl can-i` checks a key.",
    ),
    (
        "etcdserver: user name is empty",
        "Log in with a user's certificate (--cert and --key), a password (--user NAME), or a token \
         (--token-file FILE).",
    ),
    (
        "has the alarm NOSPACE",
        "Delete keys and compact, or have the limit bytes raised. Then run `holdfastctl alarm disarm`.",
    ),
    (
        "has the limit",
        "An administrator of the platform can raise it with `holdfastctl tenant update`.",
    ),
    (
        "database space exceeded\nuser ",
        "Delete keys and compact, or have quota-bytes raised with `holdfastctl user limit`.",
    ),
    (
        "etcdserver: no space left",
        "The disks are the cause, not a quota. `holdfastctl status` shows their free space.",
    ),
    (
        "etcdserver: too many requests",
        "The member is busy, or a limit is reached: see `holdfastctl user limit` and \
         `holdfastctl tenant get`.",
    ),
    (
        "etcdserver: request is too large",
        "The limit is the tenant's request-bytes, or the server's --max-request-bytes.",
    ),
];

/// The lines to print after the message of `status`; empty if there is nothing to add.
pub(crate) fn advice(status: &Status) -> String {
    let reason = [DENIED_HEADER, LIMIT_HEADER]
        .into_iter()
        .find_map(|name| status.metadata().get(name)?.to_str().ok());
    match reason {
        Some(reason) => {
            let step = next_step(&format!("{}\n{reason}", status.message()));
            format!("Reason: {reason}\n{step}")
        }
        None => next_step(status.message()),
    }
}

/// The line that says what to do after an error with this text; empty if that is not known.
pub(crate) fn next_step(error: &str) -> String {
    let found = NEXT_STEPS.iter().find(|(part, _)| error.contains(*part));
    found.map_or_else(String::new, |(_, step)| format!("{step}\n"))
}
