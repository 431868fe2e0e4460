//! One key: its value, and its history.

use axum::{
    http::header,
    response::{IntoResponse, Response},
};
use holdfast_client::ErrorKind;
use holdfast_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use maud::{Markup, html};
use tonic::Status;

use super::{keys::breadcrumbs, leases};
use crate::console::{
    cluster::{Problem, call},
    diff, format,
    html::{Section, note},
    names::shown,
    request::{Context, link},
    value::{self, HEX_PAGE_BYTES, VIEWS},
};

/// Revisions on one page of the history. A page ends earlier after this many bytes of values.
const HISTORY_REVISIONS: usize = 10;
const HISTORY_BYTES: usize = 4 << 20;

/// Reads the key at a revision; 0 means the latest.
pub(super) async fn get(
    context: &Context,
    key: &[u8],
    revision: i64,
) -> Result<Option<KeyValue>, Status> {
    let request = RangeRequest {
        key: key.to_vec().into(),
        revision,
        ..Default::default()
    };
    let response = call!(context.cluster(), kv.range, request).await?;
    Ok(response.kvs.into_iter().next())
}

/// The key of the request, if the user may read it.
pub(super) async fn readable_key(context: &Context) -> Result<Vec<u8>, Problem> {
    let key = context.key("key")?;
    match context.rights().await?.may_read(&key) {
        true => Ok(key),
        false => Err("Your user is not permitted to read this key.".into()),
    }
}

/// The revision in the request's parameters; 0 means the latest.
fn revision(context: &Context) -> i64 {
    context.number("revision").unwrap_or(0).max(0)
}

fn link_at(context: &Context, page: &str, key: &[u8], revision: i64) -> String {
    let revision = revision.to_string();
    link(
        page,
        &[("key", &context.parameter(key)), ("revision", &revision)],
    )
}

/// The heading of all pages about one key, with the links between them.
pub(super) fn heading(context: &Context, key: &[u8], current: &str) -> Markup {
    let rights = context.app.rights.last().unwrap_or_default();
    let mut tabs = vec![("key", "Value"), ("history", "History"), ("watch", "Watch")];
    tabs.extend(rights.is_auditor().then_some(("who", "Who may read it?")));
    tabs.extend(rights.is_auditor().then_some(("audit", "Who changed it?")));
    html! {
        (breadcrumbs(context, super::keys::folder_of(key)))
        h1.key { (shown(key)) }
        nav.tabs aria-label="Pages of this key" {
            @for (page, label) in tabs {
                a href=(context.key_link(page, key))
                    aria-current=[(page == current).then_some("page")] { (label) }
            }
        }
    }
}

pub(super) async fn show(context: Context) -> Response {
    let content = async {
        let key = readable_key(&context).await?;
        let found = get(&context, &key, revision(&context)).await;
        let may_write = context.rights().await?.may_write(&key);
        Ok(html! {
            (heading(&context, &key, "key"))
            @match found {
                Ok(Some(found)) => (details(&context, &found, may_write)),
                Ok(None) => (missing_key_note(&context, &key)),
                Err(status) => (note(&Problem::from(status).0)),
            }
        })
    };
    context.page(Section::Keys, "Key", content.await)
}

fn missing_key_note(context: &Context, key: &[u8]) -> Markup {
    html! {
        (note(match revision(context) {
            0 => "This key does not exist. If it was deleted, an earlier revision may have it.",
            _ => "This key did not exist at that revision.",
        }))
        (revision_form(context, key))
    }
}

fn revision_form(context: &Context, key: &[u8]) -> Markup {
    html! {
        form.row action="history" {
            input type="hidden" name="key" value=(context.parameter(key));
            label { "History up to revision" input type="number" name="revision" min="1" required; }
            button { "Show" }
        }
    }
}

