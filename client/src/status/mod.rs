//! Asks all members of a cluster for their state, and reports its problems.
//!
//! [`sampler`] collects a sample, which is what each member reports at one time. [`health`] derives
//! warnings from samples. `holdfastctl status` prints the [`ClusterStatus`] of one sample, and the
//! console shows a history of them. Both also work with etcd.
//!
//! The members are not trusted: the work for a sample is bounded, and their texts pass through
//! [`mod@escape`]. This module must not know the server, flags or HTML.

mod advice;
pub mod escape;
pub mod format;
pub mod health;
pub mod metrics;
mod problem;
mod report;
pub mod sampler;
mod split;
mod usage_gaps;

pub use health::{Certificate, Severity, describe};
pub use problem::{Problem, is_member_failure};
pub use report::ClusterStatus;
pub use usage_gaps::UsageGaps;
