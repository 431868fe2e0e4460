//! Checks that depend on the cluster: on its members, its profile, and whether it is new.

use crate::bootstrap::{InitialMember, STRICT_FILES, member_source};
use crate::config::{ClusterState, Config};
use crate::error::ConfigError;
use crate::feature::Feature;
use crate::origin::Origin;
use crate::profile::Profile;
use crate::table::Key;
use crate::url::{Host, ListenUrl, UrlEndpoint};
use std::net::IpAddr;

impl Config {
    /// The token from which the IDs of a new cluster are derived. As in etcd, the token at a
    /// discovery service replaces `--initial-cluster-token`. It is a secret then.
    #[must_use]
    pub fn bootstrap_token(&self) -> &str {
        match &self.discovery_service {
            Some(service) => service.token.expose(),
            None => &self.initial_cluster_token,
        }
    }

    /// Returns this member's entry in `--initial-cluster`. Checks nothing else, because the data
    /// directory may be created on another machine.
    ///
    /// # Errors
    ///
    /// There is no such entry, or its URLs differ from `--initial-advertise-peer-urls`.
    pub fn check_founding_member(&self) -> Result<&InitialMember, ConfigError> {
        let members = &self.initial_cluster;
        let Some(own) = members.iter().find(|member| member.name == self.name) else {
            return Err(ConfigError::Conflict(format!(
                "--initial-cluster has no member called {:?}, the value of this member's --name",
                self.name
            )));
        };
        self.check_advertised(own)?;
        Ok(own)
    }

    /// Checks that the settings agree with a restored data directory, which was made for the member
    /// `name` of a cluster with the members `restored`.
    ///
    /// A member with data normally ignores the bootstrap settings. Without this check, three
    /// members that were each restored as a single-member cluster would start as three separate
    /// clusters.
    ///
    /// # Errors
    ///
    /// The name or the members differ.
    pub fn check_restored(
        &self,
        name: &str,
        restored: &[InitialMember],
    ) -> Result<(), ConfigError> {
        let source = member_source(&self.settings);
        let is_alone = restored.len() == 1;
        let covers = |all: &[InitialMember], member: &InitialMember| {
            all.iter().any(|other| {
                let has = |url| other.peer_urls.iter().any(|own| own.is_same_endpoint(url));
                // The peer URLs of a single member do not matter, because no peer connects to them.
                other.name == member.name && (is_alone || member.peer_urls.iter().all(has))
            })
        };
        let listed = &self.initial_cluster;
        // `key` is the setting to blame. Discovery implies several members, and an explicit list
        // must equal the restored one. Without either, a single restored member must not be set to
        // join an existing cluster.
        let (key, agrees) = if name != self.name {
            (Key::Name, false)
        } else if source != Key::InitialCluster {
            (source, !is_alone)
        } else if self.settings.is_given(source) {
            let has_all = restored.iter().all(|member| covers(listed, member));
            (
                source,
                has_all && listed.iter().all(|member| covers(restored, member)),
            )
        } else {
            (
                Key::InitialClusterState,
                !is_alone || self.initial_cluster_state == ClusterState::New,
            )
        };
        if agrees {
            return Ok(());
        }
        let members = restored.iter().flat_map(|member| {
            member
                .peer_urls
                .iter()
                .map(|url| format!("{}={url}", member.name))
        });
        Err(ConfigError::Conflict(format!(
            "{} was restored for member {name} of the cluster {}, which contradicts {} with the value {:?}. \
             Correct that setting, or empty the directory and restore again with this member's --env-file or --config-file",
            self.data_dir.display(),
            members.collect::<Vec<_>>().join(","),
            self.describe_setting(key),
            self.settings.text(key),
        )))
    }

