//! Fair shares between tenants, and between the users of each
//! (docs/internals/admission-control.md).
//!
//! Tenants share one server's memory, connections and threads. Without limits, one busy client
//! could take all of them, and fixed limits would waste what idle tenants do not use.
//!
//! So usage is recorded in a tree of three levels: the [`Ledger`] for the server, a
//! [`TenantAccount`] for each tenant, and an [`Account`] for each user. A [`Charge`] is an amount
//! that an account holds. On each level, a [`Threshold`] limits an account according to how much is
//! still free. Work that needs CPU time waits in a [`FairQueue`].
//!
//! The module has no clock and no threads of its own.

mod account;
mod charge;
mod fair_queue;
mod flow;
mod ledger;
mod rate;
mod resource;
mod stepped;
mod threshold;
pub mod units;
mod waiting;

pub use account::{Account, AccountClass, OverRate, TenantAccount, Usage};
pub use charge::{Charge, OverShare};
pub use fair_queue::FairQueue;
pub use flow::{Flow, Weight};
pub use ledger::{Holdings, Ledger};
pub use resource::{Pool, Resource};
pub use stepped::SteppedCharge;
pub use threshold::Threshold;
pub use waiting::PendingCharge;
