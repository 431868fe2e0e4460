//! Environment variables: `ETCD_*` for etcd's settings, `HOLDFAST_*` for additional ones. As in
//! etcd, an empty variable counts as unset.

use crate::origin::Origin;
use std::collections::BTreeMap;
use std::ffi::OsString;

use holdfast_runtime::terminal::nearest;

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::{Key, ROWS, Support};

/// The variables with one of the prefixes.
#[derive(Debug, Default)]
pub(crate) struct Variables {
    /// For each known variable: its setting, the setting's older name if the variable uses that,
    /// and its value. Ordered by name, so that the order of the environment does not matter.
    known: BTreeMap<String, (Key, Option<&'static str>, String)>,
    unknown: Vec<String>,
}

impl Variables {
    /// The variables that would be settings with the other prefix, such as `ETCD_BACKUP_URL` for
    /// `HOLDFAST_BACKUP_URL`, each with that setting.
    pub(crate) fn with_wrong_prefix(&self) -> Vec<(String, Key)> {
        let by_name = by_name();
        let found = self.unknown.iter().filter_map(|name| {
            let (key, _) = by_name.get(&with_other_prefix(name)?)?;
            matches!(key.row().support, Support::Applies).then(|| (name.clone(), *key))
        });
        found.collect()
    }

    pub(crate) fn value(&self, key: Key) -> Option<&str> {
        self.known
            .values()
            .find(|(known, ..)| *known == key)
            .map(|(.., value)| value.as_str())
    }
}

/// Selects the variables with one of the prefixes.
pub(crate) fn read(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Variables, ConfigError> {
    let by_name = by_name();
    let mut variables = Variables::default();
    for (name, value) in environment {
        let is_ours = |name: &&str| {
            name.starts_with("ETCD_") || name.to_ascii_uppercase().starts_with("HOLDFAST_")
        };
        let Some(name) = name.to_str().filter(is_ours) else {
            continue;
        };
        if value.is_empty() {
            continue;
        }
        if let Some((key, older)) = by_name.get(name) {
            let value = value.into_string().map_err(|_| ConfigError::NotUtf8 {
                name: name.to_owned(),
            })?;
            variables
                .known
                .insert(name.to_owned(), (*key, *older, value));
        } else if !is_tolerated(name) {
            variables.unknown.push(name.to_owned());
        }
    }
    variables.unknown.sort();
    Ok(variables)
}

/// Passes the known variables to `settings` and adds a notice for each unknown one. As in etcd,
/// these are no error: for a service called `etcd`, Kubernetes sets variables such as
/// `ETCD_SERVICE_HOST` in every container.
pub(crate) fn apply(variables: Variables, settings: &mut Settings) -> Result<(), ConfigError> {
    let by_name = by_name();
    for name in variables.unknown {
        let intended = with_other_prefix(&name).filter(|other| by_name.contains_key(other));
        let nearest = intended.unwrap_or_else(|| {
            nearest(
                &name.to_ascii_uppercase(),
                by_name.keys().map(String::as_str),
            )
            .to_owned()
        });
        let name = name.escape_debug();
        settings.add_notice(format!("the environment variable {name} is not a setting and was ignored; the nearest known one is {nearest}"));
    }
    for (name, (key, older, value)) in variables.known {
        if !matches!(key.row().support, Support::Command { .. }) {
            settings.set_from_source(key, older, &value, Origin::Environment(name))?;
        }
    }
    Ok(())
}

/// In profile `strict`, refuses a variable with the wrong prefix unless its setting is given
/// otherwise, because the setting would be silently missing. Profile `etcd` only warns: an
/// environment made for etcd may have `ETCD_BACKUP_INTERVAL` for its own scripts.
pub(crate) fn refuse_wrong_prefix(
    variables: &[(String, Key)],
    settings: &Settings,
) -> Result<(), ConfigError> {
    match variables.iter().find(|(_, key)| !settings.is_given(*key)) {
        Some((name, _)) if settings.text(Key::Profile) == "strict" => {
            Err(ConfigError::Conflict(format!(
                "the environment variable {name} is not a setting: rename it to {}, or remove it",
                with_other_prefix(name).unwrap_or_default()
            )))
        }
        _ => Ok(()),
    }
}

/// The setting of each known variable, with the setting's older name if the variable uses that.
fn by_name() -> BTreeMap<String, (Key, Option<&'static str>)> {
    let variables = Key::ALL
        .iter()
        .zip(ROWS)
        .flat_map(|(key, row)| row.variables().map(|(name, older)| (name, (*key, older))));
    variables.collect()
}

/// The same name with the other prefix.
fn with_other_prefix(name: &str) -> Option<String> {
    match name.strip_prefix("HOLDFAST_") {
        Some(rest) => Some(format!("ETCD_{rest}")),
        None => name
            .strip_prefix("ETCD_")
            .map(|rest| format!("HOLDFAST_{rest}")),
    }
}

/// Variables used by etcd's tests and packages that are not settings
/// (docs/internals/etcd-behaviour.md §4.1).
fn is_tolerated(name: &str) -> bool {
    matches!(name, "ETCD_UNSUPPORTED_ARCH" | "ETCD_VERIFY") || name.starts_with("ETCD_LOG")
}
