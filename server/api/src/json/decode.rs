//! JSON to protobuf, with the rules and the usual error texts of Go's `protojson`.

use crate::json::integer;
use crate::json::schema::{Field, Kind, MessageType, Schema};
use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// An error repeats at most this many bytes of the request.
const SHOWN_BYTES_MAX: usize = 120;

/// Why a JSON text is not a valid request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidJson(String);

impl InvalidJson {
    pub(crate) fn incomplete() -> InvalidJson {
        InvalidJson("unexpected EOF".to_owned())
    }

    pub(crate) fn too_deep() -> InvalidJson {
        InvalidJson("proto: exceeded max recursion depth".to_owned())
    }

    pub(crate) fn no_object(text: &[u8]) -> InvalidJson {
        let word = text.iter().take(SHOWN_BYTES_MAX);
        let length = word.take_while(|byte| byte.is_ascii_alphanumeric()).count();
        let token = text[..length.max(1).min(text.len())].escape_ascii();
        InvalidJson(format!(
            "proto: syntax error (line 1:1): unexpected token {token}"
        ))
    }
}

impl From<serde_json::Error> for InvalidJson {
    fn from(error: serde_json::Error) -> InvalidJson {
        if error.is_eof() {
            return InvalidJson::incomplete();
        }
        let (line, column, text) = (error.line(), error.column(), error.to_string());
        let reason = text
            .rsplit_once(" at line ")
            .map_or(&*text, |(reason, _)| reason);
        let reason = truncated(reason);
        InvalidJson(format!(
            "proto: syntax error (line {line}:{column}): {reason}"
        ))
    }
}

fn truncated(text: &str) -> &str {
    &text[..text.floor_char_boundary(SHOWN_BYTES_MAX)]
}

/// Translates a JSON object to an encoded message of this type. The result is at most four times
/// as long as the text.
///
/// # Errors
/// The text is not such an object.
pub fn decode(message: &'static MessageType, text: &[u8]) -> Result<Vec<u8>, InvalidJson> {
    let text = std::str::from_utf8(text)
        .map_err(|_| InvalidJson("proto: syntax error: invalid UTF-8".to_owned()))?;
    let mut decoder = Decoder {
        text,
        wire: Vec::with_capacity(text.len()),
        invalid: None,
        is_strict: message.is_own(),
    };
    let fields = MessageVisitor {
        decoder: &mut decoder,
        message,
    };
    match serde_json::Deserializer::from_str(text).deserialize_map(fields) {
        Ok(()) => Ok(decoder.wire),
        Err(error) => Err(decoder.invalid.unwrap_or_else(|| error.into())),
    }
}

/// Writes protobuf to `wire` while serde_json walks through `text`.
struct Decoder<'a> {
    text: &'a str,
    wire: Vec<u8>,
    /// The error, if it is about the meaning of valid JSON.
    invalid: Option<InvalidJson>,
    /// Whether unknown names are errors. etcd ignores them, but a misspelt `dry_run` must not cause
    /// a change.
    is_strict: bool,
}

