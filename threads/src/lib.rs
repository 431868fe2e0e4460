//! How threads share the CPU: priorities, and yielding during long work.

mod cpu_time;
mod cpu_yielder;
mod priority;
mod yield_points;

pub use cpu_time::thread_time;
pub use cpu_yielder::{CpuYielder, with_cpu_yields};
pub use priority::{Priority, lower_thread_priority};
pub use yield_points::{ByteSteps, rare_yield_point, with_yield_points, yield_point};
