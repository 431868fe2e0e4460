//! A client of the gateway that shows what is on the wire: chunks, frames and headers.

pub(crate) mod http1;
pub(crate) mod http2;
mod stream;
pub(crate) mod websocket;

pub(crate) use stream::{Receiver, Sender, Stream, outcome};

use holdfast_certs::Issued;
use holdfast_harness::{
    HttpResponse, is_reference,
    security::{Dial, Site},
    soon,
};
use serde_json::Value;
use tonic::Status;

/// How a request reaches the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Http1,
    Http2,
    WebSocket,
}

/// The settings of requests. Each request gets a new connection.
#[derive(Clone)]
pub(crate) struct Client {
    http1: Dial,
    http2: Dial,
    is_tls: bool,
    host: String,
    token: Option<String>,
    headers: Vec<(String, String)>,
    pub(crate) transport: Transport,
}

impl Client {
    pub(crate) fn plain(port: u16) -> Self {
        Self {
            http1: Dial::plain(port),
            http2: Dial::plain(port),
            is_tls: false,
            host: format!("127.0.0.1:{port}"),
            token: None,
            headers: Vec::new(),
            transport: Transport::Http1,
        }
    }

    /// A client that trusts the site's CA, and presents the certificate `shown`.
    pub(crate) fn tls(site: &Site, port: u16, shown: &Issued) -> Self {
        Self::tls_with(site, port, Some(shown))
    }

    pub(crate) fn tls_with(site: &Site, port: u16, shown: Option<&Issued>) -> Self {
        Self {
            http1: Dial::tls(port, site.tls(shown, "http/1.1")),
            http2: Dial::tls(port, site.tls(shown, "h2")),
            is_tls: true,
            ..Self::plain(port)
        }
    }

    /// A copy of this client with one change.
    fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut client = self.clone();
        change(&mut client);
        client
    }

    pub(crate) fn over(&self, transport: Transport) -> Self {
        self.changed(|client| client.transport = transport)
    }

    pub(crate) fn header(&self, name: &str, value: &str) -> Self {
        self.changed(|client| client.headers.push((name.to_owned(), value.to_owned())))
    }

    /// Sends the token in the way that is usual for the transport.
    pub(crate) fn token(&self, token: &str) -> Self {
        self.changed(|client| client.token = Some(token.to_owned()))
    }

    /// Sends another `Host` or `:authority`.
    pub(crate) fn host(&self, host: &str) -> Self {
        self.changed(|client| host.clone_into(&mut client.host))
    }

    /// Connects to a host name, which is also named in the TLS handshake.
    pub(crate) fn at(&self, host: &str) -> Self {
        self.host(host).changed(|client| {
            client.http1 = self.http1.clone().to(host);
            client.http2 = self.http2.clone().to(host);
        })
    }

    /// Connects from another loopback address.
    pub(crate) fn source(&self, address: [u8; 4]) -> Self {
        self.changed(|client| {
            client.http1 = self.http1.clone().from(address);
            client.http2 = self.http2.clone().from(address);
        })
    }

    /// This client in each version of HTTP. etcd serves JSON over HTTP/2 only with TLS.
    pub(crate) fn versions(&self) -> Vec<Self> {
        let mut all = vec![self.over(Transport::Http1)];
        all.extend((self.is_tls || !is_reference()).then(|| self.over(Transport::Http2)));
        all
    }

    /// This client on each transport of watches and keep-alives.
    pub(crate) fn streaming(&self) -> Vec<Self> {
        let mut all = self.versions();
        all.push(self.over(Transport::WebSocket));
        all
    }

    /// This client on each transport that serves every call. etcd's WebSocket does not.
    pub(crate) fn transports(&self) -> Vec<Self> {
        match is_reference() {
            true => self.versions(),
            false => self.streaming(),
        }
    }

    fn all_headers(&self) -> Vec<(String, String)> {
        let token = self.token.as_ref().map(|token| match self.transport {
            Transport::WebSocket => ("Sec-WebSocket-Protocol".into(), format!("Bearer, {token}")),
            _ => ("Authorization".into(), token.clone()),
        });
        self.headers.iter().cloned().chain(token).collect()
    }

    /// Sends the head of a request. Without a length, the body has no end yet.
    pub(crate) async fn begin(
        &self,
        method: &str,
        path: &str,
        length: Option<usize>,
    ) -> Result<Stream, String> {
        match self.transport {
            Transport::Http1 => http1::begin(self, method, path, length).await,
            Transport::Http2 => {
                http2::Connection::open(self)
                    .await?
                    .begin(method, path)
                    .await
            }
            Transport::WebSocket => websocket::begin(self, path).await,
        }
    }

    /// Opens a stream whose requests are sent one by one.
    pub(crate) async fn duplex(&self, path: &str) -> Stream {
        let opened = soon(path, self.begin("POST", path, None)).await;
        opened.unwrap()
    }

    /// Sends a whole request, and returns the stream of its responses.
    pub(crate) async fn open(&self, path: &str, body: &str) -> Stream {
        let opened = soon(path, self.begin("POST", path, Some(body.len()))).await;
        let mut stream = opened.unwrap();
        // The response shows whether the server has refused the request before its body.
        let _ = stream.sender.send_all(body.as_bytes()).await;
        stream
    }

    /// Opens a watch and waits until it is created.
    pub(crate) async fn watching(&self, key: &str) -> Stream {
        let mut stream = self.open("watch", &super::watch(key)).await;
        assert_eq!(stream.result().await["created"], true);
        stream
    }

    /// The first message of the response, or its error, on any transport.
    pub(crate) async fn call(&self, path: &str, body: &str) -> Result<Value, Status> {
        let mut stream = self.open(path, body).await;
        let first = stream.outcome().await;
        if self.transport != Transport::WebSocket {
            stream.check_status(&first).await;
        }
        first
    }

    /// Like [`Self::call`], for a request that must succeed.
    pub(crate) async fn ok(&self, path: &str, body: &str) -> Value {
        let response = self.call(path, body).await;
        response.unwrap_or_else(|status| panic!("{:?} {path}: {status:?}", self.transport))
    }

    /// The whole HTTP response, or the error of the connection.
    pub(crate) async fn try_request(
        &self,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> Result<HttpResponse, String> {
        soon(path, async {
            let mut stream = self.begin(method, path, Some(body.len())).await?;
            // The server may respond before it has read the body.
            let send = async {
                let _ = stream.sender.send_all(body).await;
                std::future::pending().await
            };
            tokio::select! {
                response = stream.receiver.response() => response,
                never = send => never,
            }
        })
        .await
    }

    pub(crate) async fn request(&self, method: &str, path: &str, body: &str) -> HttpResponse {
        let response = self.try_request(method, path, body.as_bytes()).await;
        response.unwrap_or_else(|error| panic!("{:?} {method} {path}: {error}", self.transport))
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> HttpResponse {
        self.request("POST", path, body).await
    }

    /// The status and the headers of the response; for a WebSocket, those of its handshake.
    pub(crate) async fn head(&self, path: &str, body: &str) -> HttpResponse {
        self.open(path, body).await.head().await
    }
}

/// The request target. Paths without a leading slash are below `/v3/`.
fn target(path: &str) -> String {
    match path.starts_with('/') {
        true => path.to_owned(),
        false => format!("/v3/{path}"),
    }
}

/// Parses a text that must be JSON.
#[track_caller]
pub(crate) fn json_of(text: &str) -> Value {
    match serde_json::from_str(text) {
        Ok(value) => value,
        Err(error) => panic!("{error} in {text:.500}"),
    }
}

fn text_of(error: impl ToString) -> String {
    error.to_string()
}
