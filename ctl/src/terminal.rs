//! Reads secrets from a terminal without echo, or from a line of standard input.

use std::{
    fs::File,
    io::{self, BufRead, IsTerminal, Read},
    os::fd::{AsFd, BorrowedFd},
};

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use crate::{Exit, Failure, output};

/// Maximum length of a secret; longer input is probably a file given by mistake.
const MAX_SECRET_BYTES: usize = 4096;

/// Reads a secret from standard input, after `prompt` if that is a terminal. At the end of the
/// input, reads from the controlling terminal instead. `None` if there is no such terminal.
pub(crate) fn ask(prompt: &str) -> Result<Option<String>, Failure> {
    if let Some(secret) = ask_stdin(prompt)? {
        return Ok(Some(secret));
    }
    match File::options().read(true).write(true).open("/dev/tty") {
        Ok(terminal) => read_without_echo(terminal.as_fd(), &mut &terminal, prompt),
        Err(_) => Ok(None),
    }
}

/// Like [`ask`], but reads only from standard input. `None` at the end of the input.
pub(crate) fn ask_stdin(prompt: &str) -> Result<Option<String>, Failure> {
    let input = io::stdin();
    if input.is_terminal() {
        read_without_echo(input.as_fd(), &mut input.lock(), prompt)
    } else {
        line(&mut input.lock())
    }
}

/// Reads a line without its line ending; `None` at the end of the input.
pub(crate) fn line(input: &mut impl BufRead) -> Result<Option<String>, Failure> {
    let mut line = Vec::new();
    // One more byte for the line ending, and one to detect lines that are too long.
    let max_bytes = MAX_SECRET_BYTES as u64 + 2;
    input
        .take(max_bytes)
        .read_until(b'\n', &mut line)
        .map_err(unreadable)?;
    if line.is_empty() {
        return Ok(None);
    }
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    validate_secret(line).map(Some)
}

/// Reads a line with echo off. Editing and interrupt keys are handled here: if the terminal handled
/// them, an interrupt would kill the program and leave the echo off.
fn read_without_echo(
    terminal: BorrowedFd<'_>,
    input: &mut impl Read,
    prompt: &str,
) -> Result<Option<String>, Failure> {
    let no_echo = NoEchoTerminal::new(terminal).map_err(unreadable)?;
    output::write_stderr(prompt.as_bytes());
    let read = read_keystrokes(input);
    drop(no_echo);
    output::write_stderr(b"\n");
    match read.map_err(unreadable)? {
        TypedInput::Line(line) => validate_secret(line).map(Some),
        TypedInput::End => Ok(None),
        TypedInput::Interrupt => Err(Failure::reported(Exit::Interrupted)),
    }
}

enum TypedInput {
    Line(Vec<u8>),
    End,
    Interrupt,
}

fn read_keystrokes(input: &mut impl Read) -> io::Result<TypedInput> {
    let mut line: Vec<u8> = Vec::new();
    let mut key = [0];
    loop {
        match input.read(&mut key) {
            Ok(0) => return Ok(TypedInput::End),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        }
        match key[0] {
            b'\n' | b'\r' => return Ok(TypedInput::Line(line)),
            // ^C and ^\.
            0x03 | 0x1c => return Ok(TypedInput::Interrupt),
            // ^D.
            0x04 if line.is_empty() => return Ok(TypedInput::End),
            0x04 => {}
            // ^U.
            0x15 => line.clear(),
            // ^H and backspace delete a whole character.
            0x08 | 0x7f => while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            byte if line.len() <= MAX_SECRET_BYTES => line.push(byte),
            _ => {}
        }
    }
}

fn validate_secret(line: Vec<u8>) -> Result<String, Failure> {
    let bad = |text: String| Failure::new(Exit::BadArguments, text);
    if line.len() > MAX_SECRET_BYTES {
        return Err(bad(format!(
            "the password is longer than {MAX_SECRET_BYTES} bytes"
        )));
    }
    String::from_utf8(line).map_err(|_| bad("the password is not valid UTF-8".to_owned()))
}

fn unreadable(error: impl Into<io::Error>) -> Failure {
    let error = error.into();
    Failure::new(Exit::Error, format!("cannot read the password: {error}"))
}

/// A terminal without echo that delivers each key at once. Its previous settings are restored on
/// drop.
struct NoEchoTerminal<'a> {
    terminal: BorrowedFd<'a>,
    saved_modes: Termios,
}

impl NoEchoTerminal<'_> {
    fn new(terminal: BorrowedFd<'_>) -> rustix::io::Result<NoEchoTerminal<'_>> {
        let saved_modes = tcgetattr(terminal)?;
        let mut modes = saved_modes.clone();
        modes
            .local_modes
            .remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        modes.special_codes[SpecialCodeIndex::VMIN] = 1;
        modes.special_codes[SpecialCodeIndex::VTIME] = 0;
        // Discard what was typed before the prompt.
        tcsetattr(terminal, OptionalActions::Flush, &modes)?;
        Ok(NoEchoTerminal {
            terminal,
            saved_modes,
        })
    }
}

impl Drop for NoEchoTerminal<'_> {
    fn drop(&mut self) {
        // If the terminal is closed, there is nothing to restore.
        let _ = tcsetattr(self.terminal, OptionalActions::Drain, &self.saved_modes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_a_line_strips_only_its_line_ending() {
        for (input, expected) in [
            (&b"pw\n"[..], Some("pw")),
            (b"pw", Some("pw")),
            (b"pw\r\nrest", Some("pw")),
            (b" a b \n", Some(" a b ")),
            (b"\n", Some("")),
            (b"", None),
        ] {
            assert_eq!(line(&mut &*input).unwrap().as_deref(), expected);
        }
        let longest = vec![b'x'; MAX_SECRET_BYTES];
        assert!(line(&mut &longest[..]).is_ok());
        assert!(line(&mut &vec![b'x'; MAX_SECRET_BYTES + 1][..]).is_err());
        let failure = line(&mut &b"secret\xff\n"[..]).unwrap_err();
        assert_eq!(failure.text(), Some("the password is not valid UTF-8"));
    }

    #[test]
    fn editing_keys_change_the_typed_secret() {
        for (typed, expected) in [
            (&b"pw\n"[..], Some("pw")),
            (b"px\x7fw\r", Some("pw")),
            ("p\u{e9}\x08w\n".as_bytes(), Some("pw")),
            (b"\x08\x7fp\x04w\n", Some("pw")),
            (b"wrong\x15pw\n", Some("pw")),
            (b"\x04", None),
            (b"half", None),
        ] {
            let line = match read_keystrokes(&mut &*typed).unwrap() {
                TypedInput::Line(line) => Some(String::from_utf8(line).unwrap()),
                TypedInput::End => None,
                TypedInput::Interrupt => panic!("interrupted"),
            };
            assert_eq!(line.as_deref(), expected, "{typed:?}");
        }
        assert!(matches!(
            read_keystrokes(&mut &b"pw\x03"[..]),
            Ok(TypedInput::Interrupt)
        ));
    }
}
