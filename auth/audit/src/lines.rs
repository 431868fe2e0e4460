//! Reads a file line by line, with a maximum line length.

use std::io::{self, BufRead, BufReader, Read};

/// Well above the longest record, which has 56 KiB.
pub(crate) const MAX_LINE_BYTES: usize = 128 << 10;

/// Bytes per read.
const READ_BYTES: usize = 256 << 10;

/// An iterator over lines and their offsets.
pub(crate) struct Lines<R> {
    source: BufReader<R>,
    offset: u64,
    number: u64,
    /// The last result was part of a long line.
    is_in_long_line: bool,
    buffer: Vec<u8>,
}

/// A line, or part of a line that is too long.
pub(crate) struct Line<'a> {
    /// The bytes, including the newline if there is one.
    pub(crate) bytes: &'a [u8],
    /// Offset of the line in the file.
    pub(crate) offset: u64,
    /// Line number, starting at 1.
    pub(crate) number: u64,
    pub(crate) shape: LineShape,
}

/// Whether a [`Line`] is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineShape {
    Whole,
    /// The file ends before the newline.
    Torn,
    /// Part of a line that is too long; more parts may follow.
    Part,
}

impl<R: Read> Lines<R> {
    /// `offset` is the current position of `source`.
    pub(crate) fn new(source: R, offset: u64) -> Self {
        Self {
            source: BufReader::with_capacity(READ_BYTES, source),
            offset,
            number: 0,
            is_in_long_line: false,
            buffer: Vec::new(),
        }
    }

    /// Offset of the next line.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    pub(crate) fn next(&mut self) -> io::Result<Option<Line<'_>>> {
        self.buffer.clear();
        let limit = MAX_LINE_BYTES as u64;
        let read_bytes = (&mut self.source)
            .take(limit)
            .read_until(b'\n', &mut self.buffer)?;
        if read_bytes == 0 {
            return Ok(None);
        }
        let has_newline = self.buffer.last() == Some(&b'\n');
        let was_in_long_line = std::mem::replace(
            &mut self.is_in_long_line,
            !has_newline && read_bytes as u64 == limit,
        );
        let shape = if was_in_long_line || self.is_in_long_line {
            LineShape::Part
        } else if has_newline {
            LineShape::Whole
        } else {
            LineShape::Torn
        };
        let offset = self.offset;
        self.offset += read_bytes as u64;
        if !was_in_long_line {
            self.number += 1;
        }
        Ok(Some(Line {
            bytes: &self.buffer,
            offset,
            number: self.number,
            shape,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_offsets_and_overlong_lines_are_split() {
        let mut text = b"one\n\n".to_vec();
        text.resize(text.len() + MAX_LINE_BYTES + 5, b'x');
        text.extend_from_slice(b"\nlast");
        let mut lines = Lines::new(text.as_slice(), 100);
        let mut found = Vec::new();
        while let Some(line) = lines.next().unwrap() {
            found.push((line.number, line.offset, line.bytes.len(), line.shape));
        }
        let long = MAX_LINE_BYTES as u64;
        assert_eq!(
            found,
            [
                (1, 100, 4, LineShape::Whole),
                (2, 104, 1, LineShape::Whole),
                (3, 105, MAX_LINE_BYTES, LineShape::Part),
                (3, 105 + long, 6, LineShape::Part),
                (4, 111 + long, 4, LineShape::Torn),
            ]
        );
    }
}
