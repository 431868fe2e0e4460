//! The profile of a cluster, and the settings whose defaults depend on it.

use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

use crate::audit::{self, AuditSink};
use crate::build::allowed;
use crate::config::{Allowed, Config};
use crate::error::ConfigError;
use crate::settings::{Origin, Settings};
use crate::table::Key;
use crate::url::ListenUrl;

/// Profile of a cluster, stored when it is created (docs/reference/profiles.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Profile {
    /// Secure defaults: enforces minimum password length, lease ownership, member certificates and
    /// more.
    Strict,
    /// Behaves like etcd.
    #[default]
    Etcd,
}

/// Settings whose defaults depend on the profile. Explicit values apply in every profile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProfileSettings {
    /// Whether a new cluster starts with authentication on and the user `root` (role `root`, no
    /// password). Ignored by a member that has data.
    pub initial_auth: bool,
    /// Maximum open client connections per source address; absent for no limit.
    pub max_connections_per_source: Option<NonZeroUsize>,
    /// TCP listen URLs for other members; may be empty. By default, profile `strict` and the quick
    /// start have none, because a plaintext port would accept any local program as a member.
    pub listen_peer_urls: Vec<ListenUrl>,
    /// Minimum length of new passwords in bytes, 0 to 64.
    pub min_password_length: usize,
    /// Maximum keys deleted by one request, and maximum keys attached to one lease; absent for no
    /// limit.
    pub max_deleted_keys: Option<NonZeroU64>,
    /// Maximum length of new keys in bytes; absent for no limit except the request size.
    pub max_key_bytes: Option<NonZeroUsize>,
    /// Destinations of audit records, without duplicates; empty for none.
    pub audit_sinks: Vec<AuditSink>,
    /// Permitted CORS origins of browsers. By default, profile `strict` permits none.
    pub cors: Allowed,
    /// Whether the data APIs over plaintext HTTP refuse host names that are not this member's. An
    /// explicit `--host-whitelist` replaces this check.
    pub only_own_hosts: bool,
    /// Interval between verifications of the members' data; absent if disabled.
    pub corrupt_check_time: Option<Duration>,
}

/// The settings for each profile.
#[derive(Debug, Clone)]
pub(crate) struct ByProfile {
    strict: ProfileSettings,
    etcd: ProfileSettings,
}

impl Config {
    /// The settings for a profile: that of the data directory, or [`Config::profile`] for a new
    /// cluster.
    #[must_use]
    pub fn for_profile(&self, profile: Profile) -> &ProfileSettings {
        match profile {
            Profile::Strict => &self.by_profile.strict,
            Profile::Etcd => &self.by_profile.etcd,
        }
    }

    /// Checks that the settings fit the profile. [`crate::load`] cannot do it, since it does not
    /// know the profile of existing data.
    ///
    /// # Errors
    ///
    /// A setting contradicts the profile.
    pub fn check_profile(&self, profile: Profile) -> Result<(), ConfigError> {
        if profile == Profile::Strict && self.peer_tls.skip_client_san_verification {
            let name = Key::PeerSkipSan.row().name;
            return Err(ConfigError::Conflict(format!(
                "--{name} cannot be used with --profile=strict, which verifies every member's certificate"
            )));
        }
        Ok(())
    }

    /// Checks the requirements for a new cluster. [`crate::load`] cannot do it, since it does not
    /// know whether data exists.
    ///
    /// # Errors
    ///
    /// Authentication would be on, but no client could authenticate as root: root starts without a
    /// password, and no client listener accepts certificates.
    pub fn check_founding(&self, profile: Profile) -> Result<(), ConfigError> {
        if !self.for_profile(profile).initial_auth {
            return Ok(());
        }
        let missing = self.missing_for_certified_users();
        if missing.is_empty() || self.quick_start || self.root_password.is_some() {
            return Ok(());
        }
        let origin = self.settings.origin(Key::InitialAuth);
        let instead = match origin {
            Origin::ProfileStrict => "--profile=etcd for a cluster that starts without users",
            _ => "--initial-auth=false",
        };
        Err(ConfigError::Conflict(format!(
            "a new cluster starts with the user root (--initial-auth, {origin}), who authenticates with a client certificate: add {}, or give {instead}",
            missing.join(", ")
        )))
    }

    /// The settings that are missing to authenticate users by client certificate. Empty if it is
    /// possible.
    #[must_use]
    pub fn missing_for_certified_users(&self) -> Vec<&'static str> {
        let tls = &self.client_tls;
        let needed = [
            (
                self.listen_client_urls.iter().any(|url| url.is_tls()),
                "--listen-client-urls=https://… with --cert-file and --key-file",
            ),
            (tls.trusted_ca_file.is_some(), "--trusted-ca-file"),
            (tls.client_cert_auth, "--client-cert-auth"),
        ];
        let missing = needed.into_iter().filter(|(is_there, _)| !is_there);
        missing.map(|(_, flag)| flag).collect()
    }
}

/// Evaluates the settings with the defaults of each profile. Afterwards, the defaults of `profile`
/// are active.
pub(crate) fn build(settings: &mut Settings, profile: Profile) -> Result<ByProfile, ConfigError> {
    let mut under = |profile| {
        settings.use_profile(profile);
        Ok::<_, ConfigError>(ProfileSettings {
            cors: match profile == Profile::Strict && settings.list(Key::Cors).is_empty() {
                true => Allowed::Only(Vec::new()),
                false => allowed(settings, Key::Cors),
            },
            only_own_hosts: profile == Profile::Strict
                && settings.list(Key::HostWhitelist).is_empty(),
            initial_auth: settings.boolean(Key::InitialAuth)?,
            max_connections_per_source: NonZeroUsize::new(
                settings.number(Key::MaxConnectionsPerSource)?,
            ),
            listen_peer_urls: settings.urls(Key::ListenPeerUrls)?,
            min_password_length: settings.number(Key::MinPasswordLength)?,
            max_deleted_keys: NonZeroU64::new(settings.number(Key::MaxDeletedKeys)?),
            max_key_bytes: NonZeroUsize::new(settings.number(Key::MaxKeyBytes)?),
            audit_sinks: audit::sinks(settings)?,
            corrupt_check_time: settings.time_or_never(Key::CorruptCheckTime)?,
        })
    };
    let (strict, etcd) = (under(Profile::Strict)?, under(Profile::Etcd)?);
    settings.use_profile(profile);
    Ok(ByProfile { strict, etcd })
}
