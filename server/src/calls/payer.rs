//! Which account is charged for a connection and its calls.

use crate::grpc::{Connection, background_failed};
use holdfast_auth::Caller;
use holdfast_connections::connection_memory::{over_share, retry_after};
use holdfast_login::{How, Identified};
use holdfast_node::admission::detached::start_with;
use holdfast_shares::{Account, Charge, OverRate, Resource};
use holdfast_traces::{Phase, Timeline, enter};
use std::sync::Arc;
use std::time::Instant;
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
    /// That user has its share of connections already, or of the memory that this one holds.
    pub(crate) fn payer_for(&self, who: &Arc<Identified>) -> Result<Arc<Payer>, Status> {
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
        let accounts = &self.node().admission.accounts;
        let account = accounts.of_user(&self.tenant, name.clone(), &who.caller);
        if !Arc::ptr_eq(&account, &payer.account) {
            let move_connection = || {
                if let Some(charge) = &mut *payer.connection.lock() {
                    // Released first, so that the connection does not compete with itself.
                    charge.set(0);
                    let moved = account.try_take(Resource::Connections, 1);
                    *charge = moved.inspect_err(|_| charge.set(1))?;
                }
                Ok(())
            };
            self.memory
                .move_to(&account, move_connection)
                .map_err(over_share)?;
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
    pub(crate) fn check_units(&self, account: &Account) -> Result<(), Status> {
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
        let reason = format!("{whose} exceeds its limit of {limit} request units per second");
        Err(retry_after(wait, &reason))
    }

    /// Runs long work on a blocking thread, once the account's share of `threads` permits it.
    pub(crate) async fn in_turn<T: Send + 'static>(
        &self,
        threads: Resource,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        enter(Phase::Queue, Instant::now());
        let timeline = Timeline::current().unwrap_or_else(|| Timeline::start(false));
        let work = || {
            timeline.sync_scope(|| {
                enter(Phase::Other, Instant::now());
                work()
            })
        };
        // A cancelled call does not stop the work, so the work owns the charge.
        let start = move |thread: Charge| {
            tokio::task::spawn_blocking(move || {
                let _thread = thread;
                work()
            })
        };
        let started = start_with(&self.memory.account(), threads, start).await;
        let done = started.ok_or_else(background_failed)?.await;
        done.map_err(|_| background_failed())
    }
}
