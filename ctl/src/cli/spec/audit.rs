//! Commands that read audit log files.

use super::{Action, Command, Flag, Kind, flag, group, leaf, short, switch};

pub(super) const OUTCOME: Flag = flag(
    "outcome",
    Kind::Text,
    "",
    "only requests with this outcome: ok, denied, failed or the name of a gRPC status code",
);
pub(super) const PRINCIPAL: Flag = flag(
    "principal",
    Kind::Text,
    "",
    "only requests made by this user; an empty name matches unauthenticated requests",
);
pub(super) const RPC: Flag = flag(
    "rpc",
    Kind::Text,
    "",
    "only calls of this RPC, such as KV/Put or Auth/*",
);
pub(super) const SINCE: Flag = flag(
    "since",
    Kind::Text,
    "",
    "only records at or after this time: 2026-01-31T12:30:00Z (UTC), or a prefix such as 2026-01-31",
);
pub(super) const UNTIL: Flag = flag(
    "until",
    Kind::Text,
    "",
    "only records up to this time; 2026-01 means the end of that month",
);

pub(super) const AUDIT: Command = group(
    "audit",
    "Read audit log files, without a server (Holdfast only).\n\
     A directory selects all audit logs in it. A log includes its rotated files;\n\
     grep and verify also read its retained logs.",
    &[
        leaf(
            "grep",
            "<file or directory>...",
            Action::AuditGrep,
            "Print the records that match all flags, unchanged: one JSON document per line.\n\
             --principal, --rpc and --tenant match a prefix if they end in *. Exits with 1 if no record matches.",
            &[
                flag(
                    "key-prefix",
                    Kind::Text,
                    "",
                    "only requests on keys with this prefix",
                ),
                OUTCOME,
                PRINCIPAL,
                RPC,
                SINCE,
                flag("tenant", Kind::Text, "", "only requests to this tenant"),
                UNTIL,
            ],
        ),
        leaf(
            "tail",
            "<file or directory>",
            Action::AuditTail,
            "Print the last records, unchanged: one JSON document per line.",
            &[
                short(
                    'f',
                    switch(
                        "follow",
                        "wait for new records and print them; follows rotation",
                    ),
                ),
                short(
                    'n',
                    flag("lines", Kind::Int, "10", "number of records to print first"),
                ),
            ],
        ),
        leaf(
            "verify",
            "<file or directory>...",
            Action::AuditVerify,
            "Check that no record was changed, added or removed.\n\
             Exits with 0 only if every line is in the hash chain and covered by a checkpoint signed with a key of --public-key.\n\
             In a log that is still being written, the lines after the last checkpoint are not signed yet.",
            &[
                switch(
                    "closed",
                    "require that the log was closed by a clean shutdown",
                ),
                flag(
                    "expect",
                    Kind::Text,
                    "",
                    "require that the log contains this checkpoint, as printed by an earlier verify",
                ),
                flag(
                    "public-key",
                    Kind::List,
                    "",
                    "file with the public keys of the nodes whose signatures are trusted, one per line",
                ),
            ],
        ),
    ],
);
