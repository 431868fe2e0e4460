//! Creates, changes and deletes keys. Each change is a transaction that compares the revision shown
//! on the page, so that it never overwrites a value that the user has not seen.

use axum::response::{IntoResponse, Redirect, Response};
use holdfast_proto::{
    etcdserverpb::{self as pb, compare, request_op::Request},
    mvccpb::KeyValue,
};
use maud::{Markup, html};

use super::{
    key::{get, heading, readable_key},
    keys::folder_of,
};
use crate::console::{
    cluster::{Problem, call},
    diff,
    html::{Section, choice, field, note},
    request::Context,
    value::as_text,
};

/// Browsers send every line break of a form as CRLF, so the form must say which one is meant.
const FORMATS: [(&str, &str); 3] = [
    ("lf", "Text, lines end with LF"),
    ("crlf", "Text, lines end with CRLF"),
    ("hex", "Hexadecimal"),
];
const HEX_LINE_BYTES: usize = 32;

/// The contents of the form.
struct Draft<'a> {
    /// The key, encoded as a URL parameter.
    key: &'a str,
    /// The revision of the value that is replaced; 0 for a new key.
    revision: i64,
    format: &'a str,
    text: &'a str,
}

/// A value as a format and a text, from which [`decode`] restores exactly these bytes.
fn encode(value: &[u8]) -> (&'static str, String) {
    if let Some(text) = as_text(value) {
        let lines = text.replace("\r\n", "\n");
        if !text.contains('\r') {
            return ("lf", lines);
        } else if !lines.contains('\r') && lines.replace('\n', "\r\n") == text {
            return ("crlf", lines);
        }
    }
    let lines = value.chunks(HEX_LINE_BYTES);
    ("hex", lines.map(|line| hex::encode(line) + "\n").collect())
}

fn decode(format: &str, text: &str) -> Result<Vec<u8>, Problem> {
    let lines = text.replace("\r\n", "\n");
    match format {
        "lf" => Ok(lines.into_bytes()),
        "crlf" => Ok(lines.replace('\n', "\r\n").into_bytes()),
        "hex" => {
            let digits: Vec<u8> = lines.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
            hex::decode(digits).map_err(|_| "The value must be pairs of hexadecimal digits.".into())
        }
        _ => Err("The form names no format of the value.".into()),
    }
}

pub(super) async fn show(context: Context) -> Response {
    let content = async {
        let found = match context.has("new") {
            true => None,
            false => get(&context, &readable_key(&context).await?, 0).await?,
        };
        let (format, text) = encode(found.as_ref().map_or(&[], |found| &found.value));
        let draft = Draft {
            key: context.text("key"),
            revision: found.as_ref().map_or(0, |found| found.mod_revision),
            format,
            text: &text,
        };
        let has_lease = found.is_some_and(|found| found.lease != 0);
        let remark = html! { @if has_lease { (note("The key keeps its lease.")) } };
        form(&context, &draft, &remark)
    };
    context.page(Section::Keys, "Edit", content.await)
}

fn form(context: &Context, draft: &Draft<'_>, remark: &Markup) -> Result<Markup, Problem> {
    let key = context.key("key")?;
    let is_new = draft.revision == 0;
    let back = match is_new {
        true => context.folder_link(folder_of(&key)),
        false => context.key_link("key", &key),
    };
    let fields = html! {
        @if is_new { div.row { (field("Key", "key", draft.key)) } }
        @else { input type="hidden" name="key" value=(draft.key); }
        // HTML drops the first line feed of a text area.
        label { "Value" textarea name="value" rows="18" spellcheck="false" { "\n" (draft.text) } }
        div.row {
            (choice("The text above is", "format", &FORMATS, draft.format))
            button.primary { "Save" }
            a.button href=(back) { "Cancel" }
        }
    };
    Ok(html! {
        @if is_new { h1 { "New key" } } @else { (heading(context, &key, "key")) }
        (remark)
        section.card {
            (context.form("edit", &[("revision", &draft.revision.to_string())], &fields))
        }
    })
}

/// Executes `request` if the key was last changed at `revision`. Returns whether it was executed.
async fn execute_if_unchanged(
    context: &Context,
    key: &[u8],
    revision: i64,
    request: Request,
) -> Result<bool, Problem> {
    let transaction = pb::TxnRequest {
        compare: vec![pb::Compare {
            result: compare::CompareResult::Equal.into(),
            target: compare::CompareTarget::Mod.into(),
            key: key.to_vec().into(),
            target_union: Some(compare::TargetUnion::ModRevision(revision)),
            ..Default::default()
        }],
        success: vec![pb::RequestOp {
            request: Some(request),
        }],
        failure: Vec::new(),
    };
    let response = call!(context.cluster(), kv.txn, transaction).await?;
    Ok(response.succeeded)
}

enum SaveOutcome {
    Saved(Vec<u8>),
    /// The key as it is now, and the value that was not saved.
    Conflict(Option<KeyValue>, Vec<u8>),
}

async fn put(context: &Context, draft: &Draft<'_>) -> Result<SaveOutcome, Problem> {
    let key = context.key("key")?;
    let value = decode(draft.format, draft.text)?;
    let put = Request::RequestPut(pb::PutRequest {
        key: key.clone().into(),
        value: value.clone().into(),
        ignore_lease: draft.revision != 0,
        ..Default::default()
    });
    if execute_if_unchanged(context, &key, draft.revision, put).await? {
        return Ok(SaveOutcome::Saved(key));
    }
    // A form that is sent twice finds its own value.
    Ok(match get(context, &key, 0).await? {
        Some(stored) if stored.value == value => SaveOutcome::Saved(key),
        stored => SaveOutcome::Conflict(stored, value),
    })
}

/// After a failure, the form comes back with the user's text.
pub(super) async fn save(context: Context) -> Response {
    let mut draft = Draft {
        key: context.text("key"),
        revision: context.number("revision").unwrap_or(0),
        format: context.text("format"),
        text: context.text("value"),
    };
    let alert = |text: &str| html! { p.problem role="alert" { (text) } };
    let remark = match put(&context, &draft).await {
        Ok(SaveOutcome::Saved(key)) => {
            let next = context.key_link("key", &key) + "&done=saved";
            return Redirect::to(&next).into_response();
        }
        Ok(SaveOutcome::Conflict(None, _)) => {
            draft.revision = 0;
            alert("Not saved: somebody has deleted this key. Save again to create it anew.")
        }
        Ok(SaveOutcome::Conflict(Some(theirs), mine)) => {
            draft.revision = theirs.mod_revision;
            html! {
                (alert("Not saved: somebody else has written this key. \
                        Saving again would change their value as follows."))
                section.card { (diff::show(&theirs.value, &mine)) }
            }
        }
        Err(problem) => alert(&format!("The change is not confirmed. {}", problem.0)),
    };
    context.page(Section::Keys, "Edit", form(&context, &draft, &remark))
}

pub(super) async fn delete(context: Context) -> Response {
    let next = async {
        let key = context.key("key")?;
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key.clone().into(),
            ..Default::default()
        });
        let revision = context.number("revision").unwrap_or(-1);
        let is_gone = execute_if_unchanged(&context, &key, revision, delete).await?
            || get(&context, &key, 0).await?.is_none();
        if !is_gone {
            return Err("Not deleted: somebody has changed this key. Look at it again.".into());
        }
        Ok(context.folder_link(folder_of(&key)) + "&done=deleted")
    };
    context.changed(Section::Keys, next.await)
}
