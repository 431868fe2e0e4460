//! Clients that connect from any loopback address with any certificate.

use crate::{PATIENCE, Raw, soon};
use holdfast_certs::{ClientStream, ClientTls, MaybeTls, connect};
use hyper_util::rt::TokioIo;
use std::{
    future::Future,
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};
use tonic::{codegen::http::Uri, transport::Endpoint};
use tower_service::Service;

/// Settings to connect to a port on 127.0.0.1.
#[derive(Clone)]
pub struct Dial {
    port: u16,
    from: Ipv4Addr,
    host: String,
    tls: Option<ClientTls>,
}

impl Dial {
    /// Connects in plaintext from 127.0.0.1.
    pub fn plain(port: u16) -> Self {
        Self {
            port,
            from: Ipv4Addr::LOCALHOST,
            host: Ipv4Addr::LOCALHOST.to_string(),
            tls: None,
        }
    }

    /// Connects with TLS from 127.0.0.1.
    pub fn tls(port: u16, tls: ClientTls) -> Self {
        Self {
            tls: Some(tls),
            ..Self::plain(port)
        }
    }

    /// Connects from another address of the loopback network, 127.0.0.0/8.
    pub fn from(self, from: [u8; 4]) -> Self {
        Self {
            from: from.into(),
            ..self
        }
    }

    /// Connects as if the server's address were that of this host name.
    pub fn to(self, host: &str) -> Self {
        Self {
            host: host.to_owned(),
            ..self
        }
    }

    /// Opens a connection. With TLS 1.3, a rejected client certificate may be reported only by the
    /// first read.
    pub async fn open(&self) -> Result<Io, String> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from((self.from, 0))).unwrap();
        let to = SocketAddr::from((Ipv4Addr::LOCALHOST, self.port));
        let stream = socket
            .connect(to)
            .await
            .map_err(|error| error.to_string())?;
        stream.set_nodelay(true).unwrap();
        match &self.tls {
            None => Ok(Io::Plain(stream)),
            Some(tls) => connect(tls, stream, &self.host)
                .await
                .map(|stream| Io::Tls(Box::new(stream)))
                .map_err(|error| error.to_string()),
        }
    }

    /// gRPC clients on a new connection that is not reopened when it ends.
    pub async fn raw(&self) -> Result<Raw, String> {
        self.raw_for(&self.host).await
    }

    /// The same with another `:authority` in the requests.
    pub async fn raw_for(&self, authority: &str) -> Result<Raw, String> {
        let once = ConnectOnce(Some(self.clone()));
        let endpoint = Endpoint::from_shared(format!("http://{authority}")).unwrap();
        let endpoint = endpoint.connect_timeout(PATIENCE);
        let channel = endpoint.connect_with_connector(once).await;
        channel.map(Raw::over).map_err(|error| causes(&error))
    }
}

/// An error with all its causes.
pub fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        text = format!("{text}: {inner}");
        cause = inner.source();
    }
    text
}

/// Connects only once, because an automatic reconnect would hide a closed connection.
struct ConnectOnce(Option<Dial>);

impl Service<Uri> for ConnectOnce {
    type Response = TokioIo<Io>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<TokioIo<Io>>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let dial = self.0.take();
        Box::pin(async move {
            let dial = dial.ok_or_else(|| io::Error::other("the one connection has ended"))?;
            dial.open()
                .await
                .map(TokioIo::new)
                .map_err(io::Error::other)
        })
    }
}

/// A connection with or without TLS.
pub type Io = MaybeTls<ClientStream<TcpStream>, TcpStream>;

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct PageResponse {
    /// The status code.
    pub status: u16,
    /// The headers and the body.
    pub text: String,
}

impl PageResponse {
    /// The value of a header; `name` is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let head = self.text.split("\r\n\r\n").next()?;
        head.lines().find_map(|line| {
            let (given, value) = line.split_once(':')?;
            given.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    /// The body.
    pub fn body(&self) -> &str {
        self.text
            .split_once("\r\n\r\n")
            .map_or("", |(_, body)| body)
    }
}

/// Sends `GET path` over HTTP/1.1 on a new connection, with the usual `Host` header.
pub async fn get(dial: &Dial, path: &str) -> Result<PageResponse, String> {
    ask(
        dial,
        "GET",
        path,
        &[("Host", &format!("{}:{}", dial.host, dial.port))],
    )
    .await
}

/// Sends a request with exactly these headers.
pub async fn ask(
    dial: &Dial,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> Result<PageResponse, String> {
    let mut request = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("\r\n");
    let exchange = async {
        let mut io = dial.open().await?;
        let failed = |error: io::Error| error.to_string();
        let sent = io.write_all(request.as_bytes()).await;
        let mut response = Vec::new();
        // The server may respond before the whole request was sent.
        let read = io.read_to_end(&mut response).await;
        let text = String::from_utf8_lossy(&response).into_owned();
        match text.split(' ').nth(1).and_then(|code| code.parse().ok()) {
            Some(status) => Ok(PageResponse { status, text }),
            None => Err(read
                .and(Ok(()))
                .and(sent)
                .map_or_else(failed, |()| format!("ended without an answer: {text:?}"))),
        }
    };
    soon("an answer or a refusal", exchange).await
}

/// The value of a series on a metrics page; `series` is the name with its labels.
pub fn sample(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| {
        let value = line.strip_prefix(series)?.strip_prefix(' ')?;
        value.trim().parse().ok()
    })
}

/// Waits until an open connection is closed.
pub async fn ends(io: &mut Io, limit: Duration) {
    let mut rest = Vec::new();
    let reading = io.read_to_end(&mut rest);
    let ended = tokio::time::timeout(limit, reading).await;
    assert!(ended.is_ok(), "the connection is open after {limit:?}");
}
