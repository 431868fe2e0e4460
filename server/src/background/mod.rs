//! Tasks and threads that run without a request: expiry, compaction, and writes to the store.

pub(crate) mod auto_compaction;
pub(crate) mod backlogs;
pub(crate) mod backup_keys;
pub(crate) mod compaction;
pub(crate) mod continuous_backup;
pub(crate) mod idle_tenants;
mod log_keys;
pub(crate) mod persister;
pub(crate) mod quota_alarms;
mod reclaimer;
pub(crate) mod spare_segments;
pub(crate) mod store_repair;
pub(crate) mod tasks;
