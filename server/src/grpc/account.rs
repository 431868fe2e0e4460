//! Which account is charged for a connection and its calls.

use super::work::Work;
use super::{Connection, background_failed};
use holdfast_accounts::{Account, Charge, OverRate, Resource};
use holdfast_auth::{Authorized, Caller};
use holdfast_authn::{How, Identified};
use holdfast_connections::connection_memory::{over_share, retry_after, retry_wait};
use holdfast_node::{detached::start_with, long_commands};
use holdfast_tenant::{Command, give_way};
use holdfast_threads::with_yield_points;
use holdfast_traces::{Phase, Timeline, enter};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{Sleep, sleep};
use tonic::{Code, Status};

/// How long a refusal is delayed for an account that delays others.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);
/// The same if the refusal tells the client to wait at least this long.
const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(1);
/// A read of so many keys takes about one turn of a worker.
const CONTENDED_RANGE_KEYS: u64 = 128;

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
        let reason = format!("{whose} exceeds its limit of {limit} request units per second");
        Err(retry_after(wait, &reason))
    }

    /// Delays a command that is so long that all other writes notice it, if the account's previous
    /// one was recent. This applies where the size of commands is limited for the same reason.
    pub(super) async fn pace(
        &self,
        account: &Account,
        command: &Authorized<Command>,
    ) -> Result<(), Status> {
        if self.node().settings().max_deleted_keys.is_none() {
            return Ok(());
        }
        let long = self.tenant.as_long(command.caller(), command.request());
        let Some(long) = long.filter(|_| self.node().log_window.is_shared(Instant::now())) else {
            return Ok(());
        };
        // A client that is told to read or delete less must be able to do so at once.
        self.check_reads(command)?;
        self.check_limits(command.request(), None)?;
        // The previous command may have gone through a member that is ahead of this one.
        Box::pin(self.linearizable()).await?;
        let wait = long_commands::reserve(account, &long);
        let wait = wait.map_err(|early| self.unanswered(early.into()))?;
        if !wait.is_zero() {
            account.count_throttled();
            Box::pin(sleep(wait)).await;
        }
        Ok(())
    }

    /// The wait before an error is sent. Otherwise a client that repeats refused requests at once
    /// would keep CPUs and audit log busy for nothing.
    pub(super) fn delay_of(&self, error: &Status) -> Option<Pin<Box<Sleep>>> {
        let is_refusal = matches!(
            error.code(),
            Code::InvalidArgument
                | Code::PermissionDenied
                | Code::ResourceExhausted
                | Code::Unauthenticated
                | Code::Unavailable
        );
        (is_refusal && self.delays_others()).then(|| {
            let wait = retry_wait(error).unwrap_or_default();
            Box::pin(sleep(wait.clamp(REFUSAL_DELAY, REFUSAL_DELAY_MAX)))
        })
    }

    /// Whether a read must leave the runtime. Those of a busy account do so sooner if others wait.
    pub(super) fn is_long(&self, work: Work) -> bool {
        work.is_long() || work.keys > CONTENDED_RANGE_KEYS && self.delays_others()
    }

    /// Whether the connection's account is busy while modest ones send requests.
    pub(super) fn delays_others(&self) -> bool {
        self.node().accounts.ledger.is_contended() && self.memory.account().is_busy()
    }

    /// Runs long work on a blocking thread, once the account's share of `threads` permits it. The work
    /// must be fit for a [`holdfast_threads::Demotion`].
    pub(crate) fn in_turn<T: Send + 'static>(
        &self,
        threads: Resource,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> {
        self.run_in_turn(threads, true, work)
    }

    /// Like [`Connection::in_turn`], for work that polls a handler.
    pub(super) fn in_turn_undemoted<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> {
        self.run_in_turn(Resource::ReadThreads, false, work)
    }

    async fn run_in_turn<T: Send + 'static>(
        &self,
        threads: Resource,
        may_demote: bool,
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
                let handler = give_way(thread.account().clone(), Some(threads.pool()), may_demote);
                with_yield_points(handler, work)
            })
        };
        let started = start_with(&self.memory.account(), threads, start).await;
        let done = started.ok_or_else(background_failed)?.await;
        done.map_err(|_| background_failed())
    }
}
