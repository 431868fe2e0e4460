//! Reads and transactions on one index, with their costs. Nothing here knows of tenants' state.

pub(crate) mod bounds;
pub(crate) mod etcd_row;
pub(crate) mod execution;
pub(crate) mod own_puts;
pub(crate) mod read;
pub(crate) mod read_cost;
pub(crate) mod row_pins;
pub(crate) mod txn;
