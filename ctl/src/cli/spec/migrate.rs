//! Commands to move a running etcd or tenant into a new tenant or cluster.

use super::{Action, Command, Flag, Kind, MigrateStep, flag, group, leaf, switch};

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
                 It first checks for what would fail or stay behind. Run it again after an interruption.",
                &[
                    switch(
                        "accept-missing-users",
                        "begin although the source's clients bring no users to the target",
                    ),
                    switch(
                        "leave-v2-keys",
                        "begin although keys of etcd's v2 store may stay behind",
                    ),
                ],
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
                "Compare both sides key by key, fence the source, take the last changes, and open the target for writes.\n\
                 An etcd is fenced with the alarm CORRUPT, and must be stopped afterwards.",
                &[
                    flag(
                        "observe",
                        Kind::Duration,
                        "10s",
                        "time to look for late writes and renewals at an etcd or an unfenced source",
                    ),
                    switch(
                        "no-fence",
                        "leave the source writable, and accept that its later writes are lost",
                    ),
                    flag(
                        "quiet-period",
                        Kind::Duration,
                        "1s",
                        "with --no-fence: time without a change of the source, after which the target is opened",
                    ),
                    flag(
                        "wait",
                        Kind::Duration,
                        "30s",
                        "with --no-fence: give up if the source is still written after this time",
                    ),
                ],
            ),
            leaf(
                "unfence",
                "",
                Action::Migrate(MigrateStep::Unfence),
                "Let a fenced source accept writes again. Here, the global flags name the source.",
                &[switch(
                    "target-is-abandoned",
                    "confirm that no client will use the target",
                )],
            ),
        ],
    )
};
