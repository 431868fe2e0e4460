//! Settings that earlier releases had. Each stops the start in every profile, and names its
//! replacement. An unknown variable is otherwise only reported, so a member would run without the
//! behaviour that its operator has asked for.

use std::path::Path;

use crate::error::ConfigError;
use crate::origin::Origin;

const USE_ISSUER_WITH_KEYS: &str = "give the tenant an issuer with `keys` in its access file, and \
    bind roles to the subjects or groups of the tokens (`holdfastctl access apply`)";

/// The name of each removed flag, and what to do instead.
const REMOVED: &[(&str, &str)] = &[
    (
        "audit-hash-key-file",
        "give --audit-rules-file with rules of `level: metadata`, whose records have no names of \
         keys. The built-in rules would record the names in plain",
    ),
    ("auth-jwks-file", USE_ISSUER_WITH_KEYS),
    ("auth-jwt-audience", USE_ISSUER_WITH_KEYS),
    ("auth-jwt-issuer", USE_ISSUER_WITH_KEYS),
    ("auth-jwt-roles-claim", USE_ISSUER_WITH_KEYS),
    ("auth-jwt-user-claim", USE_ISSUER_WITH_KEYS),
];

/// Refuses the flag of a removed setting. `flag` has no dashes in front.
pub(crate) fn refuse_flag(flag: &str) -> Result<(), ConfigError> {
    refuse(flag, Origin::Flag)
}

/// Refuses the variable of a removed setting, with either prefix.
pub(crate) fn refuse_variable(variable: &str) -> Result<(), ConfigError> {
    let (_prefix, rest) = variable.split_once('_').unwrap_or_default();
    let flag = rest.to_ascii_lowercase().replace('_', "-");
    refuse(&flag, |_| Origin::Environment(variable.to_owned()))
}

/// Refuses the key of a removed setting in the configuration file at `path`.
pub(crate) fn refuse_file_key(path: &Path, key: &str) -> Result<(), ConfigError> {
    refuse(key, |key| Origin::File {
        path: path.to_owned(),
        key,
    })
}

fn refuse(flag: &str, origin: impl FnOnce(&'static str) -> Origin) -> Result<(), ConfigError> {
    match REMOVED.iter().find(|(name, _)| *name == flag) {
        Some(&(name, replacement)) => Err(ConfigError::Removed {
            name,
            origin: origin(name),
            replacement,
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_setting_is_refused_in_each_source_and_profile_with_its_replacement() {
        for (name, replacement) in REMOVED {
            let variable = name.to_ascii_uppercase().replace('-', "_");
            let read_file = |path: &Path| {
                let text = match path.to_str() {
                    Some("yaml") => format!("{name}: x"),
                    _ => format!("HOLDFAST_{variable}=x"),
                };
                Ok(text.into_bytes())
            };
            for (flag, prefix) in [
                (format!("--{name}=x"), None),
                ("--config-file=yaml".to_owned(), None),
                ("--env-file=variables".to_owned(), None),
                ("--name=a".to_owned(), Some("HOLDFAST")),
                ("--name=a".to_owned(), Some("ETCD")),
            ] {
                // The program's name selects the profile.
                for program in ["holdfast", "etcd"] {
                    let environment =
                        prefix.map(|prefix| (format!("{prefix}_{variable}").into(), "x".into()));
                    let loaded =
                        crate::load(program.as_ref(), vec![flag.clone()], environment, read_file);
                    let error = loaded.unwrap_err().to_string();
                    assert!(error.starts_with(&format!("--{name} (")), "{error}");
                    assert!(error.ends_with(replacement), "{error}");
                }
            }
        }
    }
}
