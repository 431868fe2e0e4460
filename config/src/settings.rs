//! The effective value of each setting, with its origin.

use crate::origin::Origin;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::error::ConfigError;
use crate::profile::Profile;
use crate::table::{Key, Support, ValueKind};
use crate::url::ListenUrl;
use crate::value::{parse_bool, parse_duration, parse_int, parse_list};

/// A token or password. It has no `Display`, and `Debug` does not show it.
#[derive(Clone)]
pub struct Secret(String);

impl Secret {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// The text, which must not be logged.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// Settings whose values are in no message and not in `--print-config`.
const SECRETS: [Key; 3] = [
    Key::DiscoveryToken,
    Key::DiscoveryUser,
    Key::DiscoveryPassword,
];

/// A value from one of the sources.
#[derive(Debug, Clone)]
pub(crate) struct GivenValue {
    pub(crate) value: String,
    pub(crate) origin: Origin,
    /// The setting's name in an older etcd release, if that name was used.
    older: Option<&'static str>,
    /// The real value of a secret setting. `value` then has a placeholder.
    secret: Option<Secret>,
}

/// All settings, with defaults for those that were not given.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    given: BTreeMap<Key, GivenValue>,
    /// Defaults that depend on other settings.
    derived: BTreeMap<Key, (String, Origin)>,
    /// The profile whose defaults apply.
    profile: Profile,
    has_config_file: bool,
    notices: Vec<String>,
    /// From the container image's `ETCD_ROOT_PASSWORD`, which has no flag.
    pub(crate) root_password: Option<Secret>,
    /// The variables of `--env-file` that configure object stores and key services.
    pub(crate) service_variables: Vec<(String, Secret)>,
}

/// Settings that disable the quick start.
const DISABLING_QUICK_START: [Key; 35] = [
    Key::DataDir,
    Key::WalDir,
    Key::ListenClientUrls,
    Key::ListenClientHttpUrls,
    Key::ListenPeerUrls,
    Key::ListenMetricsUrls,
    Key::AdvertiseClientUrls,
    Key::InitialAdvertisePeerUrls,
    Key::InitialCluster,
    Key::InitialClusterState,
    Key::InitialClusterToken,
    Key::DiscoverySrv,
    Key::DiscoveryToken,
    Key::DiscoveryEndpoints,
    Key::Discovery,
    Key::ForceNewCluster,
    Key::CertFile,
    Key::CertKeyFile,
    Key::ClientCertFile,
    Key::ClientKeyFile,
    Key::ClientCertAuth,
    Key::TrustedCaFile,
    Key::ClientCrlFile,
    Key::ClientCertAllowedHostname,
    Key::AutoTls,
    Key::PeerCertFile,
    Key::PeerCertKeyFile,
    Key::PeerClientCertFile,
    Key::PeerClientKeyFile,
    Key::PeerClientCertAuth,
    Key::PeerTrustedCaFile,
    Key::PeerCrlFile,
    Key::PeerCertAllowedCn,
    Key::PeerCertAllowedHostname,
    Key::PeerAutoTls,
];

impl Settings {
    /// Sets a value from a source. Sources must be processed in increasing order of precedence.
    pub(crate) fn set_from_source(
        &mut self,
        key: Key,
        older: Option<&'static str>,
        value: &str,
        origin: Origin,
    ) -> Result<(), ConfigError> {
        let row = key.row();
        check_single_value(key, value)
            .and_then(|()| row.check(value))
            .map_err(|reason| ConfigError::InvalidValue {
                name: row.name,
                value: shown_value(key, value),
                origin: origin.clone(),
                reason,
            })?;
        let secret = (SECRETS.contains(&key) && !value.is_empty()).then(|| Secret::new(value));
        let mut value = match secret {
            Some(_) => "(not shown)".to_owned(),
            None => canonical(row.kind, value),
        };
        // One source may give a setting twice. The current name then wins over an older name.
        let conflicting = self
            .given
            .get(&key)
            .filter(|conflicting| conflicting.origin.precedence() == origin.precedence());
        if let Some(conflicting) = conflicting {
            match (conflicting.older, older) {
                (None, Some(older)) => {
                    self.notices.push(format!(
                        "--{older} ({origin}) is ignored: --{} is given too",
                        row.name
                    ));
                    return Ok(());
                }
                (Some(older), None) => {
                    self.notices.push(format!(
                        "--{older} ({}) is ignored: --{} is given too",
                        conflicting.origin, row.name
                    ));
                }
                _ if matches!(origin, Origin::File { .. }) => {
                    return Err(ConfigError::Conflict(format!(
                        "--{} is given twice: {}; {origin}",
                        row.name, conflicting.origin
                    )));
                }
                // As in etcd, repeated feature gates are merged. For other flags, the last value
                // wins.
                _ if key == Key::FeatureGates => value = format!("{},{value}", conflicting.value),
                _ => {}
            }
        }
        self.given.insert(
            key,
            GivenValue {
                value,
                origin,
                older,
                secret,
            },
        );
        Ok(())
    }