    /// Checks the requirements for creating a data directory, and returns this member's entry.
    /// [`crate::load`] cannot do it, since it does not know whether data exists. `members` are from
    /// [`Config::initial_cluster`], or were discovered.
    ///
    /// When a cluster is joined, its profile is not known yet. Call [`Config::check_peer_security`]
    /// again afterwards.
    ///
    /// # Errors
    ///
    /// * This member is not in the list.
    /// * A new cluster has a configured list, and this member's URLs there differ from
    ///   `--initial-advertise-peer-urls`.
    /// * An existing cluster is joined, but the list has no other member.
    /// * The list has other members, and [`Config::check_peer_urls`] fails.
    pub fn check_bootstrap<'m>(
        &self,
        members: &'m [InitialMember],
    ) -> Result<&'m InitialMember, ConfigError> {
        let source = member_source(&self.settings);
        let is_discovered = source != Key::InitialCluster;
        let describe_setting = |key: Key| self.describe_setting(key);
        let Some(own) = members.iter().find(|member| member.name == self.name) else {
            return Err(ConfigError::Conflict(format!(
                "{} has no member called {:?}, the value of this member's {}",
                describe_setting(source),
                self.name,
                describe_setting(Key::Name),
            )));
        };
        // Discovery matches this member by address, so its URLs in DNS may have other names. For a
        // joining member, `member add` has already defined the URLs.
        if !is_discovered && self.initial_cluster_state == ClusterState::New {
            self.check_advertised(own)?;
        }
        // A new cluster of one member has no peer connections to check.
        if members.len() == 1 && self.initial_cluster_state == ClusterState::New {
            return Ok(own);
        }
        if members.len() == 1 {
            return Err(ConfigError::Conflict(format!(
                "{} names no other member, so that there is no cluster to join",
                describe_setting(source)
            )));
        }
        self.check_peer_urls(members.iter().flat_map(|member| &member.peer_urls))?;
        Ok(own)
    }

    /// Checks that this member can be one of several initial members with these `urls`.
    ///
    /// # Errors
    ///
    /// This member or another one cannot be reached, or [`Config::check_peer_security`] fails.
    pub fn check_peer_urls<'u>(
        &self,
        urls: impl Iterator<Item = &'u ListenUrl> + Clone,
    ) -> Result<(), ConfigError> {
        let source = self.describe_setting(member_source(&self.settings));
        if self.for_profile(self.profile).listen_peer_urls.is_empty() {
            return Err(ConfigError::Conflict(format!(
                "--{} is needed, because {source} names other members, which must be able to connect to this member",
                Key::ListenPeerUrls.row().name,
            )));
        }
        if let Some(url) = urls.clone().find(|url| url.port() == Some(0)) {
            return Err(ConfigError::Conflict(format!(
                "{source}: nobody can connect to port 0 of {url}"
            )));
        }
        self.check_peer_security(self.profile, urls)
    }

    /// A setting with its origin, for messages.
    fn describe_setting(&self, key: Key) -> String {
        format!("--{} ({})", key.row().name, self.settings.origin(key))
    }

    /// The source address for connections to other members, if the feature gate SetMemberLocalAddr
    /// is on: the first advertised IP address that is not loopback.
    #[must_use]
    pub fn dials_members_from(&self) -> Option<IpAddr> {
        if !self.feature_gates.enabled(Feature::SetMemberLocalAddr) {
            return None;
        }
        let mut urls = self.initial_advertise_peer_urls.iter();
        urls.find_map(|url| match &url.endpoint {
            UrlEndpoint::Tcp {
                host: Host::Ip(ip), ..
            } if !ip.is_loopback() && !ip.is_unspecified() => Some(*ip),
            _ => None,
        })
    }

    /// Checks the TLS requirements for connections between members, for the given `profile`. Covers
    /// `peer_urls` and this member's own listeners.
    ///
    /// Plaintext to another machine requires `--allow-plaintext`. In profile `strict`, members
    /// authenticate with certificates signed by `--peer-trusted-ca-file`. Plaintext is then
    /// permitted only on loopback with `--allow-plaintext`, because any local program could
    /// impersonate a member.
    ///
    /// # Errors
    ///
    /// The first URL that violates the requirements.
    pub fn check_peer_security<'u>(
        &self,
        profile: Profile,
        peer_urls: impl IntoIterator<Item = &'u ListenUrl>,
    ) -> Result<(), ConfigError> {
        let listeners = &self.for_profile(profile).listen_peer_urls;
        for url in listeners {
            self.check_peer_url(profile, url)?;
        }
        for url in peer_urls {
            self.check_peer_url(profile, url)?;
        }
        Ok(())
    }

    fn check_peer_url(&self, profile: Profile, url: &ListenUrl) -> Result<(), ConfigError> {
        let tls = &self.peer_tls;
        let has_certificates = tls.certificate.is_some() && tls.trusted_ca_file.is_some();
        let local_plaintext = url.is_local() && self.allow_plaintext;
        let refused = |reason| Err(ConfigError::Conflict(format!("peer URL {url}: {reason}")));
        match profile {
            Profile::Strict if url.is_tls() && !has_certificates => refused(format!(
                "profile strict needs certificates between members: give {STRICT_FILES}"
            )),
            Profile::Strict if !url.is_tls() && !local_plaintext => refused(format!(
                "profile strict needs certificates between members: use https:// with {STRICT_FILES}; plaintext is possible only on loopback, with \
                 --allow-plaintext"
            )),
            Profile::Etcd if !url.is_tls() && !url.is_local() && !self.allow_plaintext => refused(
                "members would send plaintext to other machines; use https://, or permit it with --allow-plaintext".to_owned(),
            ),
            Profile::Strict | Profile::Etcd => Ok(()),
        }
    }

    /// Checks that both settings have the same URLs for this member. etcd resolves host names for
    /// this comparison. Here only equal names match, and `localhost` matches 127.0.0.1.
    fn check_advertised(&self, own: &InitialMember) -> Result<(), ConfigError> {
        let advertised = &self.initial_advertise_peer_urls;
        let missing = |from: &[ListenUrl], of: &[ListenUrl]| {
            of.iter()
                .find(|url| !from.iter().any(|known| known.is_same_endpoint(url)))
                .cloned()
        };
        let (url, present, absent) = if let Some(url) = missing(advertised, &own.peer_urls) {
            (url, Key::InitialCluster, Key::InitialAdvertisePeerUrls)
        } else if let Some(url) = missing(&own.peer_urls, advertised) {
            (url, Key::InitialAdvertisePeerUrls, Key::InitialCluster)
        } else {
            return Ok(());
        };
        Err(ConfigError::Conflict(format!(
            "--{} ({}) has {url} for {}, but --{} ({}) does not",
            present.row().name,
            self.settings.origin(present),
            self.name,
            absent.row().name,
            self.settings.origin(absent),
        )))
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
        let missing = needed.into_iter().filter(|(is_present, _)| !is_present);
        missing.map(|(_, flag)| flag).collect()
    }
}
