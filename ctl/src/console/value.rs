//! The views of a value: text, JSON, YAML, hexadecimal, Kubernetes.

use maud::{Markup, html};
use prost::Message;

use crate::console::{
    format,
    html::note,
    json::{self, Style, StyledText},
    names::{self, visible},
};

/// Bytes of a value that the views of text and YAML show.
const MAX_TEXT_BYTES: usize = 256 << 10;
/// Maximum size of indented JSON.
pub(crate) const MAX_FORMATTED_BYTES: usize = 2 << 20;
/// Text in more pieces is shown without colours, which would slow the browser.
const MAX_STYLED_PIECES: usize = 20_000;
/// Bytes of a value on one page of the hexadecimal view.
pub(crate) const HEX_PAGE_BYTES: usize = 16 << 10;
pub(crate) const HEX_LINE_BYTES: usize = 16;
const MAX_LABELS: usize = 50;

/// Begins each object that a Kubernetes API server stores as protobuf.
const KUBERNETES_MAGIC: &[u8] = b"k8s\0";

/// The views: their names in links, and their labels.
pub(crate) const VIEWS: [(&str, &str); 5] = [
    ("text", "Text"),
    ("json", "JSON"),
    ("yaml", "YAML"),
    ("hex", "Hex"),
    ("kubernetes", "Kubernetes"),
];

/// The value as text, if it is UTF-8 without control characters other than white space.
pub(crate) fn as_text(value: &[u8]) -> Option<&str> {
    let is_binary = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    (std::str::from_utf8(value).ok()).filter(|text| !text.contains(is_binary))
}

/// The view that suits a value best.
pub(crate) fn best_view(value: &[u8]) -> &'static str {
    let Some(text) = as_text(value) else {
        return match kubernetes(value) {
            Some(_) => "kubernetes",
            None => "hex",
        };
    };
    let is_collection = text.trim_start().starts_with(['{', '[']);
    if is_collection && json::indented(value, MAX_FORMATTED_BYTES).is_some() {
        "json"
    } else if text.len() <= MAX_TEXT_BYTES && looks_like_yaml(text) {
        "yaml"
    } else {
        "text"
    }
}

/// Shows a value. `offset` is where the hexadecimal view begins.
pub(crate) fn show(view: &str, value: &[u8], offset: usize) -> Markup {
    let shown = match view {
        _ if value.is_empty() => Err("The value is empty."),
        "json" => (json::indented(value, MAX_FORMATTED_BYTES).map(|text| styled(&text)))
            .ok_or("The value is not JSON, or is too deep or too large to indent."),
        "yaml" => (json::as_yaml(value, MAX_FORMATTED_BYTES))
            .or_else(|| yaml(as_text(value)?))
            .map(|text| styled(&text))
            .ok_or("The value is not text, or is too large to show as YAML."),
        "kubernetes" if value.starts_with(b"k8s:enc:") => {
            Err("Kubernetes has encrypted this object, and only its API server has the key.")
        }
        "kubernetes" => (kubernetes(value).map(|object| object.show()))
            .ok_or("The value is not an object of Kubernetes in protobuf."),
        "hex" => Ok(hex(value, offset)),
        _ => Ok(text(value)),
    };
    shown.unwrap_or_else(note)
}

/// The beginning of a value, on one line.
pub(crate) fn preview(value: &[u8]) -> String {
    const PREVIEW_BYTES: usize = 120;
    if let Some(object) = kubernetes(value) {
        return names::shown(format!("{} {}", object.kind.kind, object.metadata.name));
    }
    let start = visible(&value[..value.len().min(PREVIEW_BYTES)]).replace('\n', " ");
    match value.len() > PREVIEW_BYTES {
        true => format!("{start}… ({})", format::bytes(value.len() as f64)),
        false => start,
    }
}

fn block(content: &Markup) -> Markup {
    // The element `code` keeps a first line feed, which HTML drops directly after `pre`.
    html! { pre.value tabindex="0" role="region" aria-label="Value" { code { (content) } } }
}

fn readable(text: &[u8]) -> String {
    visible(text).replace("\\x0d\n", "\n")
}

fn text(value: &[u8]) -> Markup {
    html! {
        (block(&html! { (readable(&value[..value.len().min(MAX_TEXT_BYTES)])) }))
        @if value.len() > MAX_TEXT_BYTES {
            (note("These are the first 256 KiB. Download the value to see all of it."))
        }
    }
}

fn styled(pieces: &StyledText) -> Markup {
    block(&html! {
        @for (style, piece) in pieces {
            @let piece = readable(piece.as_bytes());
            @match style {
                Style::Name if pieces.len() < MAX_STYLED_PIECES => span.name { (piece) },
                Style::Literal if pieces.len() < MAX_STYLED_PIECES => span.literal { (piece) },
                _ => (piece),
            }
        }
    })
}

