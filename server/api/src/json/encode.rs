//! Translates encoded protobuf to JSON as a state machine. The input may be cut at any byte, so a
//! large response never has to be in memory as a whole.

use crate::json::schema::{Field, Kind, MessageType, Schema};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::fmt::Write;

/// Length of gRPC's prefix of a message: a flag and the length.
const PREFIX_BYTES: u8 = 5;
/// Protobuf's wire types.
const VARINT: u64 = 0;
const LENGTH_DELIMITED: u64 = 2;
/// The field number of the key in an entry of a map.
const MAP_KEY: u32 = 1;

/// A response does not fit its type. The server has encoded it, so this is a bug.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("etcdserver: a response cannot be translated to JSON")]
pub struct InvalidResponse;

/// What the next bytes are.
#[derive(Clone, Copy)]
enum State {
    /// The prefix, of which this many bytes were read.
    Prefix(u8),
    Key,
    /// The value of this field, or its length.
    Number(&'static Field),
    /// The content of a string or of bytes, up to this position.
    Content(Kind, u64),
}

/// A message whose start was read, but not yet its end.
struct OpenMessage {
    message: &'static MessageType,
    /// The position after its last byte.
    end: u64,
    /// The field that was written last, which decides the separator before the next one.
    last: Option<&'static Field>,
}

/// Translates the body of a gRPC response. It relies on the way in which the server encodes: the
/// items of a repeated field are adjacent and not packed, and other fields occur at most once.
pub struct Encoder {
    message: &'static MessageType,
    state: State,
    open_messages: Vec<OpenMessage>,
    /// Bytes of the current message that were read.
    position: u64,
    /// The bits of a number that were read, and how many there are.
    number: (u64, u32),
    /// The last bytes of the content so far, which are no whole unit of base64 or UTF-8.
    carry: Vec<u8>,
}

impl Encoder {
    /// Starts a body whose messages have this type.
    pub fn new(message: &'static MessageType) -> Encoder {
        Encoder {
            message,
            state: State::Prefix(0),
            open_messages: Vec::new(),
            position: 0,
            number: (0, 0),
            carry: Vec::new(),
        }
    }

