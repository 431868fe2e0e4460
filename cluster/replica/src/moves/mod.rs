//! The decisions of both sides of a tenant's move between clusters (`docs/internals/moves.md`).
//!
//! The *source* cluster copies the tenant to the *target* while it still serves. It then *fences*
//! the tenant, which stops serving, and sends the last changes. Finally the target *opens* its copy
//! for clients. At most one side serves at any time.
//!
//! The module is synchronous, and must not know of threads, sockets or settings. It reaches its own
//! cluster and the time through a [`Leader`], and the other cluster through a [`Link`]. So the
//! simulator runs the same code as the server.

mod error;
mod follow_up;
mod leader;
mod level;
mod orders;
mod restore;
mod risks;
mod source;
mod target;

pub use error::MoveError;
pub use follow_up::{FollowUp, MoveProblem};
pub use leader::{Departure, Event, Leader, Link, PendingResponse};
pub use level::{check_levels, target_protections};
pub use orders::{
    FORCED_WARNING, check_movable, check_quarantine, confirm_moved, forced_step, inquiry,
};
pub use restore::SiteRestore;
pub use risks::{Assessment, Risk};
pub use source::send;
pub use target::receive;
