//! How threads share the CPU: priorities, and yielding during long work.

mod cpu_time;
mod cpu_yielder;
mod priority;

pub use cpu_time::thread_time;
pub use cpu_yielder::CpuYielder;
pub use priority::lower_thread_priority;
