//! Requests of any type, made from the descriptors of the API.

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto as Field, FileDescriptorSet};
use std::collections::BTreeMap;

/// The lease that the attacked tenant has. Its keys, and a user and a role, begin with `k`.
pub(super) const LEASE: i64 = 7;

/// A message or some of its fields, in both encodings.
#[derive(Clone, Default)]
pub(super) struct Encoded {
    pub(super) protobuf: Vec<u8>,
    pub(super) json: String,
}

/// The RPCs and messages of the API.
pub(super) struct Api {
    /// The type of the request, by the path of its RPC.
    pub(super) rpcs: BTreeMap<String, String>,
    messages: BTreeMap<String, DescriptorProto>,
}

impl Api {
    pub(super) fn read() -> Api {
        let served = holdfast_proto::SERVED_DESCRIPTOR_SETS.concat();
        let set = FileDescriptorSet::decode(&served[..]).unwrap();
        let (mut rpcs, mut messages, mut scopes) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for file in &set.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    rpcs.insert(path, method.input_type().to_owned());
                }
            }
            scopes.push((format!(".{}", file.package()), &file.message_type));
        }
        while let Some((scope, types)) = scopes.pop() {
            for message in types {
                let name = format!("{scope}.{}", message.name());
                scopes.push((name.clone(), &message.nested_type));
                messages.insert(name, message.clone());
            }
        }
        Api { rpcs, messages }
    }

    /// A request that names what the tenant has, so that most handlers accept it.
    pub(super) fn plausible(&self, message: &str) -> Encoded {
        self.with(message, &Field::default(), None)
    }

    /// Like [`Self::plausible`], with an unknown field of `bytes` bytes.
    pub(super) fn padded(&self, message: &str, bytes: usize) -> Encoded {
        let unknown = Field {
            name: Some("padding".to_owned()),
            number: Some(1_000),
            ..Field::default()
        };
        self.with(message, &unknown, Some(field(&unknown, &long(bytes), 1)))
    }

    /// For each field of variable length, at any depth: its name, and a request in which it takes
    /// `bytes`. `seen` has the types that are done.
    pub(super) fn maximal(
        &self,
        message: &str,
        bytes: usize,
        seen: &mut Vec<String>,
    ) -> Vec<(String, Encoded)> {
        if seen.iter().any(|done| done == message) {
            return Vec::new();
        }
        seen.push(message.to_owned());
        let mut all = Vec::new();
        for of in &self.messages[message].field {
            let mut add = |name: &str, value: &Encoded, count| {
                let request = self.with(message, of, Some(field(of, value, count)));
                all.push((format!(".{}{name}", of.name()), request));
            };
            let empty = match of.r#type() {
                Type::Bytes | Type::String => {
                    add("", &long(bytes), 1);
                    long(0)
                }
                Type::Message => {
                    for (name, inner) in self.maximal(of.type_name(), bytes, seen) {
                        add(&name, &inner, 1);
                    }
                    object(&[])
                }
                _ => number(of, 0),
            };
            if of.label() == Label::Repeated {
                add("[]", &empty, bytes / field(of, &empty, 1).protobuf.len());
            }
        }
        all
    }

    /// A plausible request whose numbers are as large as possible, if it has any.
    pub(super) fn with_largest_numbers(&self, message: &str) -> Option<Encoded> {
        let all = &self.messages[message].field;
        let largest = |of: &Field| match of.r#type() {
            Type::Int64 | Type::Uint64 | Type::Uint32 => Some(number(of, i64::MAX)),
            Type::Message if of.label() != Label::Repeated => {
                self.with_largest_numbers(of.type_name())
            }
            _ => None,
        };
        all.iter().find_map(largest)?;
        let fields = all.iter().filter(|of| is_first_choice(all, of));
        let fields =
            fields.filter_map(|of| Some(field(of, &largest(of).or_else(|| self.value(of))?, 1)));
        Some(object(&fields.collect::<Vec<_>>()))
    }

    /// A plausible request, with `replacement` instead of one field.
    fn with(&self, message: &str, replaced: &Field, replacement: Option<Encoded>) -> Encoded {
        let all = &self.messages[message].field;
        let kept = all
            .iter()
            .filter(|of| is_first_choice(all, of) && !are_alternatives(of, replaced));
        let fields = kept.filter_map(|of| Some(field(of, &self.value(of)?, 1)));
        object(&fields.chain(replacement).collect::<Vec<_>>())
    }

    /// A plausible value for a field, or `None` if the field is left out.
    fn value(&self, of: &Field) -> Option<Encoded> {
        let text = |text: &str, json: &str| Encoded {
            protobuf: text.into(),
            json: format!("\"{json}\""),
        };
        Some(match (of.r#type(), of.name()) {
            (Type::Bytes, "key" | "name") => text("k", &BASE64_STANDARD.encode("k")),
            (Type::Bytes, "range_end") => text("l", &BASE64_STANDARD.encode("l")),
            (Type::String, "name" | "user" | "role") => text("k", "k"),
            (Type::Int64, "ID" | "lease") => number(of, LEASE),
            (Type::Int64, "start_revision") => number(of, 1),
            (Type::Bool, "prev_kv" | "keys") => Encoded {
                protobuf: vec![1],
                json: "true".to_owned(),
            },
            (Type::Message, _) => self.plausible(of.type_name()),
            _ => return None,
        })
    }
}

