//! All that a tenant consists of, and what each path that copies a tenant does with it.
//!
//! A tenant's state record can only be written with a [`RecordKind`], and a new kind does not
//! compile without its row in [`Content::row`]. `docs/reference/tenant-contents.md` shows the
//! table.

use holdfast_storage::RecordKind;

/// A way in which a tenant is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyPath {
    /// From a leader to a member that lags.
    RaftSnapshot,
    /// A tenant's own `snapshot save`, restored as a cluster.
    EtcdFile,
    /// The `snapshot save` of `default`, with a backup key.
    PlatformFile,
    /// The continuous backup.
    Archive,
    /// `holdfastctl migrate`.
    Migrate,
    /// `restore tenant`.
    Rollback,
    /// `tenant move`.
    Move,
}

impl CopyPath {
    /// All paths, in the order of the table's columns.
    pub const ALL: [CopyPath; 7] = [
        CopyPath::RaftSnapshot,
        CopyPath::EtcdFile,
        CopyPath::PlatformFile,
        CopyPath::Archive,
        CopyPath::Migrate,
        CopyPath::Rollback,
        CopyPath::Move,
    ];

    /// What it does with a part of a tenant.
    pub fn rule(self, content: Content) -> CopyRule {
        content.row().1[self as usize]
    }

    /// Whether it takes the records of this kind as they are.
    pub(crate) fn copies(self, kind: RecordKind) -> bool {
        self.rule(Content::Record(kind)) == CopyRule::Copied
    }

    /// Whether the state record with this key arrives, in any form.
    pub fn carries(self, key: &[u8]) -> bool {
        RecordKind::of_key(key)
            .is_some_and(|(kind, _)| self.rule(Content::Record(kind)) != CopyRule::LeftOut)
    }
}

/// What a path does with a part of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyRule {
    /// The part is copied unchanged. For state records, the path needs no code beyond this rule.
    Copied,
    /// The path's own code converts the state records, from [`crate::TenantRecords`] or the store.
    Converted,
    /// The part is deliberately not copied.
    LeftOut,
}

/// A part of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// The newest row of each key.
    Keys,
    /// The other rows, and the revisions of all.
    History,
    /// The writer of each row, whose quota it uses.
    Writers,
    /// The creator of each lease.
    LeaseOwners,
    /// Its record in the registry.
    Settings,
    /// Its state records of one kind.
    Record(RecordKind),
}

impl Content {
    /// All parts.
    pub fn all() -> impl Iterator<Item = Content> {
        let records = RecordKind::ALL.iter().copied().map(Content::Record);
        [
            Self::Keys,
            Self::History,
            Self::Writers,
            Self::LeaseOwners,
            Self::Settings,
        ]
        .into_iter()
        .chain(records)
    }

    /// Its name, its rule for each of [`CopyPath::ALL`], and a remark for the documentation.
    #[rustfmt::skip]
    pub fn row(self) -> (&'static str, [CopyRule; CopyPath::ALL.len()], &'static str) {
        use CopyRule::{Converted, Copied, LeftOut};
        match self {
            Content::Keys => (
                "keys and values",
                [Copied, Copied, Copied, Copied, Copied, Copied, Copied],
                "",
            ),
            Content::History => (
                "earlier revisions of keys",
                [Copied, Copied, Copied, Copied, Copied, LeftOut, Copied],
                "A rollback writes each key at a new revision.",
            ),
            Content::Writers => (
                "users' used quota",
                [Copied, Copied, Copied, Copied, LeftOut, Copied, Copied],
                "Users are matched by name, in a rollback. A migration's watch names no writers.",
            ),
            Content::LeaseOwners => (
                "owners of leases",
                [Copied, Copied, Copied, Copied, LeftOut, LeftOut, Copied],
                "Users get new ids in an import, so their leases follow the rule for leases without an owner.",
            ),
            Content::Settings => (
                "UID, name, mode, limits, address, client CAs, owner",
                [Copied, LeftOut, Copied, Copied, LeftOut, LeftOut, Copied],
                "The other paths keep those of the tenant that they fill.",
            ),
            Content::Record(RecordKind::Revision) => (
                "revision",
                [Copied, Converted, Copied, Converted, Converted, LeftOut, Converted],
                "A rollback raises it. So does a restore in profile strict, which then compacts.",
            ),
            Content::Record(RecordKind::Compacted) => (
                "compacted revision",
                [Copied, Converted, Copied, Converted, Converted, LeftOut, Converted],
                "",
            ),
            Content::Record(RecordKind::Lease) => (
                "leases",
                [Copied, Converted, Copied, Copied, Converted, Converted, Copied],
                "A rollback takes only leases with keys, and gives them new ids.",
            ),
            Content::Record(RecordKind::Alarm) => (
                "alarms",
                [Copied, Converted, Copied, Copied, LeftOut, LeftOut, LeftOut],
                "A restore leaves out a NOSPACE that the quota has raised.",
            ),
            Content::Record(RecordKind::Auth) => (
                "users, roles, issuers, revocations",
                [Copied, Converted, Copied, Copied, Converted, Converted, Copied],
                "Imports and rollbacks keep the present root and revocations. A rollback needs --with-users.",
            ),
            Content::Record(RecordKind::OwnedLeases) => (
                "rule that leases have owners",
                [Copied, Converted, Copied, Copied, LeftOut, LeftOut, LeftOut],
                "It is the cluster's rule, and only `default` records it.",
            ),
            Content::Record(RecordKind::Import) => (
                "unfinished import",
                [Copied, LeftOut, Copied, LeftOut, LeftOut, LeftOut, Copied],
                "A restore of the archive must --exclude such a tenant.",
            ),
            Content::Record(RecordKind::Fence) => (
                "fence of a migration",
                [Copied, LeftOut, Copied, Copied, LeftOut, LeftOut, Copied],
                "",
            ),
            Content::Record(RecordKind::Rollback) => (
                "unfinished rollback",
                [Copied, LeftOut, Converted, LeftOut, LeftOut, LeftOut, LeftOut],
                "The platform file has a committed one. The other paths wait for its end, or refuse.",
            ),
            Content::Record(RecordKind::Queued) => (
                "backlog",
                [Copied, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut],
                "The other paths take the state before or after these commands.",
            ),
            Content::Record(RecordKind::AccessChanged) => (
                "log index of the last change of access",
                [Copied, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut],
                "It is valid only with this cluster's log.",
            ),
            Content::Record(RecordKind::Quarantine) => (
                "quarantine",
                [Converted, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut, LeftOut],
                "The receiver gets a damaged tenant from another member. The other paths need a good copy.",
            ),
        }
    }
}
