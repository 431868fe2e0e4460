//! The only list of settings. Flag parsing, variable names, file keys, `--help` and
//! `--print-config` are derived from it.

mod rows;

pub(crate) use rows::{Key, ROWS};

use std::time::Duration;

use crate::feature::Feature;
use crate::url::ListenUrl;
use crate::value::{parse_bool, parse_duration, parse_int};

/// One setting.
#[derive(Debug)]
pub(crate) struct Row {
    /// Name of the flag without dashes. Also the key in the file, unless `file_keys` is set.
    pub(crate) name: &'static str,
    pub(crate) kind: ValueKind,
    /// The default in its form on the command line; empty for "not set".
    pub(crate) default: &'static str,
    /// The default in profile `strict`, if it differs.
    pub(crate) strict: Option<&'static str>,
    /// Unit of a plain number, for the help text; empty for other values.
    pub(crate) unit: &'static str,
    pub(crate) help: &'static str,
    pub(crate) section: Section,
    /// Names of the setting in older etcd releases.
    pub(crate) older: &'static [&'static str],
    /// Key in the file as `section/key`, if it differs from the flag's name.
    pub(crate) file_keys: &'static [&'static str],
    /// Whether etcd has this setting, which determines the prefix of the variable.
    pub(crate) etcd: bool,
    /// Whether it must be the same on all members, which then compare it.
    pub(crate) is_shared: bool,
    pub(crate) support: Support,
}

/// Format of a value. Ranges are inclusive.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ValueKind {
    /// `--x`, `--x=true`, `--x=false`. Never takes the next argument as its value.
    Bool,
    /// Like a boolean, but accepts any value: for flags that etcd itself ignores.
    Anything,
    Text,
    Choice(&'static [&'static str]),
    Int(i64, i64),
    /// A duration in Go's format within these limits, in milliseconds.
    Time(u64, u64),
    /// Comma-separated.
    List,
    /// URLs to listen on.
    ListenUrls,
    /// URLs at which clients connect.
    DialUrls,
    /// URLs to listen on for other members; TCP only.
    PeerListenUrls,
    /// URLs at which other members connect; TCP only.
    PeerUrls,
}

/// Whether and how a setting is supported.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Support {
    Applies,
    /// A flag of an older release for something that is now a feature gate.
    Gate(Feature),
    /// Accepted without effect. The reason is logged.
    Ignored(&'static str),
    /// The behaviour is fixed. These values match it and are accepted silently; others are ignored,
    /// and the reason is logged.
    Fixed(&'static [&'static str], &'static str),
    /// Ignoring it would be unsafe. Only these values are accepted; others are refused for this
    /// reason.
    Refused(&'static [&'static str], &'static str),
    /// Affects only this invocation, not the server's configuration. It is not valid in the file,
    /// and `variable` says whether it has an environment variable.
    Command {
        variable: bool,
    },
}

/// Sections of the help text, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Command,
    Holdfast,
    Users,
    Audit,
    Backup,
    Fleet,
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Maintenance,
    Unsafe,
    Older,
}

impl Section {
    pub(crate) const ALL: [Self; 16] = [
        Self::Command,
        Self::Holdfast,
        Self::Users,
        Self::Audit,
        Self::Backup,
        Self::Fleet,
        Self::Member,
        Self::Clustering,
        Self::Security,
        Self::Auth,
        Self::Monitoring,
        Self::Logging,
        Self::Tracing,
        Self::Maintenance,
        Self::Unsafe,
        Self::Older,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Command => "Command",
            Self::Holdfast => "Holdfast",
            Self::Users => "Holdfast: users",
            Self::Audit => "Holdfast: audit",
            Self::Backup => "Holdfast: backups",
            Self::Fleet => "Holdfast: moves of tenants",
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Maintenance => "Maintenance and features",
            Self::Unsafe => "Unsafe",
            Self::Older => "Of older etcd releases",
        }
    }
}

impl Row {
    const fn new(
        section: Section,
        name: &'static str,
        kind: ValueKind,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self {
            name,
            kind,
            default,
            strict: None,
            unit: "",
            help,
            section,
            older: &[],
            file_keys: &[],
            is_shared: false,
            etcd: !matches!(
                section,
                Section::Holdfast
                    | Section::Users
                    | Section::Audit
                    | Section::Backup
                    | Section::Fleet
            ),
            support: if matches!(section, Section::Command) {
                Support::Command { variable: false }
            } else {
                Support::Applies
            },
        }
    }

    /// Sets another default for profile `strict`.
    const fn strict(self, default: &'static str) -> Self {
        Self {
            strict: Some(default),
            ..self
        }
    }

    const fn shared(self) -> Self {
        Self {
            is_shared: true,
            ..self
        }
    }

    const fn unit(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    const fn older(self, older: &'static [&'static str]) -> Self {
        Self { older, ..self }
    }