/// Whether two fields exclude each other: they are the same field, or in the same `oneof`.
fn are_alternatives(a: &Field, b: &Field) -> bool {
    a.number == b.number || (a.oneof_index.is_some() && a.oneof_index == b.oneof_index)
}

/// Whether the field `of` is in no `oneof`, or is the first field of its `oneof`.
fn is_first_choice(all: &[Field], of: &Field) -> bool {
    all.iter().find(|other| are_alternatives(other, of)) == Some(of)
}

fn wire_type(of: &Field) -> WireType {
    match of.r#type.map(|_| of.r#type()) {
        None | Some(Type::Bytes | Type::String | Type::Message) => WireType::LengthDelimited,
        Some(Type::Fixed64 | Type::Sfixed64 | Type::Double) => WireType::SixtyFourBit,
        Some(Type::Fixed32 | Type::Sfixed32 | Type::Float) => WireType::ThirtyTwoBit,
        Some(_) => WireType::Varint,
    }
}

fn number(of: &Field, value: i64) -> Encoded {
    let (mut protobuf, json) = (Vec::new(), value.to_string());
    match wire_type(of) {
        WireType::SixtyFourBit => protobuf.extend(value.to_le_bytes()),
        WireType::ThirtyTwoBit => protobuf.extend((value as i32).to_le_bytes()),
        _ => encode_varint(value.cast_unsigned(), &mut protobuf),
    }
    Encoded { protobuf, json }
}

fn long(bytes: usize) -> Encoded {
    Encoded {
        protobuf: vec![b'k'; bytes],
        json: format!("\"{}\"", BASE64_STANDARD.encode("kkk").repeat(bytes / 3)),
    }
}

/// A field with `count` times this value.
fn field(of: &Field, value: &Encoded, count: usize) -> Encoded {
    let mut one = Vec::new();
    encode_key(of.number().cast_unsigned(), wire_type(of), &mut one);
    if wire_type(of) == WireType::LengthDelimited {
        encode_varint(value.protobuf.len() as u64, &mut one);
    }
    one.extend_from_slice(&value.protobuf);
    let (name, value) = (of.name(), &value.json);
    Encoded {
        protobuf: one.repeat(count),
        json: match of.label() {
            // A map. Its generated entries have at most a key.
            Label::Repeated if of.type_name().ends_with("Entry") => {
                let key = value.split('"').nth(3).unwrap_or_default();
                let entries = format!(",\"{key}\":0").repeat(count);
                format!("\"{name}\":{{{}}}", &entries[1..])
            }
            Label::Repeated => format!(
                "\"{name}\":[{}{value}]",
                format!("{value},").repeat(count - 1)
            ),
            _ => format!("\"{name}\":{value}"),
        },
    }
}

fn object(fields: &[Encoded]) -> Encoded {
    let parts = fields.iter().map(|it| (&it.protobuf[..], &it.json[..]));
    let (protobuf, json): (Vec<_>, Vec<_>) = parts.unzip();
    Encoded {
        protobuf: protobuf.concat(),
        json: format!("{{{}}}", json.join(",")),
    }
}
