//! Remembers when this member last learned that another member was removed.
//!
//! A removed member takes its audit log with it, so searches report a gap up to that time. The time
//! has its own small file, because the replicated membership has no timestamps, and a line in the
//! audit log would be rotated away.

use std::{fs, io, path::Path, time::SystemTime};

use crate::timestamp_formatter;

const FILE: &str = "audit-removals";

/// The time at which `count` members were known to be removed, if [`note`] has stored it.
fn stored_time(folder: &Path, count: usize) -> Option<String> {
    let text = fs::read_to_string(folder.join(FILE)).ok()?;
    let (stored_count, time) = text.trim_end().split_once(' ')?;
    (stored_count.parse::<usize>().ok()? >= count).then(|| time.to_owned())
}

/// Returns the time at which this member first knew of `count` removed members. If the stored count
/// is lower, stores `count` with the current time.
///
/// # Errors
/// The file cannot be written.
pub fn note(folder: &Path, count: usize) -> io::Result<String> {
    if let Some(time) = stored_time(folder, count) {
        return Ok(time);
    }
    let (path, now) = (
        folder.join(FILE),
        timestamp_formatter::text(SystemTime::now()),
    );
    let text = format!("{count} {now}\n");
    holdfast_runtime::files::replace(&path, &path.with_extension("new"), text.as_bytes(), 0o600)?;
    Ok(now)
}
