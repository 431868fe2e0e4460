//! Commands for authentication, users, roles, token keys and the profile.

use super::{Action, Command, Flag, Kind, flag, group, leaf, switch};

const INTERACTIVE: Flag = flag(
    "interactive",
    Kind::Bool,
    "true",
    "prompt for the password twice; with =false, read it from one line of standard input",
);

const RESET: Flag = flag(
    "reset",
    Kind::List,
    "",
    "name of a limit to remove. Can be repeated",
);

pub(super) const AUTH: Command = group(
    "auth",
    "Authentication. While it is disabled, every client has full access.",
    &[
        leaf(
            "disable",
            "",
            Action::AuthDisable,
            "Disable authentication. Every client then has full access.",
            &[],
        ),
        leaf(
            "enable",
            "",
            Action::AuthEnable,
            "Enable authentication. Every client must then authenticate, and its roles decide what it can access.\n\
             The user `root` must exist. It is granted the role `root` if it does not have it yet.",
            &[],
        ),
        leaf(
            "status",
            "",
            Action::AuthStatus,
            "Show whether authentication is enabled, and the auth revision.",
            &[],
        ),
    ],
);

pub(super) const USER: Command = group(
    "user",
    "Manage users.",
    &[
        leaf(
            "add",
            "<user name or user:password>",
            Action::UserAdd,
            "Add a user. Prompts for the password if it is not on the command line.\n\
             With --new-user-password, --no-password or --password-hash-file, the whole argument is the name, including colons.",
            &[
                INTERACTIVE,
                flag(
                    "new-user-password",
                    Kind::Secret,
                    "",
                    "password of the new user",
                ),
                switch(
                    "no-password",
                    "add a user without a password, who authenticates with a certificate",
                ),
                flag(
                    "password-hash-file",
                    Kind::Text,
                    "",
                    "file with a bcrypt or argon2id hash of the password, to import a user from another system",
                ),
            ],
        ),
        leaf(
            "delete",
            "<user name>",
            Action::UserDelete,
            "Delete a user.",
            &[],
        ),
        leaf(
            "get",
            "<user name>",
            Action::UserGet,
            "Show the roles of a user.",
            &[switch("detail", "also show the permissions of the roles")],
        ),
        leaf(
            "grant-role",
            "<user name> <role name>",
            Action::UserGrantRole,
            "Grant a role to a user.",
            &[],
        ),
        leaf(
            "limit",
            "<user name> [limit=value]...",
            Action::UserLimit,
            "Show or change the limits of a user: weight, units-per-second, quota-bytes (Holdfast only).\n\
             A user without a value of its own has the largest of its roles.\n\
             With -w simple: limit, own value, effective value, used.",
            &[RESET],
        ),
        leaf("list", "", Action::UserList, "List all users.", &[]),
        leaf(
            "passwd",
            "<user name>",
            Action::UserPasswd,
            "Change the password of a user. Users may change their own.",
            &[INTERACTIVE],
        ),
        leaf(
            "revoke-role",
            "<user name> <role name>",
            Action::UserRevokeRole,
            "Revoke a role from a user.",
            &[],
        ),
    ],
);

const FROM_KEY: Flag = switch(
    "from-key",
    "all keys greater than or equal to the given key",
);
const PREFIX: Flag = switch("prefix", "all keys that start with the given key");

pub(super) const ROLE: Command = group(
    "role",
    "Manage roles, which are named sets of permissions on keys.",
    &[
        leaf("add", "<role name>", Action::RoleAdd, "Add a role.", &[]),
        leaf(
            "delete",
            "<role name>",
            Action::RoleDelete,
            "Delete a role, and revoke it from all users.",
            &[],
        ),
        leaf(
            "get",
            "<role name>",
            Action::RoleGet,
            "Show the permissions of a role.",
            &[],
        ),
        leaf(
            "grant-permission",
            "<role name> <read|write|readwrite> <key> [endkey]",
            Action::RoleGrantPermission,
            "Grant a role a permission on a key, or on the range from key up to but not including endkey.",
            &[FROM_KEY, PREFIX],
        ),
        leaf(
            "limit",
            "<role name> [limit=value]...",
            Action::RoleLimit,
            "Show or change the limits of a role: weight, units-per-second, quota-bytes (Holdfast only).\n\
             They apply to each of its users separately.\n\
             With -w simple: limit, own value, effective value, used.",
            &[RESET],
        ),
        leaf("list", "", Action::RoleList, "List all roles.", &[]),
        leaf(
            "revoke-permission",
            "<role name> <key> [endkey]",
            Action::RoleRevokePermission,
            "Revoke a permission from a role. Key and endkey must match those of the grant.",
            &[FROM_KEY, PREFIX],
        ),
    ],
);

pub(super) const TOKEN_KEY: Command = group(
    "token-key",
    "Manage the keys that sign tokens (Holdfast only).",
    &[
        leaf(
            "list",
            "",
            Action::TokenKeyList,
            "List the keys whose tokens are accepted.\n\
             With -w simple: key ID, member ID, creation time, expiry (- while the key is in use).",
            &[],
        ),
        leaf(
            "rotate",
            "",
            Action::TokenKeyRotate,
            "Sign new tokens with a new key.",
            &[flag(
                "overlap",
                Kind::Duration,
                "0s",
                "how long tokens signed with the previous keys stay valid; 0s for until they expire",
            )],
        ),
    ],
);

pub(super) const PROFILE: Command = group(
    "profile",
    "Manage the security profile of a cluster (Holdfast only).",
    &[leaf(
        "upgrade",
        "",
        Action::ProfileUpgrade,
        "Change the profile of a cluster from etcd to strict. --endpoints must list all members.\n\
         If a precondition is not met, prints it and changes nothing. The change cannot be undone.",
        &[flag(
            "check",
            Kind::Bool,
            "false",
            "only print unmet preconditions and what would change",
        )],
    )],
);
