//! The keys of one folder, or with one prefix.

use axum::response::Response;
use maud::{Markup, html};

use crate::console::{
    cluster::Problem,
    format,
    html::{self, Section, field, note, table},
    listing::{Entry, FolderScan},
    names::{MAX_LINK_KEY_BYTES, shown},
    request::{Context, link},
    rights::Rights,
    span::{KeySpan, common_prefix},
};

const MAX_BREADCRUMBS: usize = 16;

pub(super) async fn show(context: Context) -> Response {
    let content = folder(&context).await;
    context.page(Section::Keys, "Keys", content)
}

/// The part of a key up to its last slash.
pub(super) fn folder_of(key: &[u8]) -> &[u8] {
    let slash = key.iter().rposition(|byte| *byte == b'/');
    &key[..slash.map_or(0, |at| at + 1)]
}

/// The innermost folder that contains everything the user may read.
fn home_folder(rights: &Rights) -> Vec<u8> {
    let prefixes = rights.readable.iter().map(KeySpan::stem);
    folder_of(prefixes.reduce(common_prefix).unwrap_or_default()).to_vec()
}

async fn scan<'a>(
    context: &'a Context,
    rights: &Rights,
    prefix: &[u8],
) -> Result<FolderScan<'a>, Problem> {
    let rest = KeySpan {
        start: context.key("from")?,
        end: None,
    };
    let range = KeySpan::prefix(prefix).intersect(&rest);
    let spans = range.map_or(Vec::new(), |range| rights.readable_in(&range));
    let mut scan = FolderScan::new(&context.app.hints, prefix, context.has("flat"), spans);
    scan.run(context.cluster()).await?;
    Ok(scan)
}

async fn folder(context: &Context) -> Result<Markup, Problem> {
    let rights = context.rights().await?;
    let mut prefix = match context.has("prefix") {
        true => context.key("prefix")?,
        false => home_folder(&rights),
    };
    let mut found = scan(context, &rights, &prefix).await;
    // Most clusters have all keys below one slash, which would be a page with one link.
    let is_only_slash = |scan: &FolderScan<'_>| scan.entries.iter().map(|e| &e.name[..]).eq([b"/"]);
    if !context.has("prefix") && prefix.is_empty() && found.as_ref().is_ok_and(is_only_slash) {
        prefix = b"/".to_vec();
        found = scan(context, &rights, &prefix).await;
    }
    let parameter = context.parameter(&prefix);
    Ok(html! {
        div.title {
            h1 { "Keys" }
            a.button href=(link("watch", &[("prefix", &parameter)])) { "Watch" }
            @if !rights.writable.is_empty() {
                a.button href=(link("edit", &[("new", ""), ("key", &parameter)])) { "New key" }
            }
        }
        form.row action="keys" role="search" {
            (field("Keys that begin with", "prefix", &parameter))
            label.check {
                input type="checkbox" name="flat" checked[context.has("flat")]; "Without folders"
            }
            button { "Search" }
        }
        @if rights.is_unknown {
            (note("The server does not tell which keys you may read. Search for their prefix."))
        } @else if !rights.is_admin {
            p.note { "You may read " (html::spans(&rights.readable, 5)) "." }
        }
        section.card {
            (breadcrumbs(context, &prefix))
            @match &found {
                Ok(scan) => (entries(context, &prefix, scan)),
                Err(problem) => (note(&problem.0)),
            }
        }
    })
}

/// Links to the folders above a key or a prefix.
pub(super) fn breadcrumbs(context: &Context, key: &[u8]) -> Markup {
    let start = &key[..key.len().min(MAX_LINK_KEY_BYTES)];
    let parts = folder_of(start).split_inclusive(|byte| *byte == b'/');
    let (mut links, mut length) = (Vec::new(), 0);
    for part in parts.take(MAX_BREADCRUMBS) {
        length += part.len();
        links.push(html! { a href=(context.folder_link(&key[..length])) { (shown(part)) } });
    }
    html! {
        nav.crumbs aria-label="Folders" {
            a.all href=(context.folder_link(b"")) { "All keys" }
            @for link in &links { (link) }
            span { (shown(&key[length..])) }
        }
    }
}

fn entries(context: &Context, prefix: &[u8], scan: &FolderScan<'_>) -> Markup {
    let hidden = folder_of(prefix).len();
    let rows = html! { @for entry in &scan.entries { (row(context, entry, hidden)) } };
    let next = scan.next_start().map(|start| {
        let (prefix, from) = (context.parameter(prefix), context.parameter(start));
        let mut parameters = vec![("prefix", prefix.as_str()), ("from", &from)];
        parameters.extend(context.has("flat").then_some(("flat", "on")));
        link("keys", &parameters)
    });
    html! {
        @if !scan.entries.is_empty() {
            (table("Keys", &["Name", "#Version", "#Changed at revision"], &rows))
        } @else if next.is_some() {
            (note("No key was found so far. The next page continues the search."))
        } @else if context.has("from") {
            (note("There are no further keys."))
        } @else {
            (note("There is no key with this prefix that you may read."))
        }
        @if let Some(next) = next { p.pager { a.button rel="next" href=(next) { "Next page" } } }
    }
}

/// A row of the table. The first `hidden` bytes of the name are its folder, and are not shown.
fn row(context: &Context, entry: &Entry, hidden: usize) -> Markup {
    // A key can have the name of its folder.
    let name = entry.name.get(hidden..).filter(|name| !name.is_empty());
    let name = shown(name.unwrap_or(&entry.name));
    html! {
        tr {
            @match entry.key {
                Some((version, revision)) => {
                    th scope="row" { a.key href=(context.key_link("key", &entry.name)) { (name) } }
                    td.number { (format::number(version)) }
                    td.number { (format::number(revision)) }
                }
                None => th scope="row" colspan="3" {
                    a.key.folder href=(context.folder_link(&entry.name)) { (name) }
                },
            }
        }
    }
}
