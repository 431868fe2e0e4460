//! The records of format level 1, which name neither a certificate nor the tenant's UID.

use super::{entry::Entry, filter::Filter, owner::Owner};
use crate::chain::NodeIdentity;

impl Owner {
    /// Whether a record without a UID is this tenant's. `writer` is from the header of its file.
    ///
    /// A tenant's number is unique only within the history of one data directory. A restore changes
    /// the cluster id and the audit key, so both must match. A reverted disk changes neither, so
    /// the record must also be newer than the tenant.
    pub(super) fn has_number_of(&self, entry: &Entry, writer: Option<&NodeIdentity>) -> bool {
        entry.tenant_id == Some(self.id)
            && writer.is_some_and(|it| it.public == self.member_key && it.cluster == self.cluster)
            && self.existed_at(entry)
    }
}

impl Filter {
    /// Whether it is unknown if a record matches. A search omits it, and reports a gap.
    pub(super) fn is_undecidable(&self, entry: &Entry, writer: Option<&NodeIdentity>) -> bool {
        if entry.tenant_uid.is_some() || entry.certificate.is_some() {
            return false;
        }
        let is_of_client = entry
            .rpc
            .as_ref()
            .is_some_and(|rpc| !rpc.0.starts_with(b"Peer/"));
        match &self.owner {
            // The number may have changed since. The other conditions are not checked: the gap
            // would reveal the contents of a record that may be another tenant's.
            Some(owner) if !owner.has_number_of(entry, writer) => {
                (entry.tenant.as_ref()).is_some_and(|name| name.0 == owner.name.as_bytes())
            }
            None if entry.source.is_none() || entry.auth.as_deref() != Some("certificate") => false,
            _ => {
                self.certificate.is_some()
                    && is_of_client
                    && self.matches_but_for_certificate(entry)
            }
        }
    }
}
