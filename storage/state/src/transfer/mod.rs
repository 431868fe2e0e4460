//! Brings keys into a running tenant, and out of it: imports, rollbacks and moves.

pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod raised_revision;
pub(crate) mod reset;
pub(crate) mod rollback;
pub(crate) mod steps;
pub(crate) mod transfers;
pub(crate) mod validator;
