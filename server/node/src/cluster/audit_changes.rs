//! Classifies audit records as changes or reads, for searches that ask only for changes.

use holdfast_audit::OutcomeClass;
use holdfast_audit::read::Entry;
use holdfast_proto::{Rpc, rpc::Effect};

/// Whether a record is that of a request for a change. An unknown RPC counts as one, so that no
/// record is hidden.
pub(super) fn requests_change(entry: &Entry) -> bool {
    let rpc = entry
        .rpc
        .as_ref()
        .and_then(|it| Rpc::from_short_name(&it.0));
    match rpc.map(|rpc| rpc.row().effect) {
        Some(Effect::Reads) => false,
        Some(Effect::MayChange) => entry.has_object() || is_denied(entry),
        Some(Effect::Changes | Effect::ChangesKeys) | None => true,
    }
}

/// Whether a record's change may have been executed. That includes failed requests, for example
/// after a timeout.
pub(super) fn may_have_changed(entry: &Entry) -> bool {
    requests_change(entry) && !is_denied(entry)
}

fn is_denied(entry: &Entry) -> bool {
    entry.class.as_deref() == Some(OutcomeClass::Denied.name())
}
