//! HTTP/2, by ALPN or with prior knowledge.

use super::{Client, Receiver, Sender, Stream, target, text_of};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use holdfast_harness::HttpResponse;

/// A connection for any number of requests. It closes after the last of them.
#[derive(Clone)]
pub(crate) struct Connection {
    requests: SendRequest<Bytes>,
    /// The headers of the next requests.
    pub(crate) client: Client,
}

impl Connection {
    pub(crate) async fn open(client: &Client) -> Result<Self, String> {
        let io = client.http2.open().await?;
        let (requests, connection) = h2::client::handshake(io).await.map_err(text_of)?;
        tokio::spawn(connection);
        let client = client.clone();
        Ok(Self { requests, client })
    }

    /// Sends the headers of a request, and leaves its body open.
    pub(crate) async fn begin(&self, method: &str, path: &str) -> Result<Stream, String> {
        let scheme = if self.client.is_tls { "https" } else { "http" };
        let uri = format!("{scheme}://{}{}", self.client.host, target(path));
        let mut request = http::Request::builder().method(method).uri(uri);
        for (name, value) in self.client.all_headers() {
            request = request.header(name, value);
        }
        let mut requests = self.requests.clone().ready().await.map_err(text_of)?;
        let sent = requests.send_request(request.body(()).unwrap(), false);
        let (response, stream) = sent.map_err(text_of)?;
        let reader = Reader {
            response,
            received: None,
        };
        Ok(Stream::new(Sender::Http2(stream), Receiver::Http2(reader)))
    }

    pub(crate) async fn post(&self, path: &str, body: &str) -> HttpResponse {
        let mut stream = self.begin("POST", path).await.unwrap();
        // The response shows whether the server has refused the request before its body.
        let _ = stream.sender.send_all(body.as_bytes()).await;
        let response = holdfast_harness::soon(path, stream.receiver.response());
        response.await.unwrap()
    }
}

/// Sends as fast as flow control permits.
pub(super) async fn send(
    stream: &mut h2::SendStream<Bytes>,
    mut data: &[u8],
) -> Result<(), String> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len());
        if stream.capacity() == 0 {
            let room = std::future::poll_fn(|context| stream.poll_capacity(context)).await;
            room.ok_or("the stream is closed")?.map_err(text_of)?;
        }
        let (now, later) = data.split_at(stream.capacity().min(data.len()));
        let sent = stream.send_data(Bytes::copy_from_slice(now), false);
        sent.map_err(text_of)?;
        data = later;
    }
    Ok(())
}

/// Reads one response.
pub(crate) struct Reader {
    response: ResponseFuture,
    received: Option<http::Response<h2::RecvStream>>,
}

impl Reader {
    pub(super) async fn head(&mut self) -> Result<HttpResponse, String> {
        if self.received.is_none() {
            self.received = Some((&mut self.response).await.map_err(text_of)?);
        }
        let response = self.received.as_ref().unwrap();
        let headers = response.headers().iter();
        Ok(HttpResponse {
            status: response.status().as_u16(),
            headers: headers
                .map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()))
                .collect(),
            body: String::new(),
        })
    }

    /// The next DATA frame; `None` at the end. [`Self::head`] must be called first.
    pub(super) async fn data(&mut self) -> Result<Option<Vec<u8>>, String> {
        let body = self.received.as_mut().unwrap().body_mut();
        let data = match body.data().await {
            None => return Ok(None),
            // RFC 9113, 8.1: a server that has answered stops the rest of the request like this.
            Some(Err(error)) if error.reason() == Some(h2::Reason::NO_ERROR) => return Ok(None),
            Some(data) => data.map_err(text_of)?,
        };
        let released = body.flow_control().release_capacity(data.len());
        released.map_err(text_of)?;
        Ok(Some(data.to_vec()))
    }
}
