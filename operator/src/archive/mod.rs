//! Access to a cluster's archive. Only pods with the members' credentials, service account and
//! volumes can reach it. So the operator starts [`jobs`] that execute one [`task`] each.

pub(crate) mod jobs;
pub(crate) mod task;