/// A key's metadata, its value in the chosen view, and the buttons that change it.
fn details(context: &Context, found: &KeyValue, may_write: bool) -> Markup {
    let at = revision(context);
    let known = VIEWS.iter().find(|(name, _)| *name == context.text("view"));
    let view = known.map_or_else(|| value::best_view(&found.value), |(name, _)| name);
    let here = link_at(context, "key", &found.key, at);
    let offset = context.number("offset").unwrap_or(0).min(found.value.len());
    let (key, revision) = (
        context.parameter(&found.key),
        found.mod_revision.to_string(),
    );
    html! {
        @if at != 0 { (note(&format!("This is the key at revision {}.", format::number(at)))) }
        dl.facts {
            div { dt { "Size" } dd { (format::bytes(found.value.len() as f64)) } }
            div { dt { "Version" } dd { (format::number(found.version)) } }
            div { dt { "Changed at revision" } dd { (format::number(found.mod_revision)) } }
            div { dt { "Created at revision" } dd { (format::number(found.create_revision)) } }
            div {
                dt { "Lease" } dd {
                    @if found.lease == 0 { "none" } @else { (leases::anchor(found.lease)) }
                }
            }
        }
        section.card {
            div.title {
                nav.switch aria-label="Views of the value" {
                    @for (name, label) in VIEWS {
                        a href={ (here) "&view=" (name) }
                            aria-current=[(name == view).then_some("true")] { (label) }
                    }
                }
                a.button href=(link_at(context, "download", &found.key, at)) { "Download" }
                @if may_write && at == 0 {
                    a.button.primary href=(context.key_link("edit", &found.key)) { "Edit" }
                }
            }
            (value::show(view, &found.value, offset))
            @if view == "hex" && offset + HEX_PAGE_BYTES < found.value.len() {
                p.pager {
                    a.button href={ (here) "&view=hex&offset=" (offset + HEX_PAGE_BYTES) } {
                        "Next bytes"
                    }
                }
            }
        }
        @if may_write && at == 0 {
            (context.confirm(
                "Delete the key",
                "The key is deleted, unless somebody has changed it since this page was loaded.",
                "delete",
                &[("key", &key), ("revision", &revision)],
            ))
        }
    }
}

pub(super) async fn download(context: Context) -> Response {
    let found = async {
        let key = readable_key(&context).await?;
        let found = get(&context, &key, revision(&context)).await?;
        found.ok_or(Problem::from("This key does not exist."))
    };
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=value.bin",
        ),
    ];
    match found.await {
        Ok(found) => (headers, found.value).into_response(),
        Err(problem) => context.page(Section::Keys, "Download", Err(problem)),
    }
}

/// Reads the previous version of a key. `None` if the given version created the key.
pub(super) async fn previous(
    context: &Context,
    newer: &KeyValue,
) -> Result<Option<KeyValue>, Status> {
    if newer.version <= 1 || newer.mod_revision <= 1 {
        return Ok(None);
    }
    get(context, &newer.key, newer.mod_revision - 1).await
}

pub(super) async fn history(context: Context) -> Response {
    let content = async {
        let key = readable_key(&context).await?;
        let changes = match get(&context, &key, revision(&context)).await {
            Ok(Some(newest)) => changes(&context, newest).await,
            Ok(None) => missing_key_note(&context, &key),
            Err(status) => note(&Problem::from(status).0),
        };
        Ok(html! { (heading(&context, &key, "history")) (changes) })
    };
    context.page(Section::Keys, "History", content.await)
}

/// The changes of a key, from `newer` backwards.
async fn changes(context: &Context, mut newer: KeyValue) -> Markup {
    let (mut parts, mut bytes) = (Vec::new(), 0);
    let end = loop {
        let older = previous(context, &newer).await;
        let content = match &older {
            Ok(Some(older)) => diff::show(&older.value, &newer.value),
            _ => html! { pre.diff { (value::preview(&newer.value)) } },
        };
        parts.push(change(context, &newer, &content));
        bytes += newer.value.len();
        newer = match older {
            Ok(Some(older)) => older,
            Ok(None) => {
                break html! {
                    (note("The key was created here. An earlier revision may show a deleted one."))
                    (revision_form(context, &newer.key))
                };
            }
            Err(status) if ErrorKind::of(&status) == ErrorKind::Compacted => {
                break note("Older revisions are compacted.");
            }
            Err(status) => break note(&Problem::from(status).0),
        };
        if parts.len() == HISTORY_REVISIONS || bytes > HISTORY_BYTES {
            let next = link_at(context, "history", &newer.key, newer.mod_revision);
            break html! { p.pager { a.button rel="next" href=(next) { "Older revisions" } } };
        }
    };
    html! { @for part in &parts { (part) } (end) }
}

fn change(context: &Context, value: &KeyValue, content: &Markup) -> Markup {
    html! {
        section.card {
            div.title {
                h2 { "Revision " (format::number(value.mod_revision)) }
                span.muted {
                    "version " (value.version) ", " (format::bytes(value.value.len() as f64))
                }
                a href=(link_at(context, "key", &value.key, value.mod_revision)) { "Whole value" }
            }
            (content)
        }
    }
}
