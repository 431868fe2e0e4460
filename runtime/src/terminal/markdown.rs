//! Help texts as Markdown, for the reference pages.

use crate::terminal::layout::hanging;

/// The width of the documentation's source, in columns.
const PAGE_WIDTH: usize = 130;

/// Escapes what Markdown would interpret in plain text. Text between backticks stays code.
pub fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for c in text.chars() {
        is_code ^= c == '`';
        if !is_code && "\\<>*_[]|$".contains(c) {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

/// A wrapped paragraph, and the empty line after it.
pub fn paragraph(markdown: &str) -> String {
    hanging("", markdown, 0, PAGE_WIDTH) + "\n"
}

/// A wrapped item of a list.
pub fn item(markdown: &str) -> String {
    hanging("* ", markdown, 2, PAGE_WIDTH)
}

/// The beginning of a generated page: its title, and how to update it.
pub fn generated_page(title: &str) -> String {
    format!(
        "# {title}\n\n\
         <!-- Made from the code. To update it: UPDATE_GOLDEN=1 cargo test reference -->\n\n"
    )
}
