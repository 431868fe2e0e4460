//! Requirements and checks that several services share.

use crate::calls::connection::Connection;
use holdfast_api::grpc::status;
use holdfast_auth::{Denied, Duty, KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_login::Identified;
use tonic::Status;

/// A request that needs a role, but no permission on keys.
pub(crate) struct RoleOnly<'a>(pub(crate) RequiredRole<'a>);

impl RequiredAccess for RoleOnly<'_> {
    fn required_role(&self) -> RequiredRole<'_> {
        self.0
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// A request that names no keys, so that the RPC's policy alone decides.
pub(crate) struct PolicyOnly;

impl RequiredAccess for PolicyOnly {
    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// A request that reads or renews a lease. The permissions for the lease's keys are checked when it
/// is read.
pub(crate) struct LeaseAccess;

impl RequiredAccess for LeaseAccess {
    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// Checks that the caller of a running snapshot, hash or search still has the role for it.
///
/// # Errors
/// The caller has lost the role, or its credentials are no longer valid.
pub(crate) fn check_duty(
    connection: &Connection,
    identity: &Identified,
    duty: Duty,
) -> Result<(), Status> {
    connection.check_ca()?;
    let auth = connection.tenant.auth();
    match identity.stream_access(&auth) {
        Ok(access) if access.has_duty(duty) => Ok(()),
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
