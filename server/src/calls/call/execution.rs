//! Runs the work of a call, and records its result in the audit log, the metrics and the reports.

use super::Call;
use crate::calls::audit::CallAudit;
use crate::calls::report::{FinishedCall, Reporter};
use crate::calls::stream::StreamGuard;
use holdfast_auth::{Caller, Policy};
use holdfast_login::AuthenticatedBy;
use holdfast_proto::rpc::{Kind, Rpc, Streaming};
use holdfast_runtime::traces::Timeline;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::{Code, Status};

impl Call<'_> {
    /// Counts a unary call that has ended.
    fn count_handled(&self, code: Code, took: Duration) {
        let counts_for_tenant = self.counts_for_tenant();
        self.connection
            .count_handled(self.rpc, code, took, counts_for_tenant);
        let is_read_only = self.is_read_only.load(Ordering::Relaxed);
        let durations = &self.connection.metrics.request_durations;
        durations.record(self.rpc, is_read_only, code, took);
    }

    /// Repeats the checks whose results may have changed while the call waited for the log.
    fn check_before_response(&self) -> Result<(), Status> {
        // A caller that removes its own CA gets the confirmation.
        if self.rpc != Rpc::TenantSetClientCas {
            self.connection.check_ca()?;
        }
        self.check_quarantine()
    }

    /// Executes a unary call and records it in the audit log and the metrics.
    ///
    /// # Errors
    /// The error of `work`, or of the checks before it.
    pub(crate) async fn run<T>(
        &self,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let cancellation = CancellationGuard(Some(self));
        let result = match self.check().await {
            Ok(()) => {
                let result = work.await;
                self.check_before_response().and(result)
            }
            Err(status) => Err(status),
        };
        cancellation.disarm();
        let code = result.as_ref().err().map_or(Code::Ok, Status::code);
        let took = self.started_at.elapsed();
        self.count_handled(code, took);
        if code == Code::Ok {
            self.connection.metrics.calls.count_sent(self.rpc, 1);
        }
        self.record(result.as_ref().err(), took);
        self.report(result.as_ref().err(), took);
        result
    }

    /// Reports where the time of a unary call went, if it was slow or is traced.
    fn report(&self, error: Option<&Status>, took: Duration) {
        let (now, config) = (self.started_at + took, &self.connection.node().config);
        let waited = Timeline::arrival().map_or(took, |at| now.saturating_duration_since(at));
        // Logins are slow on purpose.
        let may_be_slow = self.rpc == Rpc::Authenticate || self.rpc.row().kind == Kind::KeyWait;
        let is_slow = waited > config.warning_unary_request_duration && !may_be_slow;
        // Clients without an identity must not use up the tenant's reports.
        if (is_slow || self.trace.is_some())
            && self.counts_for_tenant()
            && let Ok(identity) = &self.identity
        {
            // Only users get their own share of the reports. A certificate without a user has an
            // account for each address, and would get many.
            let is_user = matches!(identity.caller.principal(), Caller::User { .. })
                || identity.authenticated_by == AuthenticatedBy::External;
            let has_own_share = is_user || !self.connection.tenant.auth().is_enabled();
            Reporter::new(self.connection).report(&FinishedCall {
                rpc: self.rpc,
                error,
                user: identity.name.as_deref(),
                account: has_own_share.then(|| self.account().flow().user),
                entry: &self.entry,
                context: self.trace,
                is_slow,
                now,
            });
        }
    }

    /// Opens a stream like [`Call::run`], but after a success the call lasts until the guard is
    /// dropped.
    ///
    /// # Errors
    /// The error of `open`, or of the checks before it.
    pub(crate) async fn open<T>(
        &self,
        open: impl Future<Output = Result<T, Status>>,
    ) -> Result<(T, StreamGuard), Status> {
        let guard = self.guard();
        let cancellation = CancellationGuard(Some(self));
        let result = match self.check().await {
            Ok(()) => {
                let result = open.await;
                self.check_before_response().and(result)
            }
            Err(status) => Err(status),
        };
        cancellation.disarm();
        self.record(result.as_ref().err(), self.started_at.elapsed());
        guard.unless_failed(result)
    }

    /// Opens a stream whose requests are authorized one by one.
    ///
    /// # Errors
    /// This member is a learner, the client requires a leader and there is none, or the audit log
    /// is unavailable.
    pub(crate) async fn open_unidentified(&self) -> Result<StreamGuard, Status> {
        let guard = self.guard();
        let checks = async {
            self.check_login()?;
            self.check_member().await?;
            self.check_audit().await
        };
        guard.unless_failed(checks.await).map(|((), guard)| guard)
    }

    fn record(&self, error: Option<&Status>, took: Duration) {
        if let Some(reason) = self.reason.as_ref().filter(|_| self.has_token)
            && self.rpc.row().policy != Policy::Public
        {
            // Add the reason for a refused token. The record has no principal, and the error is the
            // same for all tokens.
            self.entry.set_object(reason);
        }
        CallAudit::new(self.connection).record(&self.entry, error, took);
    }
}

/// Records a call even if its client cancels it. The future is then dropped, but its command may
/// still be executed.
struct CancellationGuard<'a, 'b>(Option<&'a Call<'b>>);

impl CancellationGuard<'_, '_> {
    fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for CancellationGuard<'_, '_> {
    fn drop(&mut self) {
        let Some(call) = self.0 else { return };
        let status =
            Status::cancelled("the client canceled the request, which may have been carried out");
        let took = call.started_at.elapsed();
        if call.rpc.row().streaming == Streaming::Unary {
            call.count_handled(status.code(), took);
            call.report(Some(&status), took);
        }
        call.record(Some(&status), took);
    }
}
