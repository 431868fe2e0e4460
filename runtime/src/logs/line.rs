//! Formats one event as one line.

use super::Severity;
use crate::logs::config::LogFormat;
use std::error::Error;
use std::fmt::{self, Debug, Write};
use std::time::SystemTime;
use time::OffsetDateTime;
use tracing::Metadata;
use tracing::field::{Field, Visit};

/// Maximum length of a field's text in bytes, before escaping. Keys of clients can be as long as a
/// request.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// A line being built. The message comes first in the line, but not always first in the event.
pub(super) struct Line {
    format: LogFormat,
    /// Level, time and caller.
    head: String,
    message: String,
    /// Each field starts with its separator.
    fields: String,
}

impl Line {
    pub(super) fn begin(
        format: LogFormat,
        level: Severity,
        at: SystemTime,
        metadata: &Metadata<'_>,
    ) -> Line {
        let mut head = String::with_capacity(256);
        let location = SourceLocation {
            file: metadata.file(),
            line: metadata.line(),
        };
        // Writing to a String cannot fail. The same holds below.
        let _ = match format {
            LogFormat::Json => write!(
                head,
                r#"{{"level":"{}","ts":"{}","caller":"{}","#,
                level.as_str(),
                Timestamp(at),
                JsonText(&location.to_string()),
            ),
            LogFormat::Console => {
                write!(head, "{}\t{}\t{location}\t", Timestamp(at), level.as_str())
            }
            LogFormat::Terminal { .. } => {
                let (hour, minute, second) = OffsetDateTime::from(at).to_hms();
                write!(
                    head,
                    "{hour:02}:{minute:02}:{second:02}Z {}: ",
                    level.as_str()
                )
            }
        };
        Line {
            format,
            head,
            message: String::new(),
            fields: String::new(),
        }
    }

