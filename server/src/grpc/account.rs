//! Which account is charged for a connection and its calls.

use super::{Connection, off_runtime};
use holdfast_accounts::{Account, Charge, OverRate, Resource};
use holdfast_auth::Caller;
use holdfast_authn::{How, Identified};
use holdfast_connections::connection_memory::{TOO_MANY_REQUESTS, over_share};
use holdfast_tenant::give_way;
use holdfast_threads::with_yield_points;
use std::sync::Arc;
use tonic::Status;

/// The account of a connection: that of the caller who was last authenticated on it.
pub(crate) struct Payer {
    /// `None` until the first authenticated call.
    who: Option<Arc<Identified>>,
    pub(crate) account: Arc<Account>,
    /// The connection itself, if it counts for its account. Moves on to the next payer.
    connection: parking_lot::Mutex<Option<Charge>>,
}

impl Payer {
    /// The payer of a new connection.
    pub(crate) fn first(account: Arc<Account>, connection: Option<Charge>) -> Arc<Payer> {
        Arc::new(Payer {
            who: None,
            account,
            connection: connection.into(),
        })
    }
}

impl Connection {
    /// Who pays for a call of `who`, and from now on for the connection.
    ///
    /// # Errors
    /// That user has its share of connections already.
    pub(super) fn payer_for(&self, who: &Arc<Identified>) -> Result<Arc<Payer>, Status> {
        let mut payer = self.payer.lock();
        if payer
            .who
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, who))
        {
            return Ok(payer.clone());
        }
        let is_user = matches!(who.caller, Caller::User { .. }) || who.how == How::External;
        let Some(name) = who.name.as_ref().filter(|_| is_user) else {
            return Ok(payer.clone());
        };
        let accounts = &self.node().accounts;
        let account = accounts.of_user(&self.tenant, name.clone(), &who.caller);
        if !Arc::ptr_eq(&account, &payer.account) {
            if let Some(charge) = &mut *payer.connection.lock() {
                // Released first, so that the connection does not compete with itself.
                charge.set(0);
                let moved = account.try_take(Resource::Connections, 1);
                *charge = moved.inspect_err(|_| charge.set(1)).map_err(over_share)?;
            }
            self.memory.move_to(&account);
            self.tasks.move_to(&account);
        }
        let connection = payer.connection.lock().take().into();
        let who = Some(who.clone());
        *payer = Arc::new(Payer {
            who,
            account,
            connection,
        });
        Ok(payer.clone())
    }

    /// Checks the limits of units per second of an account and its tenant.
    pub(super) fn check_units(&self, account: &Account) -> Result<(), Status> {
        let Err(OverRate {
            is_of_tenant,
            limit,
            wait,
        }) = account.check_rate()
        else {
            return Ok(());
        };
        let whose = match is_of_tenant {
            true => format!("tenant {}", self.tenant_name),
            false => account.to_string(),
        };
        let mut status = Status::resource_exhausted(format!(
            "{TOO_MANY_REQUESTS}: {whose} exceeds its limit of {limit} request units per second"
        ));
        let millis = wait.as_millis() as u64 + 1;
        status
            .metadata_mut()
            .insert("retry-after-ms", millis.into());
        Err(status)
    }

    /// Runs long work on a blocking thread, once the account's share of `threads` permits it.
    pub(super) async fn in_turn<T: Send + 'static>(
        &self,
        threads: Resource,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let thread = self.memory.account().take(threads, 1).await;
        // A cancelled call does not stop the work, so the work owns the charge.
        off_runtime(move || with_yield_points(give_way(thread.account().clone()), work)).await
    }
}
