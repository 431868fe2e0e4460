//! The conventions of etcd's container images (docs/operations/install.md, "In place of etcd's
//! image").
//!
//! Deployments of etcd's and Bitnami's images rely on variables such as
//! `ALLOW_NONE_AUTHENTICATION`, and on fixed paths. Holdfast supports them only in its own image,
//! and only when started as `etcd`. They provide defaults, so every explicit setting wins.

use crate::origin::Origin;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;

use crate::error::ConfigError;
use crate::settings::{Secret, Settings};
use crate::table::Key;
use crate::url::Scheme;

/// The image sets this variable to `true`.
const IMAGE_VARIABLE: &str = "HOLDFAST_IMAGE";
const ALLOW_NONE: &str = "ALLOW_NONE_AUTHENTICATION";
const PASSWORD: &str = "ETCD_ROOT_PASSWORD";
const PASSWORD_FILE: &str = "ETCD_ROOT_PASSWORD_FILE";
/// Ignoring these would start an empty cluster where the operator expects a restored one.
const RESTORE_SWITCHES: [&str; 2] = ["ETCD_START_FROM_SNAPSHOT", "ETCD_DISASTER_RECOVERY"];
/// Bitnami's scripts write these variables into a file. Ignoring them could drop TLS settings.
const FILE_KEY_PREFIX: &str = "ETCD_CFG_";

const BITNAMI_DATA_DIR: &str = "/bitnami/etcd/data";
const BITNAMI_CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";

/// The settings whose URLs may need `--allow-plaintext`.
const URL_SETTINGS: [Key; 5] = [
    Key::ListenClientUrls,
    Key::ListenClientHttpUrls,
    Key::ListenMetricsUrls,
    Key::ListenPeerUrls,
    Key::InitialAdvertisePeerUrls,
];

/// The variables of Bitnami's image that were found in the environment.
pub(crate) struct ImageConventions {
    variables: BTreeMap<String, String>,
    /// A password variable is present but empty, as Compose and shells make it from an unset one.
    /// The operator still wanted a password, so this alone must not start an open server.
    has_empty_password: bool,
}

impl ImageConventions {
    /// Takes the image's variables out of `environment`. Returns nothing if the conventions do not
    /// apply.
    pub(crate) fn detect(
        is_etcd: bool,
        environment: &mut Vec<(OsString, OsString)>,
    ) -> Result<Option<Self>, ConfigError> {
        let is_image = environment
            .iter()
            .any(|(name, value)| name == IMAGE_VARIABLE && value == "true");
        environment.retain(|(name, _)| name != IMAGE_VARIABLE);
        if !is_image || !is_etcd {
            return Ok(None);
        }
        let (mut variables, mut has_empty_password) = (BTreeMap::new(), false);
        for (name, value) in environment.extract_if(.., |(name, _)| is_convention(name.to_str())) {
            let name = name.to_string_lossy().into_owned();
            match value.into_string() {
                Ok(value) if value.is_empty() => {
                    has_empty_password |= [PASSWORD, PASSWORD_FILE].contains(&name.as_str());
                }
                Ok(value) => drop(variables.insert(name, value)),
                Err(_) => return Err(ConfigError::NotUtf8 { name }),
            }
        }
        Ok(Some(Self {
            variables,
            has_empty_password,
        }))
    }

    /// The configuration file that Bitnami's image reads without being told, if it is mounted.
    pub(crate) fn config_file(
        read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Option<&'static str> {
        exists(BITNAMI_CONFIG_FILE, read_file).then_some(BITNAMI_CONFIG_FILE)
    }

    /// Sets the defaults, after all sources were read. `is_bare` means: no flags and no file.
    pub(crate) fn apply(
        &self,
        settings: &mut Settings,
        is_bare: bool,
        read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), ConfigError> {
        self.refuse_unsupported()?;
        if settings.text(Key::Profile) == "strict" {
            for name in self.variables.keys() {
                settings.add_notice(format!("{name} has no effect with --profile=strict"));
            }
            return Ok(());
        }
        let password = self.password(&read_file)?;
        // A password or `ALLOW_NONE_AUTHENTICATION=yes` selects Bitnami's defaults. If the start
        // looks like one of Bitnami's image but has neither, refuse it rather than run an open
        // server.
        if password.is_some() || self.is_enabled(ALLOW_NONE) {
            self.bitnami_defaults(settings, password)?;
        } else if self.variables.contains_key(ALLOW_NONE) || self.has_empty_password
            || is_bare && !settings.is_given(Key::ListenClientUrls)
            // Bitnami's data directory exists, but the variables that select it are missing. Do not
            // start an empty cluster without authentication beside the real data.
            || !settings.is_given(Key::DataDir) && exists(BITNAMI_DATA_DIR, &read_file)
        {
            return Err(ConfigError::Conflict(format!(
                "say who may use this server: set {PASSWORD}, or {ALLOW_NONE}=yes to let every \
                 client read and change everything, or give the command `holdfast` for TLS and \
                 authentication"
            )));
        }
        allow_plaintext_for_http_urls(settings)
    }

