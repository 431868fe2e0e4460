//! The settings whose defaults depend on the profile.

use crate::allowed::{Allowed, allowed};
use crate::audit::{self, AuditSink};
use crate::error::ConfigError;
use crate::profile::Profile;
use crate::settings::Settings;
use crate::table::Key;
use crate::url::ListenUrl;
use std::num::{NonZeroU64, NonZeroUsize};
use std::time::Duration;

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
    /// The default limit of the total length of a tenant's keys; absent for no limit.
    pub total_key_bytes: Option<NonZeroU64>,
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
    pub(crate) strict: ProfileSettings,
    pub(crate) etcd: ProfileSettings,
}

/// Evaluates the settings with the defaults of each profile. Afterwards, the defaults of `profile`
/// are active.
pub(crate) fn build(settings: &mut Settings, profile: Profile) -> Result<ByProfile, ConfigError> {
    let mut build_for = |profile| {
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
            total_key_bytes: NonZeroU64::new(settings.number(Key::TotalKeyBytes)?),
            audit_sinks: audit::sinks(settings)?,
            corrupt_check_time: settings.time_or_never(Key::CorruptCheckTime)?,
        })
    };
    let (strict, etcd) = (build_for(Profile::Strict)?, build_for(Profile::Etcd)?);
    settings.use_profile(profile);
    Ok(ByProfile { strict, etcd })
}