    const fn file(self, file_keys: &'static [&'static str]) -> Self {
        Self { file_keys, ..self }
    }

    const fn support(self, support: Support) -> Self {
        Self { support, ..self }
    }

    /// Whether the flag can be given without a value. It then never takes the next argument.
    pub(crate) fn is_switch(&self) -> bool {
        matches!(self.kind, ValueKind::Bool | ValueKind::Anything)
    }

    /// Names of the environment variable, the current one first. Each further one comes with the
    /// older name of the setting from which it is derived.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, Option<&'static str>)> {
        let prefix = if self.etcd { "ETCD_" } else { "HOLDFAST_" };
        let variable =
            move |name: &str| format!("{prefix}{}", name.to_ascii_uppercase().replace('-', "_"));
        let is_settable = !matches!(self.support, Support::Command { variable: false });
        let current = is_settable.then(|| (variable(self.name), None));
        current.into_iter().chain(
            self.older
                .iter()
                .map(move |older| (variable(older), Some(*older))),
        )
    }

    /// Paths of the key in the file, the current one first. The second value is set for an older
    /// name of the setting.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
        let is_settable = !matches!(self.support, Support::Command { .. });
        let nested = self.file_keys.iter().map(|key| (*key, None));
        let top = (self.file_keys.is_empty() && is_settable).then_some((self.name, None));
        nested
            .chain(top)
            .chain(self.older.iter().map(|older| (*older, Some(*older))))
    }

    /// Parses a value as URLs.
    pub(crate) fn urls(&self, value: &str) -> Result<Vec<ListenUrl>, String> {
        match self.kind {
            ValueKind::ListenUrls => ListenUrl::parse_listen_list(value),
            ValueKind::PeerListenUrls => ListenUrl::parse_peer_listen_list(value),
            ValueKind::PeerUrls => ListenUrl::parse_peer_list(value),
            _ => ListenUrl::parse_list(value),
        }
    }

    /// Checks the syntax and range of a value.
    pub(crate) fn check(&self, value: &str) -> Result<(), String> {
        match self.kind {
            ValueKind::Bool => parse_bool(value).map(drop),
            ValueKind::Choice(choices) if choices.contains(&value) => Ok(()),
            ValueKind::Choice(choices) => {
                let shown: Vec<_> = choices
                    .iter()
                    .map(|c| if c.is_empty() { "\"\"" } else { c })
                    .collect();
                Err(format!("expected one of {}", shown.join(", ")))
            }
            ValueKind::Int(min, max) => match parse_int(value)? {
                number if (min..=max).contains(&number) => Ok(()),
                _ => Err(format!("the number must be from {min} to {max}")),
            },
            ValueKind::Time(min_ms, max_ms) => {
                let (min, max) = (Duration::from_millis(min_ms), Duration::from_millis(max_ms));
                match parse_duration(value)? {
                    time if (min..=max).contains(&time) => Ok(()),
                    _ => Err(format!(
                        "the duration must be from {min:?} to {}",
                        format_duration_limit(max)
                    )),
                }
            }
            ValueKind::ListenUrls
            | ValueKind::DialUrls
            | ValueKind::PeerListenUrls
            | ValueKind::PeerUrls => self.urls(value).map(drop),
            ValueKind::Anything | ValueKind::Text | ValueKind::List => Ok(()),
        }
    }
}

fn format_duration_limit(time: Duration) -> String {
    if time.as_secs() >= 3600 {
        format!("{}h", time.as_secs() / 3600)
    } else {
        format!("{time:?}")
    }
}

impl Key {
    pub(crate) fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// Finds a setting by flag name. Also returns the older name if that was used.
    pub(crate) fn by_flag(name: &str) -> Option<(Self, Option<&'static str>)> {
        Self::ALL.iter().find_map(|key| {
            let row = key.row();
            if row.name == name {
                return Some((*key, None));
            }
            row.older
                .iter()
                .find(|older| **older == name)
                .map(|older| (*key, Some(*older)))
        })
    }

    /// All flag names, including older ones.
    pub(crate) fn flag_names() -> impl Iterator<Item = &'static str> {
        ROWS.iter()
            .flat_map(|row| std::iter::once(row.name).chain(row.older.iter().copied()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut names = HashSet::new();
        for name in Key::flag_names() {
            assert!(names.insert(name), "{name} twice");
        }
        let mut keys = HashSet::new();
        for (key, _) in ROWS.iter().flat_map(Row::keys) {
            assert!(keys.insert(key), "{key} twice");
        }
        for row in ROWS {
            assert!(
                !row.help.is_empty() && row.help.ends_with('.'),
                "--{}: help",
                row.name
            );
            let defaults = [Some(row.default), row.strict].into_iter().flatten();
            for default in defaults.filter(|default| !default.is_empty()) {
                row.check(default)
                    .unwrap_or_else(|reason| panic!("--{}: {reason}", row.name));
            }
        }
    }
}
