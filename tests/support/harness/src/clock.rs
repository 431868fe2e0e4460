//! Sets the clock of a single process with libfaketime, installed directly or as Debian's package
//! `faketime`.

use std::path::{Path, PathBuf};

/// Install locations of the library in common distributions.
const LIBRARIES: [&str; 4] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// The clock of one process. Only the wall-clock time is changed, not timers.
pub struct FakeClock {
    library: &'static str,
    folder: tempfile::TempDir,
}

impl FakeClock {
    /// An unmodified clock. Panics if the library is missing.
    #[expect(clippy::new_without_default, reason = "it creates files, and can fail")]
    pub fn new() -> Self {
        let found = LIBRARIES.into_iter().find(|path| Path::new(path).exists());
        let library = found.expect("this test needs libfaketime: see CONTRIBUTING.md");
        let folder = tempfile::tempdir().expect("a folder");
        let clock = Self { library, folder };
        clock.set(0);
        clock
    }

    /// Sets the clock this many seconds ahead of the system clock.
    pub fn set(&self, ahead: i64) {
        // Replace the file atomically, because the process reads it at every call of the clock.
        let next = self.folder.path().join("next");
        std::fs::write(&next, format!("{ahead:+}\n")).expect("a file");
        std::fs::rename(next, self.file()).expect("a file");
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("time")
    }

    /// The environment variables that make a process use this clock.
    pub fn environment(&self) -> [(&'static str, String); 5] {
        // The library also keeps a semaphore and shared memory.
        let paths = format!("{},/dev/shm", self.folder.path().display());
        [
            ("HOLDFAST_SANDBOX_WRITABLE_PATHS", paths),
            ("LD_PRELOAD", self.library.to_owned()),
            ("FAKETIME_TIMESTAMP_FILE", self.file().display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ]
    }
}