/// YAML as it is written, with the names that begin its lines marked. Nothing is parsed, so a
/// "billion laughs" costs no more than its text.
fn yaml(text: &str) -> Option<StyledText> {
    (text.len() <= MAX_TEXT_BYTES).then_some(())?;
    let mut pieces = Vec::new();
    let mut plain = String::new();
    for line in text.split_inclusive('\n') {
        let Some((indent, name, rest)) = split_at_name(line) else {
            plain.push_str(line);
            continue;
        };
        pieces.push((Style::Plain, plain + indent));
        pieces.push((Style::Name, name.to_owned()));
        plain = rest.to_owned();
    }
    pieces.push((Style::Plain, plain));
    Some(pieces)
}

/// Splits a line such as `  - name: value` before and after the name.
fn split_at_name(line: &str) -> Option<(&str, &str, &str)> {
    let (indent, entry) = line.split_at(line.find(|c| c != ' ' && c != '-')?);
    let name = entry.split(char::is_whitespace).next()?.strip_suffix(':')?;
    let is_name = !name.is_empty() && !name.starts_with(['#', '{', '[']);
    is_name.then_some((indent, name, &entry[name.len()..]))
}

/// Whether the text has several lines, and the first with content begins with a name.
fn looks_like_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !matches!(*line, "" | "---") && !line.starts_with('#'));
    text.trim_end().contains('\n') && first.and_then(split_at_name).is_some()
}

/// One line of a hexadecimal dump.
pub(crate) fn hex_line(offset: usize, bytes: &[u8]) -> String {
    let digits: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let letter = |byte: &u8| match byte {
        b' '..=b'~' => char::from(*byte),
        _ => '.',
    };
    let letters: String = bytes.iter().map(letter).collect();
    format!("{offset:08x}  {:47}  {letters}", digits.join(" "))
}

fn hex(value: &[u8], offset: usize) -> Markup {
    let rest = value.get(offset..).unwrap_or_default();
    let lines = rest[..rest.len().min(HEX_PAGE_BYTES)].chunks(HEX_LINE_BYTES);
    block(&html! {
        @for (number, line) in lines.enumerate() {
            (hex_line(offset + number * HEX_LINE_BYTES, line)) "\n"
        }
    })
}

/// The fields of Kubernetes' `runtime.Unknown` that are shown.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    kind: Option<TypeMeta>,
    #[prost(bytes = "vec", tag = "2")]
    object: Vec<u8>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

/// Every stored object has its metadata in the first field.
#[derive(Message)]
struct Object {
    #[prost(message, optional, tag = "1")]
    metadata: Option<ObjectMeta>,
}

#[derive(Message)]
struct ObjectMeta {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, repeated, tag = "11")]
    labels: Vec<Label>,
}

#[derive(Message)]
struct Label {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

struct KubernetesObject {
    kind: TypeMeta,
    metadata: ObjectMeta,
}

fn kubernetes(value: &[u8]) -> Option<KubernetesObject> {
    let envelope = Envelope::decode(value.strip_prefix(KUBERNETES_MAGIC)?).ok()?;
    let object = Object::decode(envelope.object.as_slice()).ok();
    Some(KubernetesObject {
        kind: envelope.kind?,
        metadata: object.and_then(|o| o.metadata).unwrap_or_default(),
    })
}

impl KubernetesObject {
    fn show(&self) -> Markup {
        let fields = [
            ("Kind", &self.kind.kind),
            ("API version", &self.kind.api_version),
            ("Name", &self.metadata.name),
            ("Namespace", &self.metadata.namespace),
            ("UID", &self.metadata.uid),
        ];
        html! {
            dl.fields {
                @for (label, text) in fields.iter().filter(|(_, text)| !text.is_empty()) {
                    dt { (label) } dd { code { (names::shown(text)) } }
                }
                @for label in self.metadata.labels.iter().take(MAX_LABELS) {
                    dt { "Label" }
                    dd { code { (names::shown(&label.name)) "=" (names::shown(&label.value)) } }
                }
            }
            (note("The other fields need the schema of the kind. kubectl get -o yaml shows them."))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn yaml_keeps_its_text_and_has_its_names_marked() {
        let text = "#a: b\n---\ngröße: 1 # c: d\r\nlist:\n  - url: x\n  - http://y";
        let marked = yaml(text).unwrap().into_iter().map(|piece| match piece {
            (Style::Name, name) => format!("<{name}>"),
            (_, plain) => plain,
        });
        assert_eq!(
            marked.collect::<String>(),
            "#a: b\n---\n<größe>: 1 # c: d\r\n<list>:\n  - <url>: x\n  - http://y"
        );
        assert_eq!(best_view(text.as_bytes()), "yaml");
        assert_eq!(best_view(b"Two lines\nof: text"), "text");
    }
}
