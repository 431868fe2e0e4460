//! The names of objects. They say enough to plan a restore without reading any of them.

use holdfast_storage::TenantId;

/// A file of a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// When it was made, in milliseconds since the epoch by the leader's clock.
    pub time_ms: u64,
    /// A full backup: its compacted revision, or 0. An increment: the revision before its rows.
    pub from: i64,
    /// The tenant's revision at that time.
    pub revision: i64,
    /// Identifies the history at that revision, and the key.
    pub fingerprint: u64,
    /// Whether it is the full backup, which begins the chain.
    pub is_full: bool,
    /// Its size.
    pub bytes: u64,
}

pub(crate) fn cluster(cluster: u64) -> String {
    format!("{cluster:016x}")
}

pub(crate) fn tenant(cluster: u64, tenant: TenantId) -> String {
    format!("{cluster:016x}/{tenant}")
}

/// A chain's id is the time of its full backup, or later than that of the previous chain.
pub(crate) fn chain(cluster: u64, tenant: TenantId, chain: u64) -> String {
    format!("{cluster:016x}/{tenant}/{chain:013}")
}

pub(crate) fn registries(cluster: u64) -> String {
    format!("{cluster:016x}/tenants")
}

pub(crate) fn registry(cluster: u64, time_ms: u64) -> String {
    format!("{cluster:016x}/tenants/{time_ms:013}")
}

impl Part {
    fn file_name(&self) -> String {
        let Part {
            time_ms,
            from,
            revision,
            fingerprint,
            ..
        } = self;
        let kind = if self.is_full { "db" } else { "increment" };
        format!("{time_ms:013}-{from}-{revision}-{fingerprint:016x}.{kind}")
    }

    /// The name of the object, below that of its [`chain`].
    pub(crate) fn name(&self, chain: &str) -> String {
        format!("{chain}/{}", self.file_name())
    }

    /// `None` for any name that [`Part::name`] does not end with.
    pub(crate) fn parse(file_name: &str, bytes: u64) -> Option<Part> {
        let (stem, kind) = file_name.split_once('.')?;
        let mut fields = stem.split('-');
        let part = Part {
            time_ms: fields.next()?.parse().ok()?,
            from: fields.next()?.parse().ok()?,
            revision: fields.next()?.parse().ok()?,
            fingerprint: u64::from_str_radix(fields.next()?, 16).ok()?,
            is_full: kind == "db",
            bytes,
        };
        let is_possible = (part.from..=holdfast_backup::REVISION_MAX).contains(&part.revision);
        (is_possible && part.file_name() == file_name).then_some(part)
    }
}