    /// Consumes `body` up to the end of a message, and appends its JSON to `text`. Returns whether
    /// the message is complete; otherwise all of `body` is consumed.
    ///
    /// # Errors
    /// [`InvalidResponse`]. The encoder must not be used afterwards.
    pub fn push(&mut self, body: &mut &[u8], text: &mut String) -> Result<bool, InvalidResponse> {
        while let Some((&byte, rest)) = body.split_first() {
            match self.state {
                State::Content(kind, end) => {
                    let length = (end - self.position).min(body.len() as u64) as usize;
                    let (content, rest) = body.split_at(length);
                    *body = rest;
                    self.position += length as u64;
                    self.on_content(kind, content, self.position == end, text)?;
                }
                State::Prefix(read) => {
                    *body = rest;
                    self.on_prefix_byte(read, byte, text);
                }
                State::Key | State::Number(_) => {
                    *body = rest;
                    self.varint(byte, text)?;
                }
            }
            // Between two fields, one or more messages may end.
            if matches!(self.state, State::Key) && self.number.1 == 0 && self.close(text)? {
                self.state = State::Prefix(0);
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn on_prefix_byte(&mut self, read: u8, byte: u8, text: &mut String) {
        // The flag is shifted out.
        self.number.0 = u64::from((self.number.0 as u32) << 8 | u32::from(byte));
        self.state = State::Prefix(read + 1);
        if read + 1 == PREFIX_BYTES {
            self.position = 0;
            let (length, _) = std::mem::take(&mut self.number);
            self.open(self.message, length, text);
        }
    }

    fn varint(&mut self, byte: u8, text: &mut String) -> Result<(), InvalidResponse> {
        self.position += 1;
        let bits = u64::from(byte & 0x7f).checked_shl(self.number.1);
        self.number = (
            self.number.0 | bits.ok_or(InvalidResponse)?,
            self.number.1 + 7,
        );
        if byte & 0x80 != 0 {
            return Ok(());
        }
        let (number, _) = std::mem::take(&mut self.number);
        match self.state {
            State::Number(field) => self.on_value(field.kind, number, text),
            _ => self.on_key(number, text),
        }
    }

    /// Handles the key of a protobuf field, `number << 3 | wire type`, and writes the field's name.
    fn on_key(&mut self, key: u64, text: &mut String) -> Result<(), InvalidResponse> {
        let open_message = self.open_messages.last_mut().ok_or(InvalidResponse)?;
        let mut fields = open_message.message.fields.iter();
        let field = fields.find(|field| u64::from(field.number) == key >> 3);
        let field = field.ok_or(InvalidResponse)?;
        let wire_type = match field.kind {
            Kind::String | Kind::Bytes | Kind::Message(_) => LENGTH_DELIMITED,
            _ => VARINT,
        };
        if key & 7 != wire_type {
            return Err(InvalidResponse);
        }
        self.state = State::Number(field);
        let last = open_message.last.replace(field);
        if open_message.message.is_map_entry {
            text.push_str(match (last, field.number) {
                (_, MAP_KEY) => "",
                (Some(_), _) => ":",
                // Protobuf omits an empty key.
                (None, _) => r#""":"#,
            });
            return Ok(());
        }
        match last {
            Some(last) if last.is_repeated && last.number == field.number => {
                text.push(',');
                return Ok(());
            }
            Some(last) => text.extend([brackets(last).1, ","]),
            None => {}
        }
        text.push('"');
        text.push_str(&field.name);
        text.extend(["\":", brackets(field).0]);
        Ok(())
    }

    /// Handles the varint after a key: the field's value, or the length of its content.
    fn on_value(
        &mut self,
        kind: Kind,
        number: u64,
        text: &mut String,
    ) -> Result<(), InvalidResponse> {
        self.state = State::Key;
        let end = self.position.checked_add(number).ok_or(InvalidResponse);
        // Writing to a String cannot fail.
        let _ = match kind {
            Kind::Bool => write!(text, "{}", number != 0),
            Kind::Int64 => write!(text, "\"{}\"", number as i64),
            Kind::Uint64 => write!(text, "\"{number}\""),
            Kind::Uint32 => write!(text, "{number}"),
            Kind::Enum(index) => {
                let mut values = Schema::get().enums[index].values.iter();
                match values.find(|(_, value)| *value == number as i32) {
                    Some((name, _)) => write!(text, "\"{name}\""),
                    None => write!(text, "{}", number as i32),
                }
            }
            Kind::String | Kind::Bytes if number == 0 => text.write_str("\"\""),
            Kind::String | Kind::Bytes => {
                self.state = State::Content(kind, end?);
                text.write_char('"')
            }
            Kind::Message(index) => {
                self.open(Schema::get().message(index), end?, text);
                Ok(())
            }
        };
        Ok(())
    }

    /// Writes the next piece of a string, or of bytes as base64.
    fn on_content(
        &mut self,
        kind: Kind,
        content: &[u8],
        is_last: bool,
        text: &mut String,
    ) -> Result<(), InvalidResponse> {
        let mut joined = std::mem::take(&mut self.carry);
        let content = match joined.is_empty() {
            true => content,
            false => {
                joined.extend_from_slice(content);
                &joined
            }
        };
        let complete_bytes = match kind {
            _ if is_last => content.len(),
            Kind::Bytes => content.len() / 3 * 3,
            _ => match std::str::from_utf8(content) {
                Ok(_) => content.len(),
                Err(error) if error.error_len().is_none() => error.valid_up_to(),
                Err(_) => return Err(InvalidResponse),
            },
        };
        let (content, carry) = content.split_at(complete_bytes);
        self.carry = carry.to_vec();
        match kind {
            Kind::Bytes => STANDARD.encode_string(content, text),
            _ => escape(
                std::str::from_utf8(content).map_err(|_| InvalidResponse)?,
                text,
            ),
        }
        if is_last {
            text.push('"');
            self.state = State::Key;
        }
        Ok(())
    }

    fn open(&mut self, message: &'static MessageType, end: u64, text: &mut String) {
        if !message.is_map_entry {
            text.push('{');
        }
        self.state = State::Key;
        self.open_messages.push(OpenMessage {
            message,
            end,
            last: None,
        });
    }

    /// Closes the messages that end here. Returns whether the outermost one is among them.
    fn close(&mut self, text: &mut String) -> Result<bool, InvalidResponse> {
        while let Some(open_message) = self
            .open_messages
            .pop_if(|open_message| open_message.end <= self.position)
        {
            if open_message.end < self.position {
                return Err(InvalidResponse);
            }
            match (open_message.message.is_map_entry, open_message.last) {
                (false, None) => text.push('}'),
                (false, Some(last)) => text.extend([brackets(last).1, "}"]),
                // Protobuf omits an empty key and the value zero.
                (true, None) => text.push_str(r#""":"0""#),
                (true, Some(last)) if last.number == MAP_KEY => text.push_str(r#":"0""#),
                (true, Some(_)) => {}
            }
        }
        Ok(self.open_messages.is_empty())
    }
}

/// The texts before and after the values of a field.
fn brackets(field: &Field) -> (&'static str, &'static str) {
    match field.is_repeated {
        false => ("", ""),
        true if field.map_entry().is_some() => ("{", "}"),
        true => ("[", "]"),
    }
}

/// Appends the content of a JSON string.
fn escape(content: &str, text: &mut String) {
    for character in content.chars() {
        match character {
            '"' | '\\' => text.extend(['\\', character]),
            // Writing to a String cannot fail.
            '\0'..' ' => drop(write!(text, "\\u{:04x}", u32::from(character))),
            _ => text.push(character),
        }
    }
}
