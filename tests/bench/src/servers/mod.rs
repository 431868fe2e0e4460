//! Starts the measured servers with the harness of the black-box tests.

mod delays;
mod deployment;
mod faults;
mod program;
mod recovery;
mod scratch;

pub(crate) use delays::Delays;
pub(crate) use deployment::{Deployment, Identity, Tenant};
pub(crate) use faults::{Fault, Role};
pub(crate) use program::{Program, ServerArguments};
pub(crate) use scratch::Scratch;
