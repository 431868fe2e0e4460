//! The form in which members publish their URLs.

use holdfast_config::ListenUrl;

/// Converts URLs to the text that members publish.
pub fn texts(urls: &[ListenUrl]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}
