//! Configures a client from the variables of etcdctl, which a tenant's `etcdctl.env` sets.

use holdfast_certs::{ClientTls, ClientTlsSettings, Target};

use crate::{client::Client, error::Error, login::Credentials, options::Options};

impl Client {
    /// Creates a client with the default options from these environment variables:
    ///
    /// * `ETCDCTL_ENDPOINTS`: client URLs, separated by commas.
    /// * `ETCDCTL_CACERT`, `ETCDCTL_CERT` and `ETCDCTL_KEY`: the paths of the TLS files.
    /// * `ETCDCTL_TOKEN_FILE`, or `ETCDCTL_USER` and `ETCDCTL_PASSWORD`: an optional login.
    ///
    /// # Errors
    ///
    /// The endpoints are missing or invalid, or a file cannot be used.
    pub fn from_env() -> Result<Client, Error> {
        let get = |name| {
            let value = std::env::var_os(format!("ETCDCTL_{name}"))?;
            (!value.is_empty()).then(|| value.to_string_lossy().into_owned())
        };
        let files = ClientTlsSettings {
            ca_file: get("CACERT").map(Into::into),
            cert_file: get("CERT").map(Into::into),
            key_file: get("KEY").map(Into::into),
            ..ClientTlsSettings::default()
        };
        let urls =
            get("ENDPOINTS").ok_or_else(|| Error::settings("ETCDCTL_ENDPOINTS is not set"))?;
        let is_tls_default = files.ca_file.is_some() || files.cert_file.is_some();
        let parse = |url: &str| Target::parse(url.trim(), is_tls_default).map_err(Error::settings);
        let endpoints = urls.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        let tls = match endpoints.iter().any(Target::is_tls) {
            true => Some(ClientTls::load(&files).map_err(Error::settings)?),
            false => None,
        };
        let user = || Credentials::of_user(&get("USER")?, &get("PASSWORD").unwrap_or_default());
        let credentials = get("TOKEN_FILE").map(Credentials::TokenFile).or_else(user);
        Client::new(endpoints, tls, credentials, Options::default())
    }
}
