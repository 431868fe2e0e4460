//! The output of `migrate status`.

use super::{Format, go_json};

/// How far a migration is. What was not measured is `None`.
#[derive(Default)]
pub(crate) struct MigrationStatus {
    pub(crate) tenant: String,
    pub(crate) phase: &'static str,
    pub(crate) source_revision: Option<i64>,
    pub(crate) target_revision: i64,
    pub(crate) keys: u64,
    /// The time until the target had the source's revision, if that was within a second.
    pub(crate) delay_ms: Option<u64>,
    pub(crate) revisions_per_second: Option<u64>,
    /// `None` if the target does not catch up.
    pub(crate) seconds_to_catch_up: Option<u64>,
}

impl MigrationStatus {
    /// One line of JSON, or a line for each value.
    pub(crate) fn render(&self, format: Format) -> Vec<u8> {
        if format == Format::Json {
            return self.json();
        }
        let tenant = self.tenant.escape_debug();
        let (revision, keys) = (self.target_revision, self.keys);
        let Some(source_revision) = self.source_revision else {
            let state = if self.phase == "fenced" {
                "fenced"
            } else {
                "open for writes"
            };
            return format!("No import is in progress. Tenant {tenant} is {state}, at revision {revision} with {keys} keys.\n").into();
        };
        let delay = self
            .delay_ms
            .map_or("more than 1 s".to_owned(), |ms| format!("{ms} ms"));
        let estimate = match self.seconds_to_catch_up {
            Some(0) if self.delay_ms.is_some() => "caught up".to_owned(),
            Some(seconds) => format!("catches up in about {seconds} s"),
            None => "not catching up; is `migrate start` running?".to_owned(),
        };
        format!(
            "tenant: {tenant}\nphase: {}\nsource revision: {source_revision}\ntarget revision: {revision}\n\
             keys: {keys}\ndelay: {delay}\nrate: {} revisions/s\nestimate: {estimate}\n",
            self.phase,
            self.revisions_per_second.unwrap_or(0),
        )
        .into()
    }

    fn json(&self) -> Vec<u8> {
        let mut out = Vec::new();
        go_json::object(&mut out, |o| {
            o.text("tenant", &self.tenant);
            o.text("phase", self.phase);
            o.number("target_revision", self.target_revision);
            o.number("keys", self.keys);
            for (name, value) in [
                (
                    "source_revision",
                    self.source_revision.map(i64::unsigned_abs),
                ),
                ("delay_ms", self.delay_ms),
                ("revisions_per_second", self.revisions_per_second),
                ("seconds_to_catch_up", self.seconds_to_catch_up),
            ] {
                value.inspect(|value| o.number(name, value));
            }
        });
        out.push(b'\n');
        out
    }
}