impl Decoder<'_> {
    /// Records an error at `token`, which is a slice of the text.
    fn refuse<E: de::Error>(&mut self, token: &str, reason: fmt::Arguments<'_>) -> E {
        let offset = token
            .as_ptr()
            .addr()
            .wrapping_sub(self.text.as_ptr().addr());
        let before = self.text.get(..offset).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        let text = format!("proto: (line {line}:{column}): {reason}");
        self.invalid = Some(InvalidJson(text));
        E::custom("invalid request")
    }

    /// Starts a field whose length is not known yet. Returns where its content starts.
    fn begin_field(&mut self, field: &Field) -> usize {
        encode_key(field.number, WireType::LengthDelimited, &mut self.wire);
        self.wire.push(0);
        self.wire.len()
    }

    /// Writes the length of the content since `start` before it.
    fn end_field(&mut self, start: usize) {
        let length = (self.wire.len() - start) as u64;
        let mut prefix = [0; 10];
        encode_varint(length, &mut &mut prefix[..]);
        let prefix = prefix.into_iter().take(encoded_len_varint(length));
        self.wire.splice(start - 1..start, prefix);
    }

    fn scalar<E: de::Error>(&mut self, field: &Field, token: &str) -> Result<(), E> {
        self.write_scalar(field, token).ok_or_else(|| {
            let (kind, name) = (kind_name(field.kind), &field.json_name);
            let value = truncated(token);
            let reason = format_args!("invalid value for {kind} field {name}: {value}");
            self.refuse(token, reason)
        })
    }

    /// Encodes the JSON `token` as the value of `field`. `None` if it is invalid for the field's
    /// type.
    fn write_scalar(&mut self, field: &Field, token: &str) -> Option<()> {
        let number = || integer::parse(&unquoted(token).unwrap_or(token.into()));
        let value = match field.kind {
            Kind::Bool => token.parse::<bool>().ok()?.into(),
            Kind::Int64 => i64::try_from(number()?).ok()? as u64,
            Kind::Uint64 => u64::try_from(number()?).ok()?,
            Kind::Uint32 => u32::try_from(number()?).ok()?.into(),
            Kind::Enum(index) => match unquoted(token) {
                Some(name) => {
                    let mut values = Schema::get().enums[index].values.iter();
                    // An unknown name is treated like an unknown field.
                    let Some((_, value)) = values.find(|(known, _)| *known == name) else {
                        return (!self.is_strict).then_some(());
                    };
                    *value as u64
                }
                None => i32::try_from(number()?).ok()? as u64,
            },
            Kind::String | Kind::Bytes => {
                let (text, start) = (unquoted(token)?, self.begin_field(field));
                match field.kind {
                    Kind::Bytes => from_base64(&text, &mut self.wire)?,
                    _ => self.wire.extend_from_slice(text.as_bytes()),
                }
                self.end_field(start);
                return Some(());
            }
            Kind::Message(_) => return None,
        };
        encode_key(field.number, WireType::Varint, &mut self.wire);
        encode_varint(value, &mut self.wire);
        Some(())
    }
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::Int64 => "int64",
        Kind::Uint64 => "uint64",
        Kind::Uint32 => "uint32",
        Kind::String => "string",
        Kind::Bytes => "bytes",
        Kind::Enum(_) => "enum",
        Kind::Message(_) => "message",
    }
}

/// The content of a JSON string; `None` for other tokens.
fn unquoted(token: &str) -> Option<Cow<'_, str>> {
    let content = token.strip_prefix('"')?.strip_suffix('"')?;
    match content.contains('\\') {
        true => serde_json::from_str(token).ok().map(Cow::Owned),
        false => Some(content.into()),
    }
}

/// Decodes base64 in either alphabet. Padding is optional, but must be complete.
fn from_base64(text: &str, wire: &mut Vec<u8>) -> Option<()> {
    const CONFIG: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true);
    static ALPHABETS: [GeneralPurpose; 2] = [
        GeneralPurpose::new(&STANDARD, CONFIG),
        GeneralPurpose::new(&URL_SAFE, CONFIG),
    ];
    let text: Cow<'_, str> = match text.contains('\n') || text.contains('\r') {
        true => text.replace(['\n', '\r'], "").into(),
        false => text.into(),
    };
    if text.ends_with('=') && !text.len().is_multiple_of(4) {
        return None;
    }
    let start = wire.len();
    ALPHABETS.iter().find_map(|alphabet| {
        wire.truncate(start);
        alphabet.decode_vec(&*text, wire).ok()
    })
}

/// Visits the fields of a message.
struct MessageVisitor<'d, 'a> {
    decoder: &'d mut Decoder<'a>,
    message: &'static MessageType,
}

