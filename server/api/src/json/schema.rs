//! The messages of the API, read from its descriptors.

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    FileDescriptorSet,
};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The files whose services the gateway omits: `/health` replaces gRPC's health check, and only
/// `holdfastctl` drives an import.
const OMITTED_FILES: [&str; 2] = ["health.proto", "import.proto"];
/// The maximum number of fields in a message. The decoder tracks the fields that it has seen in the
/// bits of one `u64`.
const FIELDS_MAX: usize = u64::BITS as usize;

/// The type of a field. Enums and messages are indexes into the [`Schema`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bool,
    Int64,
    Uint64,
    Uint32,
    String,
    Bytes,
    Enum(usize),
    Message(usize),
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    pub(crate) name: String,
    /// The name in lowerCamelCase, which requests may use instead.
    pub(crate) json_name: String,
    pub(crate) kind: Kind,
    pub(crate) is_repeated: bool,
    /// An index into [`MessageType::oneofs`].
    pub(crate) oneof: Option<usize>,
}

impl Field {
    /// The key and the value of an entry, if this is a map.
    pub(crate) fn map_entry(&self) -> Option<&'static [Field; 2]> {
        let Kind::Message(index) = self.kind else {
            return None;
        };
        let entry = Schema::get().message(index);
        entry.fields.first_chunk().filter(|_| entry.is_map_entry)
    }
}

/// The type of a protobuf message.
#[derive(Debug)]
pub struct MessageType {
    /// The name with its package.
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
    pub(crate) oneofs: Vec<String>,
    /// In protobuf, a map is a repeated field of such messages.
    pub(crate) is_map_entry: bool,
}

impl MessageType {
    /// Whether it belongs to Holdfast's own services, which need not be as lenient as etcd.
    pub fn is_own(&self) -> bool {
        self.name.starts_with("holdfast.")
    }
}

pub(crate) struct EnumType {
    /// The name with its package.
    pub(crate) name: String,
    pub(crate) values: Vec<(String, i32)>,
}

pub(crate) struct Method {
    pub(crate) request: usize,
    pub(crate) response: usize,
    pub(crate) streams_requests: bool,
    pub(crate) streams_responses: bool,
}

/// All message types, enums and RPCs that the gateway serves.
pub(crate) struct Schema {
    pub(crate) messages: Vec<MessageType>,
    pub(crate) enums: Vec<EnumType>,
    /// By gRPC path.
    methods: BTreeMap<String, Method>,
}

impl Schema {
    pub(crate) fn get() -> &'static Schema {
        #[expect(
            clippy::expect_used,
            reason = "the input is a constant, which every test reads"
        )]
        static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
            Schema::read(holdfast_proto::FILE_DESCRIPTOR_SET)
                .expect("the API has only field types that the gateway knows")
        });
        &SCHEMA
    }

    pub(crate) fn message(&self, index: usize) -> &MessageType {
        &self.messages[index]
    }

    pub(crate) fn method(&self, rpc: &str) -> Option<&Method> {
        self.methods.get(rpc)
    }

    fn read(descriptors: &[u8]) -> Option<Schema> {
        let mut files = FileDescriptorSet::decode(descriptors).ok()?.file;
        files.retain(|file| !OMITTED_FILES.contains(&file.name()));
        let mut types = Types::default();
        for file in &files {
            types.add(file.package(), &file.message_type, &file.enum_type);
        }
        let mut methods = BTreeMap::new();
        for file in &files {
            types.add_methods(file, &mut methods)?;
        }
        let messages = types.messages.iter();
        let messages = messages.map(|(name, message)| types.message(name, message));
        Some(Schema {
            messages: messages.collect::<Option<_>>()?,
            enums: types.enums,
            methods,
        })
    }
}

/// All types by their full names, before their references are resolved.
#[derive(Default)]
struct Types<'a> {
    messages: Vec<(String, &'a DescriptorProto)>,
    enums: Vec<EnumType>,
}

impl<'a> Types<'a> {
    fn add(&mut self, scope: &str, messages: &'a [DescriptorProto], enums: &[EnumDescriptorProto]) {
        for described in enums {
            let values = described.value.iter();
            let values = values.map(|value| (value.name().to_owned(), value.number()));
            self.enums.push(EnumType {
                name: format!("{scope}.{}", described.name()),
                values: values.collect(),
            });
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type, &message.enum_type);
            self.messages.push((name, message));
        }
    }

    fn add_methods(
        &self,
        file: &FileDescriptorProto,
        methods: &mut BTreeMap<String, Method>,
    ) -> Option<()> {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let method = Method {
                    request: self.message_index(method.input_type())?,
                    response: self.message_index(method.output_type())?,
                    streams_requests: method.client_streaming(),
                    streams_responses: method.server_streaming(),
                };
                methods.insert(path, method);
            }
        }
        Some(())
    }

    fn message_index(&self, reference: &str) -> Option<usize> {
        let name = reference.strip_prefix('.')?;
        self.messages.iter().position(|(known, _)| known == name)
    }

    fn message(&self, name: &str, message: &DescriptorProto) -> Option<MessageType> {
        if message.field.len() > FIELDS_MAX {
            return None;
        }
        let fields = message.field.iter().map(|field| self.field(field));
        let fields: Vec<Field> = fields.collect::<Option<_>>()?;
        let is_map_entry = message.options.as_ref().is_some_and(|it| it.map_entry());
        // The encoder knows the zero values of only this type of map.
        let kinds = fields.iter().map(|field| field.kind);
        if is_map_entry && kinds.ne([Kind::String, Kind::Int64]) {
            return None;
        }
        let oneofs = message.oneof_decl.iter();
        Some(MessageType {
            name: name.to_owned(),
            fields,
            is_map_entry,
            oneofs: oneofs.map(|oneof| oneof.name().to_owned()).collect(),
        })
    }

    fn field(&self, field: &FieldDescriptorProto) -> Option<Field> {
        let kind = match field.r#type() {
            Type::Bool => Kind::Bool,
            Type::Int64 => Kind::Int64,
            Type::Uint64 => Kind::Uint64,
            Type::Uint32 => Kind::Uint32,
            Type::String => Kind::String,
            Type::Bytes => Kind::Bytes,
            Type::Enum => {
                let name = field.type_name().strip_prefix('.')?;
                Kind::Enum(self.enums.iter().position(|known| known.name == name)?)
            }
            Type::Message => Kind::Message(self.message_index(field.type_name())?),
            _ => return None,
        };
        Some(Field {
            number: field.number().try_into().ok()?,
            name: field.name().to_owned(),
            json_name: field.json_name().to_owned(),
            kind,
            is_repeated: field.label() == Label::Repeated,
            oneof: field.oneof_index.and_then(|index| index.try_into().ok()),
        })
    }
}
