//! Checks that leases last as long as their grants and renewals have promised.

use super::{Operation, Outcome, Request};
use anyhow::{Result, bail};
use std::{
    collections::HashMap,
    time::{Duration, Instant},
};
use tonic::Code;

struct Lease {
    /// The server starts a TTL after the call has begun, so no delay makes this too late.
    promised_until: Instant,
    /// When a client first saw that it was gone.
    ended_at: Option<Instant>,
    revocation_called_at: Option<Instant>,
    is_revoked: bool,
}

#[derive(Default)]
pub(super) struct Leases(HashMap<i64, Lease>);

impl Leases {
    pub(super) fn record(&mut self, call: &Operation) -> Result<()> {
        let until = |ttl: i64| call.called + Duration::from_secs(ttl.unsigned_abs());
        match (&call.request, &call.outcome) {
            (Request::Grant(grant), Outcome::Lease(ttl)) => {
                let lease = Lease {
                    promised_until: until(*ttl),
                    ended_at: None,
                    revocation_called_at: None,
                    is_revoked: false,
                };
                self.0.insert(grant.id, lease);
                Ok(())
            }
            (Request::Renew(id), Outcome::Lease(..=0)) => self.record_end(*id, call.returned),
            (Request::Renew(id), Outcome::Lease(ttl)) => self.update(*id, |lease| {
                lease.promised_until = lease.promised_until.max(until(*ttl))
            }),
            (Request::Put(put), Outcome::Refused(status)) if status.code() == Code::NotFound => {
                self.record_end(put.lease, call.returned)
            }
            (Request::Revoke(id), Outcome::Revoked | Outcome::Unknown) => {
                self.update(*id, |lease| {
                    lease.revocation_called_at.get_or_insert(call.called);
                    lease.is_revoked |= matches!(call.outcome, Outcome::Revoked);
                })
            }
            _ => Ok(()),
        }
    }

    /// Revocations that were called before `seen_at` must be recorded already.
    pub(super) fn record_end(&mut self, id: i64, seen_at: Instant) -> Result<()> {
        self.update(id, |lease| {
            lease.ended_at = Some(lease.ended_at.unwrap_or(seen_at).min(seen_at))
        })
    }

    fn update(&mut self, id: i64, change: impl FnOnce(&mut Lease)) -> Result<()> {
        let Some(lease) = self.0.get_mut(&id) else {
            return Ok(());
        };
        change(lease);
        if let Some(ended_at) = lease.ended_at
            && ended_at < lease.promised_until
            && lease
                .revocation_called_at
                .is_none_or(|called_at| ended_at < called_at)
        {
            let early = lease.promised_until - ended_at;
            self.0.remove(&id);
            bail!("lease {id:x} ended {early:.1?} early");
        }
        Ok(())
    }

    /// Whether a revocation that began before `time` has succeeded.
    pub(super) fn was_revoked_before(&self, id: i64, time: Instant) -> bool {
        self.0
            .get(&id)
            .is_some_and(|lease| lease.is_revoked && lease.revocation_called_at < Some(time))
    }

    /// Forgets the leases whose promises ended before `time`.
    pub(super) fn prune(&mut self, time: Instant) {
        self.0.retain(|_, lease| lease.promised_until >= time);
    }
}
