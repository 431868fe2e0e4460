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
                one_line(&without_credentials(settings.text(*key))),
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

/// Hides the user and the password of each URL in a list, because the output goes into bug reports.
fn without_credentials(list: &str) -> String {
    let hide = |item: &str| match (item.split_once("://"), item.rsplit_once('@')) {
        (Some((scheme, rest)), Some((_, host))) if rest.contains('@') => {
            format!("{scheme}://(not shown)@{host}")
        }
        _ => item.to_owned(),
    };
    Vec::from_iter(list.split(',').map(hide)).join(",")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_and_the_password_of_a_url_are_not_printed() {
        assert_eq!(
            without_credentials("s3://id:se/cr@t@bucket/path,m=https://host:1,a@b"),
            "s3://(not shown)@bucket/path,m=https://host:1,a@b"
        );
    }
}
