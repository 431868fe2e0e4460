//! Finds product code that repeats what `runtime/` provides, or that decides by
//! the text of an error.

use super::{none, root, rust_files};
use std::fs;

const FOLDERS: [&str; 8] = [
    "auth", "certs", "client", "cluster", "ctl", "operator", "server", "storage",
];

/// A fragment of code, what to use instead, and the folders that may contain the fragment.
const BANS: &[(&str, &str, &[&str])] = &[
    // HPACK has its own integers, and the gateway decodes protobuf byte by byte from a stream.
    (
        "& 0x7f)",
        "ByteReader",
        &["server/http2", "server/api/src/json"],
    ),
    (">>= 7", "ByteWriter", &["server/http2"]),
    (
        "cause.source()",
        "holdfast_runtime::diagnostics::causes",
        &[],
    ),
    (".message() ==", "the typed cause", &[]),
    // The client maps the messages on the wire to types.
    (".message().contains(", "the typed cause", &["client"]),
    (".message().starts_with(", "the typed cause", &[]),
    (".text() == Some(", "the typed cause", &[]),
    (".to_string().contains(", "the typed cause", &[]),
];

#[test]
fn product_code_has_no_banned_fragments() {
    let mut wrong = Vec::new();
    for path in rust_files() {
        let is_in = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if !is_in(&FOLDERS) || path.to_string_lossy().contains("tests") {
            continue;
        }
        let source = fs::read_to_string(root().join(&path)).unwrap();
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for (fragment, instead, exceptions) in BANS {
            if code.contains(fragment) && !is_in(exceptions) {
                wrong.push(format!("{}: `{fragment}`, use {instead}", path.display()));
            }
        }
    }
    none("banned fragments", &wrong);
}
