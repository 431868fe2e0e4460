//! HTTP/1.1, with the boundaries of chunks preserved.

use super::{Client, Receiver, Sender, Stream, target, text_of};
use holdfast_harness::{HttpResponse, security::dial::Io};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, ReadHalf, WriteHalf};

/// What is left of the body of a response.
#[derive(Clone, Copy)]
enum Body {
    Chunks,
    Bytes(usize),
    UntilClose,
}

/// Reads responses from a connection.
pub(crate) struct Reader {
    io: BufReader<ReadHalf<Io>>,
    head: Option<HttpResponse>,
    body: Body,
}

impl Reader {
    /// Forgets the current response, so that the next one on the connection is read.
    pub(crate) fn advance(&mut self) {
        self.head = None;
    }

    pub(crate) async fn bytes(&mut self, length: usize) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; length];
        self.io.read_exact(&mut bytes).await.map_err(text_of)?;
        Ok(bytes)
    }

    async fn line(&mut self) -> Result<String, String> {
        let mut line = String::new();
        self.io.read_line(&mut line).await.map_err(text_of)?;
        let whole = line.strip_suffix("\r\n").map(str::to_owned);
        whole.ok_or_else(|| format!("the connection ended after {line:?}"))
    }

    /// The status and headers of the current response. Only the first call reads them.
    pub(crate) async fn head(&mut self) -> Result<HttpResponse, String> {
        if let Some(head) = &self.head {
            return Ok(head.clone());
        }
        let first = self.line().await?;
        let status = first.split(' ').nth(1).and_then(|code| code.parse().ok());
        let mut head = HttpResponse {
            status: status.ok_or_else(|| format!("no status line: {first:?}"))?,
            headers: Vec::new(),
            body: String::new(),
        };
        while let Some((name, value)) = self.line().await?.split_once(':') {
            let header = (name.to_ascii_lowercase(), value.trim().to_owned());
            head.headers.push(header);
        }
        self.body = match head.header("content-length") {
            Some(length) => Body::Bytes(length.parse().unwrap()),
            None if head.header("transfer-encoding") == Some("chunked") => Body::Chunks,
            None => Body::UntilClose,
        };
        self.head = Some(head.clone());
        Ok(head)
    }

    /// The next chunk, or the whole body if it is not chunked.
    pub(super) async fn chunk(&mut self) -> Result<Option<Vec<u8>>, String> {
        let mut bytes = Vec::new();
        match std::mem::replace(&mut self.body, Body::Bytes(0)) {
            Body::Bytes(length) => bytes = self.bytes(length).await?,
            Body::UntilClose => drop(self.io.read_to_end(&mut bytes).await.map_err(text_of)?),
            Body::Chunks => {
                self.body = Body::Chunks;
                let length = usize::from_str_radix(&self.line().await?, 16).unwrap();
                bytes = self.bytes(length).await?;
                // After the last chunk, these lines are trailers.
                while !self.line().await?.is_empty() {
                    assert_eq!(length, 0, "a chunk is longer than announced");
                }
                if length == 0 {
                    self.body = Body::Bytes(0);
                }
            }
        }
        Ok((!bytes.is_empty()).then_some(bytes))
    }
}

pub(super) async fn connect(client: &Client) -> Result<(WriteHalf<Io>, Reader), String> {
    let (read, write) = tokio::io::split(client.http1.open().await?);
    let reader = Reader {
        io: BufReader::new(read),
        head: None,
        body: Body::Bytes(0),
    };
    Ok((write, reader))
}

/// The head of a request. `more` is whole header lines.
pub(crate) fn head(client: &Client, method: &str, path: &str, more: &str) -> String {
    let (target, host) = (target(path), &client.host);
    let mut head = format!("{method} {target} HTTP/1.1\r\nHost: {host}\r\n{more}");
    for (name, value) in client.all_headers() {
        head += &format!("{name}: {value}\r\n");
    }
    head + "\r\n"
}

/// A whole POST request.
pub(crate) fn request(client: &Client, path: &str, body: &str) -> String {
    let length = format!("Content-Length: {}\r\n", body.len());
    head(client, "POST", path, &length) + body
}

/// A connection on which nothing is sent yet.
pub(crate) async fn connection(client: &Client) -> Stream {
    let (io, reader) = connect(client).await.unwrap();
    Stream::new(Sender::Sized(io), Receiver::Http1(reader))
}

/// Reads the next of several responses on a connection.
pub(crate) async fn next_response(receiver: &mut Receiver) -> HttpResponse {
    if let Receiver::Http1(reader) = receiver {
        reader.advance();
    }
    let response = holdfast_harness::soon("a response", receiver.response());
    response.await.unwrap()
}

/// Connects and sends the head of a request. Without a length, the body is chunked.
pub(super) async fn begin(
    client: &Client,
    method: &str,
    path: &str,
    length: Option<usize>,
) -> Result<Stream, String> {
    let (io, reader) = connect(client).await?;
    let (mut sender, framing) = match length {
        Some(length) => (Sender::Sized(io), format!("Content-Length: {length}\r\n")),
        None => (Sender::Chunked(io), "Transfer-Encoding: chunked\r\n".into()),
    };
    let head = head(client, method, path, &framing);
    sender.raw(head.as_bytes()).await?;
    Ok(Stream::new(sender, Receiver::Http1(reader)))
}
