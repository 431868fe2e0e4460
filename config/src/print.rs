//! The output of `--print-config`.

use std::fmt::Write;

use crate::settings::Settings;
use crate::table::{Key, Support};

/// All effective values, and all given values, each with its origin.
pub(crate) fn values(settings: &Settings, notices: &[String]) -> String {
    let shown =
        |key: &&Key| settings.is_given(**key) || matches!(key.row().support, Support::Applies);
    let rows: Vec<_> = Key::ALL
        .iter()
        .filter(shown)
        .map(|key| {
            (
                key.row().name,
                one_line(settings.text(*key)),
                one_line(&settings.origin(*key).to_string()),
            )
        })
        .collect();
    let name_width = rows
        .iter()
        .map(|(name, ..)| name.chars().count())
        .max()
        .unwrap_or(0);
    // Limit the width, so that a single long value does not shift all origins to the right.
    let value_width = rows
        .iter()
        .map(|(_, value, _)| value.chars().count())
        .max()
        .unwrap_or(0)
        .min(40);
    let mut text = String::new();
    for (name, value, origin) in rows {
        let _ = writeln!(text, "{name:name_width$}  {value:value_width$}  # {origin}");
    }
    for notice in notices {
        let _ = writeln!(text, "# notice: {}", one_line(notice));
    }
    text
}

/// Escapes control characters, so that a value cannot inject further lines.
fn one_line(text: &str) -> String {
    if text.is_empty() {
        return "\"\"".to_owned();
    }
    text.chars()
        .flat_map(|c| {
            if c.is_control() {
                c.escape_default().collect()
            } else {
                vec![c]
            }
        })
        .collect()
}