    /// Adds the field `hint` if the line quotes the error `EACCES`.
    pub(super) fn explain_permission_error(&mut self, hint: &str) {
        const EACCES: &str = "(os error 13)";
        if self.message.contains(EACCES) || self.fields.contains(EACCES) {
            let _ = match self.format {
                LogFormat::Terminal { .. } => write!(self.fields, "; {hint}"),
                _ => write!(self.fields, r#","hint":"{}""#, JsonText(hint)),
            };
        }
    }

    pub(super) fn end(self) -> String {
        let Line {
            format,
            mut head,
            message,
            fields,
        } = self;
        match format {
            LogFormat::Json => {
                head.push_str(r#""msg":""#);
                head.push_str(&message);
                head.push('"');
                head.push_str(&fields);
                head.push_str("}\n");
            }
            LogFormat::Console => {
                head.push_str(&message);
                if let Some(fields) = fields.strip_prefix(',') {
                    let _ = write!(head, "\t{{{fields}}}");
                }
                head.push('\n');
            }
            // Further lines are indented, so that a value cannot pose as another event.
            LogFormat::Terminal { columns } => {
                return crate::terminal::hanging(&head, &(message + &fields), 2, columns);
            }
        }
        head
    }

    /// Appends the separator and the name of a field.
    fn write_name(&mut self, field: &Field) {
        let name = field.name();
        let name = name.strip_prefix("r#").unwrap_or(name);
        let _ = match self.format {
            LogFormat::Terminal { .. } if name == "error" => write!(self.fields, ": "),
            LogFormat::Terminal { .. } => write!(self.fields, " {name}="),
            _ => write!(self.fields, r#","{}":"#, JsonText(name)),
        };
    }

    /// Appends the message, or a field whose value needs escaping.
    fn write_text(&mut self, field: &Field, text: fmt::Arguments<'_>) {
        let is_message = field.name() == "message";
        if matches!(self.format, LogFormat::Terminal { .. }) {
            if is_message {
                let _ = EscapingWriter::without_quotes(&mut self.message).write_fmt(text);
                return;
            }
            self.write_name(field);
            if field.name() == "error" {
                let _ = EscapingWriter::without_quotes(&mut self.fields).write_fmt(text);
                return;
            }
            // Without quotes, a value could pose as further fields.
            let mut value = String::new();
            let _ = EscapingWriter::new(&mut value).write_fmt(text);
            let quote = if value.contains(char::is_whitespace) {
                "\""
            } else {
                ""
            };
            let _ = write!(self.fields, "{quote}{value}{quote}");
        } else if is_message {
            let _ = EscapingWriter::new(&mut self.message).write_fmt(text);
        } else {
            self.write_name(field);
            self.fields.push('"');
            let _ = EscapingWriter::new(&mut self.fields).write_fmt(text);
            self.fields.push('"');
        }
    }

    /// Appends a number or a boolean, without quotes.
    fn write_unquoted(&mut self, field: &Field, value: impl fmt::Display) {
        if field.name() == "message" {
            self.write_text(field, format_args!("{value}"));
            return;
        }
        self.write_name(field);
        let _ = write!(self.fields, "{value}");
    }
}

impl Visit for Line {
    fn record_f64(&mut self, field: &Field, value: f64) {
        // JSON cannot represent infinities.
        if value.is_finite() {
            self.write_unquoted(field, value);
        } else {
            self.write_text(field, format_args!("{value}"));
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.write_unquoted(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.write_unquoted(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.write_unquoted(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.write_text(field, format_args!("{value}"));
    }

    fn record_error(&mut self, field: &Field, value: &(dyn Error + 'static)) {
        self.write_text(field, format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.write_text(field, format_args!("{value:?}"));
    }
}

/// Writes text as the inside of a JSON string, escaped and cut to [`TEXT_BYTES_MAX`].
struct EscapingWriter<'a> {
    output: &'a mut String,
    remaining_bytes: usize,
    is_truncated: bool,
    is_quoted: bool,
}

impl EscapingWriter<'_> {
    fn new(output: &mut String) -> EscapingWriter<'_> {
        EscapingWriter {
            output,
            remaining_bytes: TEXT_BYTES_MAX,
            is_truncated: false,
            is_quoted: true,
        }
    }

    /// For text that is not between quotation marks, and so may contain them.
    fn without_quotes(output: &mut String) -> EscapingWriter<'_> {
        EscapingWriter {
            is_quoted: false,
            ..EscapingWriter::new(output)
        }
    }
}

impl Write for EscapingWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for c in text.chars() {
            if self.is_truncated {
                return Ok(());
            }
            let Some(remaining_bytes) = self.remaining_bytes.checked_sub(c.len_utf8()) else {
                self.is_truncated = true;
                self.output.push_str("… (cut)");
                return Ok(());
            };
            self.remaining_bytes = remaining_bytes;
            match c {
                '"' if self.is_quoted => self.output.push_str("\\\""),
                '\\' => self.output.push_str("\\\\"),
                '\n' => self.output.push_str("\\n"),
                '\r' => self.output.push_str("\\r"),
                '\t' => self.output.push_str("\\t"),
                // Control characters, including C1, Unicode line separators, and changes of direction.
                c if c.is_control()
                    || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') =>
                {
                    write!(self.output, "\\u{:04x}", u32::from(c))?;
                }
                c => self.output.push(c),
            }
        }
        Ok(())
    }
}

struct JsonText<'a>(&'a str);

impl fmt::Display for JsonText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut escaped = String::new();
        EscapingWriter::new(&mut escaped).write_str(self.0)?;
        f.write_str(&escaped)
    }
}

/// The caller as `server/serve.rs:42`: the last directory other than `src`, and the file, like
/// zap's package and file.
struct SourceLocation<'a> {
    file: Option<&'a str>,
    line: Option<u32>,
}

impl fmt::Display for SourceLocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(file) = self.file else {
            return f.write_str("undefined");
        };
        let mut parts = file.rsplit(['/', '\\']).filter(|part| *part != "src");
        let name = parts.next().unwrap_or_default();
        if let Some(directory) = parts.next() {
            write!(f, "{directory}/")?;
        }
        write!(f, "{name}:{}", self.line.unwrap_or_default())
    }
}

/// `2026-01-02T15:04:05.999999Z`.
struct Timestamp(SystemTime);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = OffsetDateTime::from(self.0);
        write!(
            f,
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:06}Z",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second(),
            at.microsecond()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn timestamps_have_microseconds_and_locations_have_directory_and_file() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_micros(1_767_366_245_000_009);
        assert_eq!(Timestamp(at).to_string(), "2026-01-02T15:04:05.000009Z");
        for (file, location) in [
            ("server/src/serve.rs", "server/serve.rs:42"),
            ("server/src/grpc/kv.rs", "grpc/kv.rs:42"),
            ("/a/b/src/main.rs", "b/main.rs:42"),
            ("main.rs", "main.rs:42"),
        ] {
            let line = Some(42);
            let shown = SourceLocation {
                file: Some(file),
                line,
            };
            assert_eq!(shown.to_string(), location);
        }
    }

    #[test]
    fn text_cannot_change_the_direction_of_a_line() {
        assert_eq!(JsonText("a\u{202e}b").to_string(), "a\\u202eb");
    }
}