    /// Sets a default that depends on other settings.
    pub(crate) fn set_derived_default(&mut self, key: Key, value: String, origin: Origin) {
        self.derived.insert(key, (value, origin));
    }

    /// Applies the defaults of `profile`.
    pub(crate) fn use_profile(&mut self, profile: Profile) {
        self.profile = profile;
    }

    /// Records that a configuration file was read, even if it was empty.
    pub(crate) fn note_file(&mut self) {
        self.has_config_file = true;
    }

    /// Uses the defaults for a program started under the name `etcd`: its environment was probably
    /// set up for etcd.
    pub(crate) fn note_started_as_etcd(&mut self) {
        self.set_derived_default(Key::Profile, "etcd".to_owned(), Origin::NameEtcd);
    }

    pub(crate) fn add_notice(&mut self, notice: String) {
        self.notices.push(notice);
    }

    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    /// Whether to use the quick start: there is no configuration file, and no setting for
    /// listeners, certificates, directories or the cluster. Other settings, such as the log format,
    /// do not disable it.
    pub(crate) fn is_quick_start(&self) -> bool {
        let has_strict = self.text(Key::Profile) == "strict";
        !self.has_config_file
            && has_strict
            && !DISABLING_QUICK_START.iter().any(|key| self.is_given(*key))
    }

    pub(crate) fn given(&self, key: Key) -> Option<&GivenValue> {
        self.given.get(&key)
    }

    pub(crate) fn is_given(&self, key: Key) -> bool {
        self.given.contains_key(&key)
    }

    /// Returns notices about settings without effect and deprecated names.
    ///
    /// # Errors
    ///
    /// An unsupported setting that cannot be ignored safely.
    pub(crate) fn support_notices(&self) -> Result<Vec<String>, ConfigError> {
        let mut notices = Vec::new();
        for (
            key,
            GivenValue {
                value,
                origin,
                older,
                ..
            },
        ) in &self.given
        {
            let name = key.row().name;
            if let Some(older) = older {
                notices.push(format!("--{older} is an older spelling of --{name}"));
            }
            match key.row().support {
                Support::Applies | Support::Command { .. } => {}
                Support::Gate(feature) => {
                    notices.push(format!(
                        "--{name} is an older spelling of --feature-gates={}={value}",
                        feature.name()
                    ));
                }
                Support::Fixed(matching, _) if matching.contains(&value.as_str()) => {}
                Support::Ignored(why) | Support::Fixed(_, why) => {
                    notices.push(format!(
                        "--{name} ({origin}) is accepted and has no effect: {why}"
                    ));
                }
                Support::Refused(harmless, _) if harmless.contains(&value.as_str()) => {}
                Support::Refused(_, reason) => {
                    return Err(ConfigError::Unsupported {
                        name,
                        origin: origin.clone(),
                        reason,
                    });
                }
            }
        }
        Ok(notices)
    }

    /// The value in its form on the command line.
    pub(crate) fn text(&self, key: Key) -> &str {
        if let Some(given) = self.given.get(&key) {
            return &given.value;
        }
        if let Some((value, _)) = self.derived.get(&key) {
            return value;
        }
        self.strict_default(key).unwrap_or(key.row().default)
    }

    /// The value of a secret setting, unless it is empty.
    pub(crate) fn secret(&self, key: Key) -> Option<Secret> {
        self.given.get(&key)?.secret.clone()
    }

    pub(crate) fn origin(&self, key: Key) -> Origin {
        if let Some(given) = self.given.get(&key) {
            return given.origin.clone();
        }
        if let Some((_, origin)) = self.derived.get(&key) {
            return origin.clone();
        }
        self.strict_default(key)
            .map_or(Origin::Default, |_| Origin::ProfileStrict)
    }

