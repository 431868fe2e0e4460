//! Commands for tenants and their client certificates.

use super::audit::{OUTCOME, PRINCIPAL, RPC, SINCE, UNTIL};
use super::{Action, Command, Flag, Kind, TenantAction, flag, group, leaf, switch};

const LIMIT: Flag = flag(
    "limit",
    Kind::List,
    "",
    "limit as name=integer: bytes (of all data), keys, value-bytes, request-bytes, txn-operations, leases, watches, streams, \
     connections, users, roles, requests-per-second, units-per-second, weight, user-quota-bytes. Can be repeated",
);

const ACCEPT_PLATFORM_CA: Flag = switch(
    "accept-platform-ca",
    "let the server's --trusted-ca-file name users of the tenant, too",
);
const CA_KEY: Flag = flag(
    "ca-key",
    Kind::List,
    "",
    "key file of a CA, to issue its proof here. The key is not sent. Can be repeated",
);
const UID: Flag = flag(
    "uid",
    Kind::Text,
    "",
    "UID of your tenant, from your own records. Required for a tenant that is in use",
);
const LOCK_OUT: Flag = switch(
    "force",
    "also lock out your own certificate. The connection may then close before the response",
);
const PROOF: Flag = flag(
    "proof",
    Kind::List,
    "",
    "PEM file with the proof of a CA: see `tenant consent`. Can be repeated",
);

const ROLLBACK: Command = leaf(
    "rollback",
    "<tenant name>",
    Action::TenantRollback,
    "Replace all keys of your own tenant by those of a backup. Only the tenant's administrators can do this.\n\
     The revision rises, all leases end, and watchers must list again. An interruption leaves the old or the new keys.",
    &[
        flag(
            "snapshot",
            Kind::Text,
            "",
            "a snapshot of the tenant, or of the platform",
        ),
        flag(
            "backup-url",
            Kind::Text,
            "",
            "the server's --backup-url; needs --at or --revision",
        ),
        flag(
            "backup-key-file",
            Kind::Text,
            "",
            "the server's --backup-key-file",
        ),
        flag(
            "at",
            Kind::Text,
            "",
            "the state at this second, such as 2026-01-31T23:59:59Z",
        ),
        super::number("revision", "the state at this revision"),
        flag(
            "timeline",
            Kind::Text,
            "",
            "the id of a timeline from `backup list`, if there are several",
        ),
        switch(
            "with-users",
            "afterwards, also replace all users and roles but root",
        ),
        super::migrate::RETRY_TIMEOUT,
        super::SERVER_PROGRAM,
    ],
);

