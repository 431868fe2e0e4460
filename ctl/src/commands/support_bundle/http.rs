//! Reads the HTTP pages of a member.

use std::{error::Error, time::Duration};

use holdfast_certs::{ClientTls, ClientTlsSettings, Target, TlsConnector};
use holdfast_console::http_get;
use tokio::time::timeout;

use super::MAX_FILE_BYTES;
use crate::{cli::Globals, failure::DEADLINE};

type AnyError = Box<dyn Error + Send + Sync>;

/// An HTTP client with the user's certificate.
pub(crate) struct Pages {
    tls: Result<ClientTls, String>,
    is_tls_default: bool,
    limit: Duration,
}

impl Pages {
    pub(crate) fn new(globals: &Globals) -> Pages {
        let files = &globals.tls;
        let settings = ClientTlsSettings {
            ca_file: files.ca.as_ref().map(Into::into),
            cert_file: files.cert.as_ref().map(Into::into),
            key_file: files.key.as_ref().map(Into::into),
            insecure_skip_verify: files.insecure_skip_verify,
            alpn: vec!["http/1.1".to_owned()],
            ..ClientTlsSettings::default()
        };
        Pages {
            tls: ClientTls::load(&settings).map_err(|error| error.to_string()),
            is_tls_default: files.is_default(),
            limit: globals.dial_timeout + globals.command_timeout,
        }
    }

    /// The text of a page, or why there is none.
    pub(crate) async fn get(
        &self,
        endpoint: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<String, String> {
        match timeout(self.limit, self.request(endpoint, path, token)).await {
            Ok(outcome) => outcome.map_err(|error| error.to_string()),
            Err(_) => Err(DEADLINE.to_owned()),
        }
    }

    async fn request(
        &self,
        endpoint: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<String, AnyError> {
        let target = Target::parse(endpoint, self.is_tls_default)?;
        let tls = target.is_tls().then(|| self.tls.clone()).transpose()?;
        let stream = TlsConnector::new(tls).connect(&target).await?;
        let token = token.map(str::as_bytes);
        let (status, text) = http_get(stream, &target, path, token, MAX_FILE_BYTES).await?;
        // An unhealthy member gives its reason with this status.
        let is_diagnosis = path == "/health" && status.is_server_error();
        match status.is_success() || is_diagnosis {
            true => Ok(text),
            false => Err(format!("HTTP {status}: {text}").into()),
        }
    }
}