impl<'a> Visitor<'a> for MessageVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let MessageVisitor { decoder, message } = self;
        // One bit for each field that has occurred, and one for each oneof that is set.
        let (mut seen, mut oneofs) = (0_u64, 0_u64);
        while let Some(key) = map.next_key::<&RawValue>()? {
            let (key, name) = (key.get(), unquoted(key.get()).unwrap_or_default());
            let is_named = |field: &Field| field.name == name || field.json_name == name;
            let Some(index) = message.fields.iter().position(is_named) else {
                if decoder.is_strict {
                    return Err(
                        decoder.refuse(key, format_args!("unknown field {}", truncated(key)))
                    );
                }
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if seen & (1 << index) != 0 {
                return Err(decoder.refuse(key, format_args!("duplicate field {key}")));
            }
            seen |= 1 << index;
            let field = &message.fields[index];
            let is_set = map.next_value_seed(Nullable(Value { decoder, field }))?;
            if let Some(oneof) = field.oneof.filter(|_| is_set) {
                if oneofs & (1 << oneof) != 0 {
                    let (message, oneof) = (&message.name, &message.oneofs[oneof]);
                    let reason =
                        format_args!("error parsing {key}, oneof {message}.{oneof} is already set");
                    return Err(decoder.refuse(key, reason));
                }
                oneofs |= 1 << oneof;
            }
        }
        Ok(())
    }
}

/// The whole value of a field. `null` leaves it unset; the result says whether it is set.
struct Nullable<'d, 'a>(Value<'d, 'a>);

impl<'a> DeserializeSeed<'a> for Nullable<'_, 'a> {
    type Value = bool;

    fn deserialize<D: Deserializer<'a>>(self, json: D) -> Result<bool, D::Error> {
        json.deserialize_option(self)
    }
}

impl<'a> Visitor<'a> for Nullable<'_, 'a> {
    type Value = bool;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_none<E: de::Error>(self) -> Result<bool, E> {
        Ok(false)
    }

    fn visit_some<D: Deserializer<'a>>(self, json: D) -> Result<bool, D::Error> {
        if let Some(entry) = self.0.field.map_entry() {
            return json
                .deserialize_map(MapVisitor(self.0, entry))
                .map(|()| true);
        }
        match self.0.field.is_repeated {
            true => json.deserialize_seq(self),
            false => self.0.deserialize(json).map(|()| true),
        }
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<bool, A::Error> {
        let Value { decoder, field } = self.0;
        while items.next_element_seed(Value { decoder, field })?.is_some() {}
        Ok(true)
    }
}

/// Visits the entries of a map, which have these two fields. The last value of a key counts, as in
/// protobuf: finding duplicates would take memory.
struct MapVisitor<'d, 'a>(Value<'d, 'a>, &'static [Field; 2]);

impl<'a> Visitor<'a> for MapVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        let MapVisitor(Value { decoder, field }, [key_field, value_field]) = self;
        while let Some((key, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            let start = decoder.begin_field(field);
            decoder.scalar::<A::Error>(key_field, key.get())?;
            decoder.scalar::<A::Error>(value_field, value.get())?;
            decoder.end_field(start);
        }
        Ok(())
    }
}

/// A single value of a field, or one item of a repeated field.
struct Value<'d, 'a> {
    decoder: &'d mut Decoder<'a>,
    field: &'static Field,
}

impl<'a> DeserializeSeed<'a> for Value<'_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, json: D) -> Result<(), D::Error> {
        let Value { decoder, field } = self;
        let Kind::Message(index) = field.kind else {
            let token: &RawValue = de::Deserialize::deserialize(json)?;
            return decoder.scalar(field, token.get());
        };
        let (message, start) = (Schema::get().message(index), decoder.begin_field(field));
        // serde_json ends the recursion at a depth of 128.
        json.deserialize_map(MessageVisitor { decoder, message })?;
        decoder.end_field(start);
        Ok(())
    }
}