    fn is_enabled(&self, name: &str) -> bool {
        let value = self.variables.get(name).map(|value| value.to_lowercase());
        matches!(value.as_deref(), Some("yes" | "true" | "1"))
    }

    fn refuse_unsupported(&self) -> Result<(), ConfigError> {
        if let Some(name) = RESTORE_SWITCHES.iter().find(|name| self.is_enabled(name)) {
            return Err(ConfigError::Conflict(format!(
                "{name} is not supported: run `etcdutl snapshot restore` first, then start without it"
            )));
        }
        let mut names = self.variables.keys();
        match names.find(|name| name.starts_with(FILE_KEY_PREFIX)) {
            Some(name) => Err(ConfigError::Conflict(format!(
                "{} is not supported: use etcd's own variable, which has no CFG_ in its name",
                name.escape_debug()
            ))),
            None => Ok(()),
        }
    }

    fn password(
        &self,
        read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<Option<Secret>, ConfigError> {
        let Some(path) = self.variables.get(PASSWORD_FILE) else {
            return Ok(self.variables.get(PASSWORD).map(|text| Secret::new(text)));
        };
        let refused = |why: &str| ConfigError::Conflict(format!("{PASSWORD_FILE} ({path}): {why}"));
        let bytes = read_file(Path::new(path)).map_err(|error| refused(&error.to_string()))?;
        let text =
            holdfast_runtime::input::decode(&bytes).map_err(|error| refused(&error.to_string()))?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err(refused("the file is empty")),
            password => Ok(Some(Secret::new(password))),
        }
    }

    /// Sets the defaults of Bitnami's image: all interfaces, its data directory, and authentication
    /// if there is a password.
    fn bitnami_defaults(
        &self,
        settings: &mut Settings,
        password: Option<Secret>,
    ) -> Result<(), ConfigError> {
        let has_tls = settings.is_given(Key::CertFile) || settings.boolean(Key::AutoTls)?;
        let advertised = settings.urls(Key::AdvertiseClientUrls)?;
        let requests_plaintext = self.is_enabled(ALLOW_NONE)
            || settings.boolean(Key::AllowPlaintext)?
            || settings.is_given(Key::AdvertiseClientUrls)
                && advertised.iter().any(|url| url.scheme == Scheme::Http);
        // Setting a password does not imply consent to sending it in plaintext.
        if !has_tls && !requests_plaintext && !settings.is_given(Key::ListenClientUrls) {
            return Err(ConfigError::Conflict(format!(
                "{PASSWORD} is set, but clients would send it without TLS: set ETCD_CERT_FILE and \
                 ETCD_KEY_FILE, or accept that with ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379"
            )));
        }
        let scheme = if has_tls { "https" } else { "http" };
        let listen = format!("{scheme}://0.0.0.0:2379");
        settings.set_derived_default(Key::ListenClientUrls, listen, Origin::Image);
        let advertise = format!("{scheme}://127.0.0.1:2379");
        settings.set_derived_default(Key::AdvertiseClientUrls, advertise, Origin::Image);
        settings.set_derived_default(Key::DataDir, BITNAMI_DATA_DIR.to_owned(), Origin::Image);
        if password.is_some() {
            settings.set_derived_default(Key::InitialAuth, "true".to_owned(), Origin::Image);
        }
        settings.root_password = password;
        Ok(())
    }
}

fn is_convention(name: Option<&str>) -> bool {
    name.is_some_and(|name| {
        [ALLOW_NONE, PASSWORD, PASSWORD_FILE].contains(&name)
            || RESTORE_SWITCHES.contains(&name)
            || name.starts_with(FILE_KEY_PREFIX)
    })
}

/// Whether there is a file or directory. One that cannot be read counts.
fn exists(path: &str, read_file: impl Fn(&Path) -> io::Result<Vec<u8>>) -> bool {
    !read_file(Path::new(path)).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

/// A container must listen on an address other than loopback to be reached at all. So an `http://`
/// URL counts as the request for plaintext.
fn allow_plaintext_for_http_urls(settings: &mut Settings) -> Result<(), ConfigError> {
    for key in URL_SETTINGS {
        for url in settings.urls(key)? {
            if url.scheme == Scheme::Http && !url.is_local() {
                settings.set_derived_default(Key::AllowPlaintext, "true".to_owned(), Origin::Image);
                let name = key.row().name;
                settings.add_notice(format!(
                    "--{name}: {url} has no TLS, so the network can read and change its traffic"
                ));
            }
        }
    }
    Ok(())
}