pub(super) const TENANT: Command = group(
    "tenant",
    "Manage tenants, each with its own keys, users and limits (Holdfast only).",
    &[
        leaf(
            "audit",
            "",
            Action::Tenant(TenantAction::Audit),
            "Print the audit records of your own tenant from the member that answers, one JSON document per line.\n\
             Only the tenant's administrators can do this.",
            &[OUTCOME, PRINCIPAL, RPC, SINCE, UNTIL],
        ),
        leaf(
            "consent",
            "<challenge> <PEM file>",
            Action::Tenant(TenantAction::Consent),
            "Show what the owner of a CA consents to if the CAs in the file are registered. This needs no server.\n\
             `tenant get` shows the challenge. The proof of consent is a client certificate of the CA with the shown common name.\n\
             With --ca-key, the output is that certificate, for --proof, and the text goes to standard error.",
            &[ACCEPT_PLATFORM_CA, CA_KEY, UID],
        ),
        leaf(
            "create",
            "<tenant name>",
            Action::Tenant(TenantAction::Create),
            "Create a tenant. Authentication is enabled in it. Its only user is `root`, who has no password.\n\
             With --out, also creates a client CA for the tenant and a client certificate of its `root`, and writes to the directory:\n  \
             client-ca.crt, client-ca.key  the CA. The server gets only its certificate. `cert create-client` signs with its key\n  \
             client.crt, client.key        the client certificate of `root`\n  \
             server-ca.crt                 the CAs of --cacert\n  \
             etcdctl.env                   variables for etcdctl and holdfastctl, to be read by a shell\n  \
             kube-apiserver.flags          flags for a Kubernetes API server\n\
             With --client-ca but no --ca-key, the tenant accepts no client until `tenant register-client-ca`.\n\
             Without --out and --client-ca, the tenant accepts certificates of the platform's CA that have its UID in their URI.",
            &[
                ACCEPT_PLATFORM_CA,
                CA_KEY,
                flag(
                    "client-ca",
                    Kind::Text,
                    "",
                    "PEM file of existing CAs whose client certificates belong to the tenant",
                ),
                LIMIT,
                flag(
                    "out",
                    Kind::Text,
                    "",
                    "directory for a new client CA and the files above, which must not exist yet",
                ),
            ],
        ),
        leaf(
            "delete",
            "<tenant name>",
            Action::Tenant(TenantAction::Delete),
            "Delete a tenant. Until its grace period ends, `tenant undelete` restores it.",
            &[
                switch("force", "also delete a tenant that has keys"),
                flag(
                    "grace",
                    Kind::Duration,
                    "24h",
                    "how long the tenant can be restored; with 0s, its data is lost at once",
                ),
            ],
        ),
        leaf(
            "get",
            "[tenant name]",
            Action::Tenant(TenantAction::Get),
            "Show a tenant, by default your own: its UID, state, limits, CAs and usage. -w json has the CAs in PEM.",
            &[],
        ),
        leaf(
            "list",
            "",
            Action::Tenant(TenantAction::List),
            "List all tenants, ordered by name.\n\
             With -w simple: name and state, with a space between them, for `while read -r name state`.\n\
             The state is active, read-only, frozen or deleted.",
            &[],
        ),
        leaf(
            "register-client-ca",
            "<tenant name> <PEM file>",
            Action::Tenant(TenantAction::RegisterClientCa),
            "Register the first client CAs of a new tenant, or renew CAs that have all expired.\n\
             This is for administrators of the platform. Each CA needs --ca-key or --proof. A renewed CA must keep its key and subject.",
            &[ACCEPT_PLATFORM_CA, CA_KEY, PROOF],
        ),
        leaf(
            "rename",
            "<tenant name> <new name>",
            Action::Tenant(TenantAction::Rename),
            "Rename a tenant. Its keys, users and CAs stay.",
            &[],
        ),
        leaf(
            "resume",
            "<tenant name>",
            Action::Tenant(TenantAction::Resume),
            "Serve all requests of a suspended tenant again.",
            &[],
        ),
        ROLLBACK,
        leaf(
            "suspend",
            "<tenant name>",
            Action::Tenant(TenantAction::Suspend),
            "Refuse requests of a tenant until `tenant resume`.",
            &[flag(
                "mode",
                Kind::Text,
                "frozen",
                "frozen refuses all requests, read-only those that change something",
            )],
        ),
        leaf(
            "set-client-ca",
            "<PEM file>",
            Action::Tenant(TenantAction::SetClientCa),
            "Replace the client CAs of your own tenant. Only its administrators can do this, not those of the platform:\n\
             whoever chooses the CA can act as any user. To change a CA without a pause, first give both in one file.\n\
             Each CA with a new key or subject needs --ca-key or --proof.",
            &[ACCEPT_PLATFORM_CA, CA_KEY, LOCK_OUT, PROOF],
        ),
        leaf(
            "undelete",
            "<tenant name>",
            Action::Tenant(TenantAction::Undelete),
            "Restore a deleted tenant within its grace period.",
            &[],
        ),
        leaf(
            "update",
            "<tenant name>",
            Action::Tenant(TenantAction::Update),
            "Change the limits of a tenant, or with the name default-limits those of all tenants that have none of their own.",
            &[
                LIMIT,
                flag(
                    "reset-limit",
                    Kind::List,
                    "",
                    "name of a limit to reset to its default. Can be repeated",
                ),
            ],
        ),
        leaf(
            "usage",
            "[tenant name]",
            Action::Tenant(TenantAction::Usage),
            "Show what one tenant or all tenants use, on the member that answers.\n\
             With -w simple: name, keys, size, revision, leases, watch streams, users, connections, requests, received, sent, units.\n\
             The last four count from the start of the member on.",
            &[],
        ),
    ],
);

pub(super) const TOP: Command = leaf(
    "top",
    "",
    Action::Top,
    "Show who uses what on one member now, by tenant and by user, until interrupted (Holdfast only).\n\
     Administrators of the platform see all tenants, those of a tenant their own.",
    &[
        flag("interval", Kind::Duration, "2s", "time between two updates"),
        switch("once", "print once and exit"),
        flag("rows", Kind::Int, "15", "maximum rows in each table"),
        flag(
            "sort",
            Kind::Text,
            "units",
            "units, requests, memory, watches or leases",
        ),
    ],
);
