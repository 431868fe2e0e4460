//! The commands `console` and `status`.

use super::{Action, Command, leaf, switch};

pub(super) const CONSOLE: Command = leaf(
    "console",
    "",
    Action::Console,
    "Serve a web console for the cluster on this machine, until interrupted.\n\
     It prints a link that works once. The pages act with your certificate or login.",
    &[switch("open", "open the link in the default browser")],
);

pub(super) const STATUS: Command = leaf(
    "status",
    "",
    Action::Status,
    "Show whether all members and tenants are healthy.\n\
     Administrators of the platform see all tenants, disks and backups; other users see their own \
     tenant. The exit code is 0 if healthy, 8 with warnings, 1 with a critical problem, and 2 \
     without a connection.",
    &[],
);
