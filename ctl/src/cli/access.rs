//! Commands for authentication, users, roles, token keys and the profile.

use std::{num::NonZeroU64, path::PathBuf, time::Duration};

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};

use super::keys::KeyRange;
use crate::go_syntax::parse_duration;

#[derive(Subcommand)]
pub(crate) enum AuthCommand {
    /// Disable authentication.
    ///
    /// Every client then has full access.
    Disable,
    /// Enable authentication.
    ///
    /// Every client must then authenticate, and its roles decide what it can access. The user
    /// `root` must exist. It is granted the role `root` if it does not have it yet.
    Enable,
    /// Show whether authentication is enabled, and the auth revision.
    Status,
}

#[derive(Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user.
    ///
    /// Prompts for the password if it is not on the command line.
    ///
    /// With --new-user-password, --no-password or --password-hash-file, the whole argument is the
    /// name, including colons.
    Add(UserAddArgs),
    /// Delete a user.
    Delete { name: String },
    /// Show the roles of a user.
    Get {
        name: String,
        /// Also show the permissions of the roles.
        #[arg(long)]
        detail: bool,
    },
    /// Grant a role to a user.
    GrantRole { name: String, role: String },
    /// Show or change the limits of a user: weight, units-per-second, quota-bytes.
    ///
    /// A user without a value of its own has the largest of its roles.
    Limit(LimitArgs),
    /// List all users.
    List,
    /// Change the password of a user.
    ///
    /// Users may change their own.
    Passwd {
        name: String,
        /// Prompt for the password twice; with =false, read it from one line of standard input;
        /// default: true.
        #[arg(long, default_value_t = true)]
        interactive: bool,
    },
    /// Revoke a role from a user.
    RevokeRole { name: String, role: String },
}

#[derive(Args)]
pub(crate) struct UserAddArgs {
    #[arg(value_name = "NAME[:PASSWORD]")]
    pub(crate) name: String,
    /// Prompt for the password twice; with =false, read it from one line of standard input;
    /// default: true.
    #[arg(long, default_value_t = true)]
    pub(crate) interactive: bool,
    /// Password of the new user.
    #[arg(long, value_name = "PASSWORD", default_value_t)]
    pub(crate) new_user_password: String,
    /// Add a user without a password, who authenticates with a certificate.
    #[arg(long)]
    pub(crate) no_password: bool,
    /// File with a bcrypt or argon2id hash of the password, to import a user from another system.
    #[arg(long, value_name = "FILE", default_value_t)]
    pub(crate) password_hash_file: String,
}

#[derive(Args)]
pub(crate) struct LimitArgs {
    pub(crate) name: String,
    /// Such as weight=50 or quota-bytes=2Gi.
    #[arg(value_name = "LIMIT=VALUE")]
    pub(crate) limits: Vec<String>,
    /// Name of a limit to remove. Can be repeated.
    #[arg(long, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    pub(crate) reset: Vec<String>,
}

#[derive(Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role.
    Add { name: String },
    /// Delete a role, and revoke it from all users.
    Delete { name: String },
    /// Show the permissions of a role.
    Get { name: String },
    /// Grant a role a permission on a key, or on the range from key up to but not including range
    /// end.
    GrantPermission(GrantArgs),
    /// Show or change the limits of a role: weight, units-per-second, quota-bytes.
    ///
    /// They apply to each of its users separately.
    Limit(LimitArgs),
    /// List all roles.
    List,
    /// Revoke a permission from a role.
    ///
    /// Key and range end must match those of the grant.
    RevokePermission {
        role: String,
        #[command(flatten)]
        keys: KeyRange,
    },
}

// etcdctl ignores further arguments, but a permission must be exactly what the user intended.
#[derive(Args)]
pub(crate) struct GrantArgs {
    pub(crate) role: String,
    #[command(flatten)]
    pub(crate) permission: PermissionArgs,
}

#[derive(Args)]
pub(crate) struct PermissionArgs {
    /// One of read, write and readwrite.
    #[arg(value_name = "TYPE")]
    pub(crate) kind: String,
    #[command(flatten)]
    pub(crate) keys: KeyRange,
}

#[derive(Subcommand)]
pub(crate) enum AccessCommand {
    /// Print the roles, users and issuers of your tenant, without passwords.
    Export,
    /// Show what apply would change, and the auth revision.
    ///
    /// The exit code is 0 without differences, and 9 with differences.
    Diff(AccessFileArgs),
    /// Create or replace the roles, users and issuers of a file in one atomic change.
    Apply {
        #[command(flatten)]
        args: AccessFileArgs,
        /// Refuse changes unless the auth revision is still this one, which diff prints.
        #[arg(long, value_name = "N")]
        auth_revision: Option<NonZeroU64>,
    },
}

#[derive(Args)]
pub(crate) struct CanIArgs {
    #[command(flatten)]
    pub(crate) permission: PermissionArgs,
    /// Ask about this user; needs the role root or holdfast:auditor.
    #[arg(long = "as", value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) as_user: Option<String>,
}

#[derive(Args)]
pub(crate) struct AccessFileArgs {
    /// The YAML file; - for standard input.
    #[arg(short, long, required = true)]
    pub(crate) file: Vec<PathBuf>,
    /// Delete the roles, users and issuers that are not in the file.
    #[arg(long)]
    pub(crate) prune: bool,
}

#[derive(Subcommand)]
pub(crate) enum TokenKeyCommand {
    /// List the keys whose tokens are accepted.
    ///
    /// A key that is in use has no time at which it retires.
    List,
    /// Sign new tokens with a new key.
    Rotate {
        /// How long tokens signed with the previous keys stay valid; 0s for until they expire.
        #[arg(long, value_parser = parse_duration, default_value = "0s")]
        overlap: Duration,
    },
}

#[derive(Subcommand)]
pub(crate) enum EncryptionCommand {
    /// Show the keys of all members, and check that their root keys are available.
    Status,
    /// Make all members use the current key of their first key source.
    ///
    /// Create that key first: as the first line of each member's key file, or in the key service.
    /// No member restarts, and no data is rewritten.
    Rotate,
}

#[derive(Subcommand)]
pub(crate) enum ProfileCommand {
    /// Change the profile of a cluster from etcd to strict.
    ///
    /// --endpoints must list all members. If a precondition is not met, prints it and changes
    /// nothing. The change cannot be undone.
    Upgrade {
        /// Only print unmet preconditions and what would change.
        #[arg(long)]
        check: bool,
    },
}
