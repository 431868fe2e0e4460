//! Starts the measured servers with the harness of the black-box tests.

mod deployment;
mod program;
mod recovery;
mod scratch;

pub(crate) use deployment::{Deployment, Identity};
pub(crate) use program::{Program, ServerArguments};
pub(crate) use scratch::Scratch;
