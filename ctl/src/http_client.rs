//! Reads the HTTP pages of a member.

use std::time::Duration;

use holdfast_certs::{ClientTls, ClientTlsSettings, Target};
use holdfast_client::{
    BoxError, Token,
    http::{self, Page},
};
use tokio::time::timeout;

use crate::{cli::Globals, failure::DEADLINE};

/// The maximum length of a page.
pub(crate) const PAGE_BYTES_MAX: usize = 16 << 20;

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

    /// The text of a page, or why there is none.
    pub(crate) async fn get(
        &self,
        endpoint: &str,
        path: &str,
        token: Option<Token>,
    ) -> Result<String, String> {
        let text = match self.fetch(endpoint, path, token).await {
            // An unhealthy member gives its reason with this status.
            Ok(page) if path == "/health" && page.status.is_server_error() => Ok(page.text),
            page => page.and_then(Page::into_text),
        };
        text.map_err(|error| error.to_string())
    }

    /// A page with any HTTP status.
    pub(crate) async fn fetch(
        &self,
        endpoint: &str,
        path: &str,
        token: Option<Token>,
    ) -> Result<Page, BoxError> {
        let target = Target::parse(endpoint, self.is_tls_default)?;
        let tls = target.is_tls().then(|| self.tls.clone()).transpose()?;
        let page = http::get(tls, &target, path, token, PAGE_BYTES_MAX);
        timeout(self.limit, page).await.map_err(|_| DEADLINE)?
    }
}
