//! A client of the v2 API, with one connection for each request.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use holdfast_harness::{Server, ServerOptions, soon};
use serde_json::Value;
use std::collections::BTreeMap;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

pub(super) fn options() -> ServerOptions {
    ServerOptions::new().flag("--enable-v2")
}

pub(super) fn start() -> (Server, V2) {
    let server = Server::start_with(options());
    let v2 = V2::of(&server);
    (server, v2)
}

#[derive(Clone)]
pub(super) struct V2 {
    port: u16,
    headers: BTreeMap<&'static str, String>,
}

#[derive(Debug)]
pub(super) struct V2Response {
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    /// A string if the body is not JSON.
    pub(super) json: Value,
}

impl V2Response {
    /// The status and the `errorCode`.
    pub(super) fn error(&self) -> (u16, u64) {
        (self.status, self.json["errorCode"].as_u64().unwrap_or(0))
    }
}

/// A connection on which the head of a response has arrived.
pub(super) struct OpenResponse {
    stream: BufReader<TcpStream>,
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
}

impl V2 {
    pub(super) fn of(server: &Server) -> V2 {
        let headers = [
            ("Host", format!("127.0.0.1:{}", server.port())),
            ("Content-Type", "application/x-www-form-urlencoded".into()),
        ];
        V2 {
            port: server.port(),
            headers: headers.into(),
        }
    }

    pub(super) fn with(&self, name: &'static str, value: &str) -> V2 {
        let mut changed = self.clone();
        changed.headers.insert(name, value.to_owned());
        changed
    }

    pub(super) fn user(&self, name: &str, password: &str) -> V2 {
        let encoded = STANDARD.encode(format!("{name}:{password}"));
        self.with("Authorization", &format!("Basic {encoded}"))
    }

    pub(super) async fn get(&self, key: &str) -> V2Response {
        self.request("GET", &format!("/v2/keys{key}"), "").await
    }

    pub(super) async fn put(&self, key: &str, form: &str) -> V2Response {
        self.request("PUT", &format!("/v2/keys{key}"), form).await
    }

    pub(super) async fn delete(&self, key: &str) -> V2Response {
        self.request("DELETE", &format!("/v2/keys{key}"), "").await
    }

    pub(super) async fn request(&self, method: &str, target: &str, form: &str) -> V2Response {
        self.open(method, target, form).await.response().await
    }

    /// Starts a watch, which v2 calls a wait. Returns once the server is waiting for changes.
    pub(super) async fn wait(&self, key: &str) -> OpenResponse {
        let open = self.open("GET", &format!("/v2/keys{key}"), "").await;
        assert_eq!(open.status, 200, "{key}");
        open
    }

    pub(super) async fn open(&self, method: &str, target: &str, form: &str) -> OpenResponse {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let mut open = OpenResponse {
            stream: BufReader::new(stream),
            status: 0,
            headers: BTreeMap::new(),
        };
        self.send(&mut open, method, target, form).await;
        open
    }

    /// Sends a request on a connection whose last response has been read.
    pub(super) async fn send(
        &self,
        open: &mut OpenResponse,
        method: &str,
        target: &str,
        form: &str,
    ) {
        let mut request = format!("{method} {target} HTTP/1.1\r\n");
        for (name, value) in &self.headers {
            request += &format!("{name}: {value}\r\n");
        }
        request += &format!("Content-Length: {}\r\n\r\n{form}", form.len());
        // The server may refuse a long request before it has read all of it.
        let _ = open.stream.write_all(request.as_bytes()).await;
        open.status = open
            .line()
            .await
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        open.headers.clear();
        while let Some((name, value)) = open.line().await.split_once(": ") {
            open.headers.insert(name.to_lowercase(), value.to_owned());
        }
        if method == "HEAD" {
            open.headers.insert("content-length".into(), "0".into());
        }
    }
}

impl OpenResponse {
    async fn line(&mut self) -> String {
        let mut line = String::new();
        soon("a line", self.stream.read_line(&mut line))
            .await
            .unwrap();
        line.trim_end().to_owned()
    }

    async fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        soon("a body", self.stream.read_exact(&mut bytes))
            .await
            .unwrap();
        bytes
    }

    /// The next chunk of a chunked body, which is empty at the end of the body.
    async fn chunk(&mut self) -> Vec<u8> {
        let length = usize::from_str_radix(&self.line().await, 16).unwrap();
        let chunk = self.bytes(length).await;
        self.line().await;
        chunk
    }

    /// The next event; null at the end of the body.
    pub(super) async fn event(&mut self) -> Value {
        match self.chunk().await {
            chunk if chunk.is_empty() => Value::Null,
            chunk => serde_json::from_slice(&chunk).unwrap(),
        }
    }

    /// Reads the rest of the response.
    pub(super) async fn response(&mut self) -> V2Response {
        let mut body = Vec::new();
        match self.headers.get("content-length") {
            Some(length) => body = self.bytes(length.parse().unwrap()).await,
            None => loop {
                match self.chunk().await {
                    chunk if chunk.is_empty() => break,
                    chunk => body.extend(chunk),
                }
            },
        }
        let text = |_| String::from_utf8_lossy(&body).into();
        V2Response {
            status: self.status,
            headers: self.headers.clone(),
            json: serde_json::from_slice(&body).unwrap_or_else(text),
        }
    }
}
