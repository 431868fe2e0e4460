//! Reads the HTTP pages of a member.

use std::time::Duration;

use holdfast_certs::{ClientTls, ClientTlsSettings, Target};
use holdfast_client::{
    BoxError,
    http::{self, Page},
};
use tokio::time::timeout;

use crate::{cli::Globals, failure::DEADLINE};

/// The maximum length of a page.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// An HTTP client with the user's certificate.
pub(crate) struct HttpClient {
    tls: Result<ClientTls, String>,
    is_tls_default: bool,
    limit: Duration,
}

impl HttpClient {
    pub(crate) fn new(globals: &Globals) -> HttpClient {
        let files = &globals.tls;
        let settings = ClientTlsSettings {
            alpn: vec!["http/1.1".to_owned()],
            ..files.settings()
        };
        HttpClient {
            tls: ClientTls::load(&settings).map_err(|error| error.to_string()),
            is_tls_default: files.is_default(),
            limit: globals.dial_timeout + globals.command_timeout,
        }
    }

    /// A page with any HTTP status.
    pub(crate) async fn fetch(&self, endpoint: &str, path: &str) -> Result<Page, BoxError> {
        let target = Target::parse(endpoint, self.is_tls_default)?;
        let tls = target.is_tls().then(|| self.tls.clone()).transpose()?;
        let page = http::get(tls, &target, path, None, PAGE_BYTES_MAX);
        timeout(self.limit, page).await.map_err(|_| DEADLINE)?
    }
}
