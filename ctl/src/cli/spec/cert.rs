//! The commands of `cert`.

use super::{Action, Command, Flag, Kind, flag, group, leaf, switch};

/// The subcommands of `cert`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertAction {
    CreateCa,
    CreateServer,
    CreatePeer,
    CreateClient,
    Show,
}

const OUT: Flag = flag("out", Kind::Text, "certs", "directory for the files");
const CA_DIR: Flag = flag(
    "ca-dir",
    Kind::Text,
    "",
    "directory of the CAs and their keys; default: that of --out",
);
const VALIDITY: Flag = flag(
    "validity",
    Kind::Duration,
    "8760h",
    "how long a certificate is valid, at most as long as its CA",
);
const RENEW: Flag = switch("renew", "replace certificates and keys that exist");
const MEMBERS: &str = "<name>=<host>[,<host>...]...";

pub(super) const CERT: Command = group(
    "cert",
    "Create and show certificates (Holdfast only).",
    &[
        leaf(
            "create-ca",
            "",
            Action::Cert(CertAction::CreateCa),
            "Create the CAs of a cluster, its backup key, and root's certificate.\n\
             There is one CA for the client listeners, one for clients and one for members. \
             Existing files are never replaced. No `cert` command needs a server.\n\
             With --tenant, create another client CA for that tenant instead, and a certificate \
             of its root. `tenant set-client-ca` then replaces the old CA.",
            &[
                OUT,
                flag(
                    "root-validity",
                    Kind::Duration,
                    "8760h",
                    "how long root's certificate is valid",
                ),
                flag("tenant", Kind::Text, "", "name of the tenant; needs --out"),
                flag(
                    "validity",
                    Kind::Duration,
                    "87600h",
                    "how long the CAs of a cluster are valid",
                ),
            ],
        ),
        leaf(
            "create-server",
            MEMBERS,
            Action::Cert(CertAction::CreateServer),
            "Create the certificates that members show to clients.\n\
             Each member gets a folder with its name. The hosts are the names and IP addresses \
             that clients use; *.example is a wildcard, and localhost is always included. \
             With --renew, a name without hosts keeps those that it has.",
            &[CA_DIR, OUT, RENEW, VALIDITY],
        ),
        leaf(
            "create-peer",
            MEMBERS,
            Action::Cert(CertAction::CreatePeer),
            "Create the certificates that members show to each other.\n\
             Each member gets a folder with its name, and its settings in holdfast.env. Name all \
             members of a new cluster in one command. The first host of each is the one in its \
             URL. With --renew, a name without hosts keeps those that it has.",
            &[
                CA_DIR,
                flag(
                    "install-dir",
                    Kind::Text,
                    "/etc/holdfast",
                    "where a member's files will be on its machine, for holdfast.env",
                ),
                OUT,
                RENEW,
                VALIDITY,
            ],
        ),
        leaf(
            "create-client",
            "<user>...",
            Action::Cert(CertAction::CreateClient),
            "Create certificates for users.\n\
             The files are client-<user>.crt and client-<user>.key. With --tenant, --user and \
             --out, it signs with the CA that `tenant create --out` has written.",
            &[
                CA_DIR,
                switch(
                    "no-user",
                    "create client-anyone.crt, for clients that log in with a password",
                ),
                OUT,
                RENEW,
                flag(
                    "tenant",
                    Kind::Text,
                    "",
                    "name of the tenant, which must be that in the CA's subject",
                ),
                flag("user", Kind::Text, "", "name of the user"),
                VALIDITY,
            ],
        ),
        leaf(
            "show",
            "<file>...",
            Action::Cert(CertAction::Show),
            "Show whom certificates identify, and when they end.\n\
             It reads the files, and does not verify who has signed them.",
            &[],
        ),
    ],
);
