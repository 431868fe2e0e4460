//! Fair shares between tenants, and between the users of each
//! (docs/internals/admission-control.md).
//!
//! A [`Ledger`] has [`TenantAccount`]s, and those have [`Account`]s. What an account holds is a
//! [`Charge`], limited by a [`Threshold`] on each level. Work waits in a [`FairQueue`]. The crate
//! has no clock and no threads of its own.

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

pub use account::{Account, Class, OverRate, TenantAccount, Usage};
pub use charge::{Charge, OverShare};
pub use fair_queue::FairQueue;
pub use flow::{Flow, Weight};
pub use ledger::{Holdings, Ledger};
pub use resource::{Pool, Resource};
pub use stepped::SteppedCharge;
pub use threshold::Threshold;
pub use waiting::Take;
