//! Commands for the backups that a server uploads continuously.

use super::snapshot::{
    BUMP_REVISION, DATA_DIR, INITIAL_ADVERTISE_PEER_URLS, INITIAL_CLUSTER, INITIAL_CLUSTER_TOKEN,
    MARK_COMPACTED, NAME, PROFILE, WAL_DIR,
};
use super::{Action, Command, Flag, Kind, SERVER_PROGRAM, flag, group, leaf, number};

const REVISION: Flag = number("revision", "this revision of --tenant; default: the newest");
const EXCLUDE: Flag = flag("exclude", Kind::List, "", "leave out these tenants");
const AT: Flag = flag(
    "at",
    Kind::Text,
    "",
    "the state at this second, such as 2026-01-31T23:59:59Z",
);

pub(super) const BACKUP: Command = Command {
    flags: &[
        flag(
            "backup-url",
            Kind::Text,
            "",
            "the server's --backup-url: file:///path or s3://bucket/prefix",
        ),
        flag(
            "backup-key-file",
            Kind::Text,
            "",
            "the server's --backup-key-file",
        ),
        flag(
            "timeline",
            Kind::Text,
            "",
            "the id of a timeline from `backup list`, if there are several",
        ),
        flag(
            "tenant",
            Kind::Text,
            "",
            "only this tenant, by name or UID; default: all",
        ),
        SERVER_PROGRAM,
    ],
    ..group(
        "backup",
        "List, check and restore the backups that a server uploads to --backup-url.\n\
         No server needs to run. Credentials for S3 come from the variables AWS_*.",
        &[
            leaf(
                "list",
                "",
                Action::Backup("list"),
                "List the timelines, with the revisions and times of their tenants.",
                &[],
            ),
            leaf(
                "verify",
                "",
                Action::Backup("verify"),
                "Download and check all that a restore with the same flags would need.",
                &[REVISION, AT, EXCLUDE],
            ),
            leaf(
                "restore",
                "",
                Action::Backup("restore"),
                "Create a member's data directory with all tenants, or with --tenant as the tenant default.\n\
                 Run this once for each member of the new cluster, as for `snapshot restore`.\n\
                 With --output, write one tenant as a snapshot file instead.",
                &[
                    REVISION,
                    AT,
                    EXCLUDE,
                    flag(
                        "output",
                        Kind::Text,
                        "",
                        "snapshot file to create; needs --tenant if there are several",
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
                        "ignore-other-restores",
                        Kind::Bool,
                        "false",
                        "only read this timeline; cluster id and revisions may repeat",
                    ),
                ],
            ),
        ],
    )
};
