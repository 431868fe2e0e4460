//! An HTTPS server with any number of issuers, whose responses the test chooses.

use super::{Site, TokenKey, jwt::now};
use holdfast_certs::{ServerTls, ServerTlsSettings, accept};
use serde_json::{Value, json};
use std::{
    collections::HashMap,
    path::Path,
    sync::{Arc, Mutex},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// The path of the discovery document below an issuer's URL.
pub const DISCOVERY: &str = ".well-known/openid-configuration";
/// The path of the key set below an issuer's URL.
pub const KEYS: &str = "keys";

/// After a response without this header, the connection hangs.
pub const CLOSE: &str = "Connection: close\r\n";

/// For each path, the response and the number of requests that got it.
type Pages = Arc<Mutex<HashMap<String, (String, usize)>>>;

/// The server. Each issuer is a path below `origin`, and all issuers sign with `key`.
pub struct Provider {
    /// Where members reach it. To put a proxy in between, change it before adding issuers.
    pub origin: String,
    /// The port on which it listens.
    pub port: u16,
    /// The signing key.
    pub key: TokenKey,
    site: Site,
    pages: Pages,
}

impl Provider {
    /// Starts it on the caller's runtime.
    pub async fn start() -> Self {
        let site = Site::new();
        let mut settings = ServerTlsSettings::new(site.path("server.crt"), site.path("server.key"));
        settings.alpn = vec!["http/1.1".to_owned()];
        let tls = Arc::new(ServerTls::load(settings).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let provider = Self {
            origin: format!("https://{}", listener.local_addr().unwrap()),
            port: listener.local_addr().unwrap().port(),
            key: TokenKey::generate(),
            site,
            pages: Pages::default(),
        };
        let pages = provider.pages.clone();
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(serve(tls.clone(), tcp, pages.clone()));
            }
        });
        provider
    }

    /// The flags with which a member may fetch from here.
    pub fn flags(&self) -> [String; 2] {
        flags(&self.origin, &self.site.path("ca.crt"))
    }

    /// Serves a correct issuer with the key id `known`. Returns its URL.
    pub fn add(&self, name: &str) -> String {
        let url = format!("{}/{name}", self.origin);
        let document = discovery(&url, &format!("{url}/{KEYS}"));
        self.set(&url, DISCOVERY, &ok(&document));
        self.set(&url, KEYS, &ok(&self.keys()));
        url
    }

    /// The key set of a correct issuer.
    pub fn keys(&self) -> Value {
        json!({ "keys": [self.key.jwk("known")] })
    }

    fn path(&self, url: &str, page: &str) -> String {
        format!("{}/{page}", &url[self.origin.len()..])
    }

    /// Replaces a response of the issuer at `url`.
    pub fn set(&self, url: &str, page: &str, response: &str) {
        let mut pages = self.pages.lock().unwrap();
        pages.insert(self.path(url, page), (response.to_owned(), 0));
    }

    /// Whether a member has asked for the page since it was set.
    pub fn was_fetched(&self, url: &str, page: &str) -> bool {
        self.pages.lock().unwrap()[&self.path(url, page)].1 > 0
    }

    /// A token with [`claims`].
    pub fn token(&self, url: &str, key_id: &str) -> String {
        let header = json!({ "alg": "EdDSA", "kid": key_id });
        self.key.sign(&header, &claims(url))
    }
}

/// The flags with which a member may fetch keys from `origin`.
pub fn flags(origin: &str, ca_file: &Path) -> [String; 2] {
    [
        format!("--oidc-allowed-origins={origin}"),
        format!("--oidc-ca-file={}", ca_file.display()),
    ]
}

/// The claims of `alice` in the group `developers`.
pub fn claims(url: &str) -> Value {
    json!({
        "iss": url,
        "aud": "holdfast",
        "sub": "alice",
        "groups": ["developers", "unbound"],
        "iat": now(),
        "exp": now() + 600,
    })
}

/// The discovery document of the issuer at `url`.
pub fn discovery(url: &str, keys_url: &str) -> Value {
    json!({ "issuer": url, "jwks_uri": keys_url })
}

/// A complete response. Like Vault's, it does not announce its length.
pub fn ok(body: &Value) -> String {
    let body = body.to_string();
    format!(
        "HTTP/1.1 200 OK\r\n{CLOSE}Content-Type: application/json\r\n\
         Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n",
        body.len()
    )
}

/// Responds to one request with the page that was set for its path.
async fn serve(tls: Arc<ServerTls>, tcp: TcpStream, pages: Pages) -> Option<()> {
    let (mut io, _) = accept(&tls, tcp).await.ok()?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(io.read_u8().await.ok()?));
    }
    let response = {
        let mut pages = pages.lock().unwrap();
        let (response, requests) = pages.get_mut(head.split(' ').nth(1)?)?;
        *requests += 1;
        response.clone()
    };
    io.write_all(response.as_bytes()).await.ok()?;
    io.flush().await.ok()?;
    if !response.contains(CLOSE) {
        // Hang until the client closes the connection.
        io.read_u8().await.ok()?;
    }
    io.shutdown().await.ok()
}
