//! Commands to save, verify and restore snapshots.

use super::migrate::RETRY_TIMEOUT;
use super::{Action, Command, Flag, Kind, SERVER_PROGRAM, flag, group, leaf};

const SKIP_HASH_CHECK: Flag = flag(
    "skip-hash-check",
    Kind::Bool,
    "false",
    "accept a file without the right SHA-256 at its end",
);

const BACKUP_KEY_FILE: Flag = flag(
    "backup-key-file",
    Kind::Text,
    "",
    "the members' --backup-key-file, for the tenants other than default",
);
const TENANT: Flag = flag(
    "tenant",
    Kind::Text,
    "",
    "leave out all tenants but default and this one",
);
const EXCLUDE: Flag = flag("exclude", Kind::List, "", "leave out these tenants");

pub(super) const DATA_DIR: Flag = flag(
    "data-dir",
    Kind::Text,
    "",
    "data directory to create; default: <name>.etcd",
);
pub(super) const WAL_DIR: Flag = flag(
    "wal-dir",
    Kind::Text,
    "",
    "directory of the Raft log; default: in the data directory",
);
pub(super) const NAME: Flag = flag("name", Kind::Text, "default", "name of this member");
pub(super) const INITIAL_CLUSTER: Flag = flag(
    "initial-cluster",
    Kind::Text,
    "",
    "all members, as name=url,...; default: only this member",
);
pub(super) const INITIAL_CLUSTER_TOKEN: Flag = flag(
    "initial-cluster-token",
    Kind::Text,
    "etcd-cluster",
    "token that distinguishes clusters with the same members",
);
pub(super) const INITIAL_ADVERTISE_PEER_URLS: Flag = flag(
    "initial-advertise-peer-urls",
    Kind::Text,
    "http://localhost:2380",
    "this member's URLs for other members",
);
pub(super) const PROFILE: Flag = flag(
    "profile",
    Kind::Text,
    "strict",
    "profile of the new cluster: strict or etcd",
);
pub(super) const BUMP_REVISION: Flag = flag(
    "bump-revision",
    Kind::Int,
    "0",
    "raise the revision by this much, beyond what clients have seen",
);
pub(super) const MARK_COMPACTED: Flag = flag(
    "mark-compacted",
    Kind::Bool,
    "false",
    "compact at the raised revision; --bump-revision needs it",
);

pub(super) const SNAPSHOT: Command = group(
    "snapshot",
    "Save, check and restore snapshots of Holdfast and etcd.",
    &[
        leaf(
            "save",
            "<filename>",
            Action::SnapshotSave,
            "Save a snapshot of one endpoint to a file.\n\
             That of the tenant default also has all other tenants, encrypted with the members' backup key.",
            &[],
        ),
        leaf(
            "status",
            "<filename>",
            Action::SnapshotStatus,
            "Verify a snapshot file and show its contents.\n\
             With -w simple: hash, revision, total keys, total size, version.\n\
             Other tenants are only listed, on standard error or in the JSON. `snapshot verify` checks them.",
            &[SERVER_PROGRAM],
        ),
        leaf(
            "verify",
            "<filename>",
            Action::SnapshotVerify,
            "Check that a snapshot file can be restored, and describe it.\n\
             The data directory of an etcd that has shut down can be named instead.",
            &[
                BACKUP_KEY_FILE,
                TENANT,
                EXCLUDE,
                SKIP_HASH_CHECK,
                SERVER_PROGRAM,
            ],
        ),
        leaf(
            "restore",
            "<filename>",
            Action::SnapshotRestore,
            "Create a member's data directory from a snapshot file: keys with their history, leases, users and roles.\n\
             The restored members form a new cluster. Run this once for each member, with the same file, --initial-cluster and\n\
             --initial-cluster-token. Then start each member with the same flags. A damaged file leaves nothing.\n\
             It can be of Holdfast or of etcd 3.4 and later, or be the data directory of an etcd that has shut down.\n\
             With --to-tenant, it fills a new tenant of a running cluster instead.",
            &[
                BACKUP_KEY_FILE,
                TENANT,
                EXCLUDE,
                flag(
                    "output",
                    Kind::Text,
                    "",
                    "only write the plain snapshot of --tenant to this new file",
                ),
                DATA_DIR,
                WAL_DIR,
                NAME,
                INITIAL_CLUSTER,
                INITIAL_CLUSTER_TOKEN,
                INITIAL_ADVERTISE_PEER_URLS,
                PROFILE,
                BUMP_REVISION,
                MARK_COMPACTED,
                flag(
                    "to-tenant",
                    Kind::Text,
                    "",
                    "restore into this new tenant of the running cluster, with its root's credentials",
                ),
                RETRY_TIMEOUT,
                SKIP_HASH_CHECK,
                SERVER_PROGRAM,
            ],
        ),
    ],
);
