//! Fair shares between tenants, and between the users of each. No clock and no threads.

mod fair_queue;
mod flow;
mod threshold;

pub use fair_queue::FairQueue;
pub use flow::{Flow, Weight};
pub use threshold::Threshold;
