//! Which account is charged for a connection and its calls.

use holdfast_login::Identified;
use holdfast_runtime::shares::{Account, Charge};
use std::sync::Arc;

/// The account of a connection: that of the caller who was last authenticated on it.
pub(crate) struct Payer {
    /// `None` until the first authenticated call.
    pub(super) identity: Option<Arc<Identified>>,
    pub(crate) account: Arc<Account>,
    /// The charge for the connection itself, once it counts for an account instead of its address.
    /// It moves to the next payer.
    pub(super) connection: parking_lot::Mutex<Option<Charge>>,
}

impl Payer {
    /// The payer of a new connection.
    pub(crate) fn first(account: Arc<Account>, connection: Option<Charge>) -> Arc<Payer> {
        Arc::new(Payer {
            identity: None,
            account,
            connection: connection.into(),
        })
    }
}
