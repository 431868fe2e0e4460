//! Commands to move a running etcd or tenant into a new tenant or cluster.

use super::{Action, Command, Flag, Kind, MigrateStep, flag, group, leaf};

pub(super) const RETRY_TIMEOUT: Flag = flag(
    "retry-timeout",
    Kind::Duration,
    "5m",
    "give up when a cluster has not answered for this long",
);

const fn text(name: &'static str, about: &'static str) -> Flag {
    flag(name, Kind::Text, "", about)
}

pub(super) const MIGRATE: Command = Command {
    flags: &[
        flag("from", Kind::List, "", "endpoints of the source"),
        text(
            "from-cacert",
            "PEM file of the CAs that sign the source's server certificates",
        ),
        text(
            "from-cert",
            "PEM file of the client certificate for the source",
        ),
        text("from-key", "PEM file of that certificate's key"),
        flag(
            "from-user",
            Kind::Secret,
            "",
            "authenticate to the source as name[:password]; the password is not remembered",
        ),
        text(
            "to-tenant",
            "refuse credentials that belong to another tenant",
        ),
        text(
            "strip-prefix",
            "move only the keys with this prefix, and remove it",
        ),
        text("dest-prefix", "put this before each key in the target"),
        text(
            "state-dir",
            "directory for the snapshot and the flags of start; default: holdfast-migrate-<tenant>",
        ),
        RETRY_TIMEOUT,
    ],
    ..group(
        "migrate",
        "Move a running etcd, or a tenant, into a new tenant or cluster, with the same revisions.\n\
         The global flags name the target, with the credentials of its root. The source needs root, too.",
        &[
            leaf(
                "start",
                "",
                Action::Migrate(MigrateStep::Start),
                "Copy the source, and then follow it until the migration is finished.\n\
                 Clients of the target can read after the copy. Run it again after an interruption.",
                &[],
            ),
            leaf(
                "status",
                "",
                Action::Migrate(MigrateStep::Status),
                "Show the revisions of both sides, the delay, the rate and an estimate.",
                &[],
            ),
            leaf(
                "finish",
                "",
                Action::Migrate(MigrateStep::Finish),
                "Compare both sides key by key, take the last changes, and open the target for writes.\n\
                 Stop the source's writers first, or point them to the target.",
                &[
                    flag(
                        "quiet-period",
                        Kind::Duration,
                        "1s",
                        "time without a change of the source, after which the target is opened",
                    ),
                    flag(
                        "wait",
                        Kind::Duration,
                        "30s",
                        "give up if the source is still written after this time",
                    ),
                ],
            ),
        ],
    )
};
