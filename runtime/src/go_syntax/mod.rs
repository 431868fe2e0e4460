//! Text formats that etcd and etcdctl inherit from Go: quoted strings, durations, numbers, sizes.

mod duration;
mod integer;
mod quote;
mod size;

pub use duration::{DurationError, format_duration, parse_duration, parse_duration_nanos};
pub use integer::{parse_bool, parse_int, parse_int_literal};
pub use quote::{quote, split_arguments, unquote_prefix};
pub use size::{human_size, parse_size};
