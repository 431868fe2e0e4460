//! Runs a program at a pseudoterminal of a given width, or without a terminal.

use crate::{Log, PATIENCE};
use rustix::{
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
    termios::{OptionalActions, OutputModes, Winsize, tcgetattr, tcsetattr, tcsetwinsize},
};
use std::{
    fs::File,
    process::{Child, Command, Stdio},
};

/// The widths at which output is checked; `None` is a pipe.
pub const SCREEN_WIDTHS: [Option<u16>; 3] = [Some(80), Some(120), None];

/// A running program and what it shows. It is killed on drop.
pub struct Screen {
    child: Child,
    columns: Option<u16>,
    /// Standard output, and at a terminal also standard error.
    pub shown: Log,
    /// Standard error without a terminal.
    pub errors: Log,
}

impl Screen {
    /// Starts `command` at a terminal with this many columns, or with pipes.
    pub fn start(mut command: Command, columns: Option<u16>) -> Screen {
        let (shown, errors) = (Log::default(), Log::default());
        command.env_remove("COLUMNS").stdin(Stdio::null());
        match columns {
            Some(columns) => {
                let (here, there) = terminal(columns);
                command.stdout(there.try_clone().unwrap()).stderr(there);
                shown.follow(here);
            }
            None => drop(command.stdout(Stdio::piped()).stderr(Stdio::piped())),
        }
        let mut child = command.spawn().unwrap();
        if let (Some(output), Some(error)) = (child.stdout.take(), child.stderr.take()) {
            shown.follow(output);
            errors.follow(error);
        }
        Screen {
            child,
            columns,
            shown,
            errors,
        }
    }

    /// Waits until the program has ended. Returns whether it succeeded.
    pub fn wait(&mut self) -> bool {
        self.shown.wait_closed(PATIENCE);
        self.errors.wait_closed(PATIENCE);
        self.child.wait().unwrap().success()
    }

    /// What was shown so far. Fails the test if a line is wider than the terminal, or than 80
    /// columns without one.
    #[track_caller]
    pub fn fitting_text(&self) -> String {
        let width = usize::from(self.columns.unwrap_or(80));
        let text = self.shown.lines().join("\n");
        for line in text.lines() {
            let fits = line.chars().count() <= width;
            assert!(fits, "wider than {width}: {line}\nin:\n{text}");
        }
        text
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // Errors only mean that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The two ends of a new pseudoterminal: the reader's, and the program's.
fn terminal(columns: u16) -> (File, File) {
    let here = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
    grantpt(&here).unwrap();
    unlockpt(&here).unwrap();
    let name = ptsname(&here, Vec::new()).unwrap();
    let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY | rustix::fs::OFlags::CLOEXEC;
    let there = rustix::fs::open(name, flags, rustix::fs::Mode::empty()).unwrap();
    let size = Winsize {
        ws_row: 24,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&there, size).unwrap();
    // Otherwise every line would end with a carriage return.
    let mut modes = tcgetattr(&there).unwrap();
    modes.output_modes.remove(OutputModes::OPOST);
    tcsetattr(&there, OptionalActions::Now, &modes).unwrap();
    (here.into(), there.into())
}
