//! Collects the data of audit records.
//!
//! A call starts an [`AuditEntry`] from its *plan*: what the audit rules require for its caller and
//! RPC. The handler adds details as it learns them, and the record is written when the call ends. A
//! *strict* rule also requires a *begin record* before the request is executed.

mod client;
mod event;
mod peer;
mod settings;

pub use client::record_refused_client;
pub use peer::PeerAudit;
pub use settings::{config, recorded_rpcs};

use holdfast_proto::rpc::{AuditClass, Effect, Rpc};

use holdfast_audit::{KeySpan, Keys, OutcomeClass, Plan, PlatformAction, Record};
use holdfast_auth::{KeyRange, RequiredAccess, Verb};
use holdfast_login::Identified;
use holdfast_state::TenantUid;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

/// The audit record of one call; `None` if no rule logs the call.
pub struct AuditEntry(pub Option<PendingRecord>);

/// The data of a record that will be written.
pub struct PendingRecord {
    /// What the rules require.
    pub plan: Plan,
    time: SystemTime,
    id: u64,
    /// What is known about the request.
    pub details: Mutex<RequestDetails>,
    /// Whether a begin record was written.
    pub has_begin_record: AtomicBool,
    is_administration: AtomicBool,
}

/// What a record says about its request.
pub struct RequestDetails {
    /// Keys that the request affects without needing permission for them.
    affected_keys: Vec<(Verb, KeyRange)>,
    keys: Keys,
    object: Option<String>,
    action: Option<PlatformAction>,
    request_bytes: u64,
    /// The revision at which the request was executed.
    pub revision: Option<i64>,
}

/// Maximum length of an object name in a record.
const OBJECT_BYTES_MAX: usize = 256;

impl AuditEntry {
    /// Starts the record of a call now. The plan says whether there is one.
    pub fn new(plan: Plan) -> AuditEntry {
        if plan.is_silent() {
            return AuditEntry(None);
        }
        AuditEntry(Some(PendingRecord {
            plan,
            time: SystemTime::now(),
            id: rand::random(),
            details: Mutex::new(RequestDetails {
                affected_keys: Vec::new(),
                keys: Keys::none(),
                object: None,
                action: None,
                request_bytes: 0,
                revision: None,
            }),
            has_begin_record: AtomicBool::new(false),
            is_administration: AtomicBool::new(false),
        }))
    }

    /// Sets the size of the request message.
    pub fn set_request_bytes(&self, length: impl FnOnce() -> usize) {
        if let Some(pending) = &self.0 {
            pending.details.lock().request_bytes = length() as u64;
        }
    }

    /// Sets the keys that the request affects without needing permission for them. Call it before
    /// [`AuditEntry::set_required_access`].
    pub fn set_related_keys<I: IntoIterator<Item = KeyRange>>(&self, keys: impl FnOnce() -> I) {
        self.set_affected_keys(Verb::Read, keys);
    }

    /// Like [`AuditEntry::set_related_keys`], for keys that the request may also write.
    pub fn set_affected_keys<I: IntoIterator<Item = KeyRange>>(
        &self,
        verb: Verb,
        keys: impl FnOnce() -> I,
    ) {
        if let Some(pending) = &self.0
            && pending.plan.wants_keys()
        {
            pending.details.lock().affected_keys =
                keys().into_iter().map(|keys| (verb, keys)).collect();
        }
    }

    /// Sets the keys that the request needs permission for.
    pub fn set_required_access(&self, request: &impl RequiredAccess) {
        if let Some(pending) = &self.0
            && pending.plan.wants_keys()
        {
            let mut details = pending.details.lock();
            let mut ranges = std::mem::take(&mut details.affected_keys);
            // Consecutive demands for the same range become one, which is a write if either is.
            request.required_access(&mut |verb, keys| match ranges.last_mut() {
                Some((known, last)) if last == keys => {
                    if verb == Verb::Write {
                        *known = verb;
                    }
                }
                _ => ranges.push((verb, keys.clone())),
            });
            let [writes, reads] = [Verb::Write, Verb::Read].map(|wanted| {
                let found = ranges.iter().filter(move |(verb, _)| *verb == wanted);
                found.map(|(_, keys)| span(keys))
            });
            details.keys = pending.plan.keys_with_writes(writes, reads);
        }
    }

