//! Text for people, shared by `holdfast` and `holdfastctl`: the width of the terminal, wrapping,
//! tables, suggestions for misspelt names, lines for a shell, and Markdown.
//!
//! This module must not know what the texts say, and prints nothing.

mod escape;
mod hangup;
mod layout;
pub mod markdown;
pub mod shell;
mod spelling;
mod table;

pub use escape::escape_controls;
pub use hangup::ignores_hangup;
pub use layout::{DEFAULT_WIDTH, definitions, hanging, width_of, wrap};
pub use spelling::nearest;
pub use table::table;
