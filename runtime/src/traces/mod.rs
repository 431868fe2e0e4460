//! Where the time of a request goes, and its trace context.
//!
//! Each unary call runs with a [`Timeline`], in which the code that waits or works for it notes the
//! current [`Phase`]. The server logs the result if the call was slow, and exports it as a trace
//! if it was sampled.
//!
//! The phases of a call add up to its duration, also if it is cancelled.

mod activity;
mod context;
mod timeline;

pub use activity::{BusyClock, MemberActivity};
pub use context::TraceContext;
pub use timeline::{
    CallSizes, Phase, Timeline, Timings, count, during, enter, enter_log, leave_log,
};
