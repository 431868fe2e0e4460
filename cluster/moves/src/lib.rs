//! The decisions of both sides of a tenant's move between clusters (`docs/internals/moves.md`).
//!
//! The crate is synchronous, and must not know of threads, sockets or settings. It reaches its own
//! cluster and the time through a [`Leader`], and the other cluster through a [`Link`]. So the
//! simulator runs the same code as the server.

mod error;
mod follow_up;
mod leader;
mod level;
mod orders;
mod risks;
mod source;
mod target;

pub use error::MoveError;
pub use follow_up::{FollowUp, MoveProblem};
pub use leader::{Event, Leader, Link, PendingResponse};
pub use level::check_levels;
pub use orders::{
    FORCED_WARNING, check_movable, check_quarantine, confirm_moved, forced_step, inquiry,
};
pub use risks::{Assessment, Risk};
pub use source::send;
pub use target::receive;
