//! Commands for keys, watches, leases and locks.

use std::ffi::OsString;

use clap::{Args, Parser, Subcommand};

use super::pflag::ignored_arguments;

/// A request in a transaction.
#[derive(Parser)]
pub(crate) enum TxnLine {
    Get(GetArgs),
    Put(PutArgs),
    Del(DelArgs),
}

#[derive(Args)]
pub(crate) struct KeyRange {
    pub(crate) key: OsString,
    /// The end of the range, which is not included.
    pub(crate) range_end: Option<OsString>,
    /// All keys that start with the given key.
    #[arg(long)]
    pub(crate) prefix: bool,
    /// All keys greater than or equal to the given key.
    #[arg(long)]
    pub(crate) from_key: bool,
}

#[derive(Args)]
#[command(arg = ignored_arguments())]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) range: KeyRange,
    /// Either l for linearizable, s for serializable.
    #[arg(long, default_value = "l")]
    pub(crate) consistency: String,
    /// Return only the number of keys (with -w fields).
    #[arg(long)]
    pub(crate) count_only: bool,
    /// Return keys without values.
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Maximum number of keys to return; 0 for no limit.
    #[arg(long, default_value_t)]
    pub(crate) limit: i64,
    /// Only keys created at or before this revision.
    #[arg(long, default_value_t)]
    pub(crate) max_create_rev: i64,
    /// Only keys last changed at or before this revision.
    #[arg(long, default_value_t)]
    pub(crate) max_mod_rev: i64,
    /// Only keys created at or after this revision.
    #[arg(long, default_value_t)]
    pub(crate) min_create_rev: i64,
    /// Only keys last changed at or after this revision.
    #[arg(long, default_value_t)]
    pub(crate) min_mod_rev: i64,
    /// ASCEND or DESCEND.
    #[arg(long, default_value_t)]
    pub(crate) order: String,
    /// Print values without keys (with -w simple).
    #[arg(long)]
    pub(crate) print_value_only: bool,
    /// Read as of this revision.
    #[arg(long, default_value_t)]
    pub(crate) rev: i64,
    /// CREATE, KEY, MODIFY, VALUE or VERSION.
    #[arg(long, default_value_t)]
    pub(crate) sort_by: String,
    /// Stream the response in chunks, for large ranges.
    #[arg(long)]
    pub(crate) stream: bool,
}

#[derive(Args)]
#[command(arg = ignored_arguments())]
pub(crate) struct PutArgs {
    pub(crate) key: OsString,
    pub(crate) value: Option<OsString>,
    /// Keep the current lease of the key.
    #[arg(long)]
    pub(crate) ignore_lease: bool,
    /// Keep the current value of the key.
    #[arg(long)]
    pub(crate) ignore_value: bool,
    /// Attach the key to this lease (an id in hexadecimal).
    #[arg(long, default_value = "0")]
    pub(crate) lease: String,
    /// Also return the key-value pair before the change.
    #[arg(long)]
    pub(crate) prev_kv: bool,
}

#[derive(Args)]
pub(crate) struct DelArgs {
    #[command(flatten)]
    pub(crate) keys: KeyRange,
    /// Also return the key-value pair before the change.
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Confirm that [key, range_end) is a range; deletes without a 2 s pause.
    #[arg(long)]
    pub(crate) range: bool,
}

/// The arguments of `watch`, also in a line of an interactive watch.
#[derive(Parser)]
pub(crate) struct WatchArgs {
    pub(crate) key: Option<OsString>,
    pub(crate) range_end: Option<OsString>,
    /// The command to run for each event, with its arguments.
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
    /// Read lines `watch ...` and `progress` from standard input.
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// All keys that start with the given key.
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Also return the key-value pair before the change.
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Also print progress notifications while there are no events.
    #[arg(long)]
    pub(crate) progress_notify: bool,
    /// Start at this revision.
    #[arg(long, default_value_t)]
    pub(crate) rev: i64,
}

#[derive(Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grant a lease with this TTL in seconds.
    Grant { ttl: String },
    /// Revoke a lease and delete its keys.
    Revoke { id: String },
    /// Show the remaining TTL of a lease.
    Timetolive {
        id: String,
        /// Also list the keys attached to the lease.
        #[arg(long)]
        keys: bool,
    },
    /// List all leases.
    #[command(arg = ignored_arguments())]
    List,
    /// Renew a lease until it is revoked or expires.
    KeepAlive {
        id: String,
        /// Renew the lease once and exit.
        #[arg(long)]
        once: bool,
    },
}

#[derive(Args)]
pub(crate) struct LockArgs {
    pub(crate) name: OsString,
    /// The command with its arguments. Write -- before it if it has flags.
    pub(crate) command: Vec<OsString>,
    /// Seconds after which the lock ends if it is not renewed.
    #[arg(long, default_value_t = 10)]
    pub(crate) ttl: i64,
}

#[derive(Args)]
pub(crate) struct ElectArgs {
    pub(crate) name: OsString,
    pub(crate) proposal: Option<OsString>,
    /// Print each leader instead.
    #[arg(short, long)]
    pub(crate) listen: bool,
    /// Seconds after which a candidacy ends if it is not renewed.
    #[arg(long, default_value_t = 60)]
    pub(crate) ttl: i64,
}