    /// Sets the object that the request names, for example a user or a role.
    pub fn set_object(&self, name: &str) {
        self.set_long_object(&name[..name.floor_char_boundary(OBJECT_BYTES_MAX)]);
    }

    /// Like [`AuditEntry::set_object`], for a text of up to 2 KiB that the server has composed.
    pub fn set_long_object(&self, text: &str) {
        if let Some(pending) = &self.0 {
            pending.details.lock().object = (!text.is_empty()).then(|| text.to_owned());
        }
    }

    /// Sets what the platform does to a tenant, or with `None` to all. If the request is
    /// authorized, those tenants can read `text`.
    pub fn set_platform_action(&self, target: Option<TenantUid>, text: String) {
        if let Some(pending) = &self.0 {
            let target = target.map(|uid| uid.0);
            pending.details.lock().action = Some(PlatformAction { target, text });
        }
    }

    /// Sets the revision at which the request was executed.
    pub fn set_revision(&self, revision: i64) {
        if let Some(pending) = &self.0 {
            pending.details.lock().revision = Some(revision);
        }
    }

    /// Records that the caller is permitted to make the request, and decides whether the call
    /// counts as administration. That must follow authorization, because any client can send an
    /// administrative request that is denied.
    pub fn mark_authorized(&self, rpc: Rpc) {
        let Some(pending) = &self.0 else { return };
        let row = rpc.row();
        let is_administration = row.audit == AuditClass::Administration
            && (row.effect != Effect::MayChange || pending.details.lock().object.is_some());
        pending
            .is_administration
            .store(is_administration, Ordering::Relaxed);
    }

    /// Whether a record must be written before the request is executed.
    pub fn is_strict(&self) -> bool {
        self.0.as_ref().is_some_and(|pending| {
            !pending.has_begin_record.load(Ordering::Relaxed)
                && pending.plan.is_strict(&pending.details.lock().keys)
        })
    }
}

impl PendingRecord {
    /// Whether the call is administration by a caller who is permitted to request it.
    pub fn is_administration(&self) -> bool {
        self.is_administration.load(Ordering::Relaxed)
    }

    /// What the record shows of the request's keys, if the call has this outcome.
    pub fn shown_keys(&self, class: OutcomeClass) -> Option<String> {
        self.plan.shown_keys(&self.details.lock().keys, class)
    }

    /// The record with these facts, for the audit log.
    pub fn record<'a>(&self, details: &'a RequestDetails) -> Record<'a> {
        Record {
            time: self.time,
            id: self.id,
            keys: &details.keys,
            object: details.object.as_deref(),
            request_bytes: details.request_bytes,
            // Only for authorized calls. Otherwise any user could write into the records of any
            // tenant.
            action: details.action.as_ref().filter(|_| self.is_administration()),
        }
    }
}

fn span(keys: &KeyRange) -> KeySpan<'_> {
    match keys {
        KeyRange::Point(key) => KeySpan::Point(key),
        KeyRange::Span { start, end } => KeySpan::Span(start, end),
        KeyRange::From(start) => KeySpan::From(start),
        KeyRange::All => KeySpan::From(b""),
    }
}

/// Cached audit plans of a connection.
#[derive(Default)]
pub struct AuditPlanCache {
    /// The generation of the rules that the plans are from.
    pub generation: u64,
    /// The caller that the plans are for.
    pub identity: Option<Arc<Identified>>,
    /// The plans by RPC.
    pub by_rpc: Vec<(Rpc, Plan)>,
}