    fn strict_default(&self, key: Key) -> Option<&'static str> {
        (self.profile == Profile::Strict)
            .then_some(key.row().strict)
            .flatten()
    }

    pub(crate) fn boolean(&self, key: Key) -> Result<bool, ConfigError> {
        parse_bool(self.text(key)).map_err(|reason| self.invalid(key, reason))
    }

    pub(crate) fn number<T: TryFrom<i64>>(&self, key: Key) -> Result<T, ConfigError> {
        let number = parse_int(self.text(key)).map_err(|reason| self.invalid(key, reason))?;
        T::try_from(number)
            .map_err(|_| self.invalid(key, "the number does not fit on this machine".to_owned()))
    }

    /// Like [`Settings::number`], but zero means the default.
    pub(crate) fn number_or_default<T: TryFrom<i64>>(&self, key: Key) -> Result<T, ConfigError> {
        let default = || parse_int(key.row().default).map_err(|reason| self.invalid(key, reason));
        let number = match parse_int(self.text(key)).map_err(|reason| self.invalid(key, reason))? {
            0 => default()?,
            number => number,
        };
        T::try_from(number)
            .map_err(|_| self.invalid(key, "the number does not fit on this machine".to_owned()))
    }

    pub(crate) fn time(&self, key: Key) -> Result<Duration, ConfigError> {
        parse_duration(self.text(key)).map_err(|reason| self.invalid(key, reason))
    }

    /// Like [`Settings::time`], but zero means the default.
    pub(crate) fn time_or_default(&self, key: Key) -> Result<Duration, ConfigError> {
        let time = self.time(key)?;
        if !time.is_zero() {
            return Ok(time);
        }
        parse_duration(key.row().default).map_err(|reason| self.invalid(key, reason))
    }

    /// Like [`Settings::time`], but zero means never.
    pub(crate) fn time_or_never(&self, key: Key) -> Result<Option<Duration>, ConfigError> {
        Ok(Some(self.time(key)?).filter(|time| !time.is_zero()))
    }

    pub(crate) fn list(&self, key: Key) -> Vec<String> {
        parse_list(self.text(key))
    }

    pub(crate) fn path(&self, key: Key) -> Option<PathBuf> {
        Some(self.text(key))
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    }

    pub(crate) fn urls(&self, key: Key) -> Result<Vec<ListenUrl>, ConfigError> {
        let urls = key.row().urls(self.text(key));
        urls.map_err(|reason| self.invalid(key, reason))
    }

    /// An error for the current value of `key`.
    pub(crate) fn invalid(&self, key: Key, reason: String) -> ConfigError {
        ConfigError::InvalidValue {
            name: key.row().name,
            value: shown_value(key, self.text(key)),
            origin: self.origin(key),
            reason,
        }
    }
}

/// Refuses a value that has swallowed other text: the contents of a PEM file, or further settings
/// after a lost line break or quote. That text can be a secret, and most values are logged.
fn check_single_value(key: Key, value: &str) -> Result<(), String> {
    let is_setting = |word: &str| {
        let is_variable = |name: &str| {
            name.contains('_')
                && name
                    .bytes()
                    .all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
        };
        word.split_once('=')
            .is_some_and(|(name, _)| is_variable(name))
            || SECRETS
                .iter()
                .any(|secret| word.starts_with(secret.row().name))
    };
    if SECRETS.contains(&key) {
        Ok(())
    } else if value.contains("-----BEGIN") {
        Err("expected the path of a file, not its contents".to_owned())
    } else if value.split_whitespace().skip(1).any(is_setting) || secret_start(value).is_some() {
        Err(
            "another setting follows in the same value: is a line break or a quote missing?"
                .to_owned(),
        )
    } else {
        Ok(())
    }
}

/// Where the value of a variable such as `VAULT_TOKEN=` begins, which `echo … >> file` has appended
/// to a line without a line feed.
fn secret_start(value: &str) -> Option<usize> {
    const ENDINGS: [&str; 4] = ["_TOKEN=", "_PASSWORD=", "_SECRET=", "_KEY="];
    let ends = ENDINGS.iter();
    ends.filter_map(|end| Some(value.find(end)? + end.len()))
        .min()
}

/// A value for an error: up to its first space, and without keys or passwords.
fn shown_value(key: Key, value: &str) -> String {
    let value = value.trim_start();
    let ends = [value.find(char::is_whitespace), secret_start(value)];
    let (first, rest) = value.split_at(ends.into_iter().flatten().min().unwrap_or(value.len()));
    if SECRETS.contains(&key) || first.split([',', ':']).any(crate::key_source::is_key) {
        "***".to_owned()
    } else if rest.trim().is_empty() {
        value.to_owned()
    } else {
        format!("{first} …")
    }
}

/// Normalizes a value, so that equal values are compared and displayed alike.
fn canonical(kind: ValueKind, value: &str) -> String {
    match kind {
        ValueKind::Bool => {
            parse_bool(value).map_or_else(|_| value.to_owned(), |value| value.to_string())
        }
        ValueKind::Int(..) => {
            parse_int(value).map_or_else(|_| value.to_owned(), |value| value.to_string())
        }
        _ => value.to_owned(),
    }
}
