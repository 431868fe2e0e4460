//! What all services use to handle a call: authorization, admission, reads, writes and audit.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod call;
pub(crate) mod file_stream;
pub(crate) mod index_load;
pub(crate) mod payer;
pub(crate) mod quota;
pub(crate) mod report;
pub(crate) mod work;
pub(crate) mod writer;
