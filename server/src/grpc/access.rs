//! Requirements and checks that several services share.

use crate::calls::connection::Connection;
use holdfast_auth::{Denied, KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_grpc_api::status;
use holdfast_login::Identified;
use tonic::Status;

/// A read of users or roles, which needs no permission on keys.
pub(crate) struct Look<'a>(pub(crate) RequiredRole<'a>);

impl RequiredAccess for Look<'_> {
    fn required_role(&self) -> RequiredRole<'_> {
        match self.0 {
            RequiredRole::Any => RequiredRole::Any,
            RequiredRole::Admin => RequiredRole::Admin,
            RequiredRole::PlatformAdmin => RequiredRole::PlatformAdmin,
            RequiredRole::AdminOrUser(name) => RequiredRole::AdminOrUser(name),
            RequiredRole::AdminOrHolder(role) => RequiredRole::AdminOrHolder(role),
        }
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// A request that names no keys, so that the RPC's policy alone decides.
pub(crate) struct Whole;

impl RequiredAccess for Whole {
    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// Access to read or renew a lease.
pub(crate) struct LeaseOf;

impl RequiredAccess for LeaseOf {
    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// Checks that the caller of a running snapshot, hash or search may still read everything.
///
/// # Errors
/// The status for the client if it may not.
pub(crate) fn check_admin(connection: &Connection, who: &Identified) -> Result<(), Status> {
    let auth = connection.tenant.auth();
    match who.stream_access(&auth) {
        Ok(access) if access.is_admin() => Ok(()),
        Ok(_) => Err(status::denied(Denied::NotPermitted)),
        Err(denied) => Err(status::denied(denied)),
    }
}

/// Refuses to watch keys that are too long to be written.
pub(crate) fn check_watched_key(connection: &Connection, length: usize) -> Result<(), Status> {
    connection
        .tenant
        .check_key_length(length)
        .map_err(|refusal| status::refused(&refusal))
}
