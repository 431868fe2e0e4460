//! Text formats that etcdctl inherits from Go: quoted strings, durations, integers and sizes.

mod duration;
mod integer;
mod quote;
mod size;

pub use duration::{format_duration, parse_duration};
pub use integer::{parse_bool, parse_int};
pub use quote::{quote, split_arguments, unquote_prefix};
pub use size::human_size;
