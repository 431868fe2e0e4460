//! Reads JSON requests, and encodes them for the handlers.

use crate::calls::connection::Connection;
use bytes::Bytes;
use futures::Stream;
use futures::stream::BoxStream;
use holdfast_api::json::{InvalidJson, Route, Splitter, decode};
use holdfast_connections::framing::check_length;
use holdfast_connections::request_body::CountedBody;
use holdfast_runtime::shares::Resource;
use std::sync::Arc;
use tonic::Status;

/// A longer text is translated off the runtime, since that may take a millisecond.
const SHORT_TEXT_BYTES: usize = 64 << 10;

/// A stream of encoded requests.
pub(super) type EncodedRequests = BoxStream<'static, Result<Bytes, Status>>;

/// The limit of a request's JSON text. Base64 adds a third, and the rest is for names and spaces.
pub(super) fn text_bytes_max(message_bytes_max: usize) -> usize {
    message_bytes_max.saturating_mul(2)
}

fn invalid(error: InvalidJson) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The requests in a sequence of bytes.
pub(super) struct JsonRequestReader {
    splitter: Splitter,
    route: &'static Route,
    bytes_max: usize,
    /// Bytes since the last request, with the spaces that the splitter has dropped.
    pushed_bytes: usize,
}

impl JsonRequestReader {
    /// `bytes_max` limits each encoded request.
    pub(super) fn new(route: &'static Route, bytes_max: usize) -> JsonRequestReader {
        JsonRequestReader {
            splitter: Splitter::default(),
            route,
            bytes_max,
            pushed_bytes: 0,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.pushed_bytes += bytes.len();
        self.splitter.push(bytes);
    }

    /// Discards what is not translated yet.
    pub(super) fn clear(&mut self) {
        *self = JsonRequestReader::new(self.route, self.bytes_max);
    }

    /// Bytes that are not translated yet.
    pub(super) fn buffered(&self) -> usize {
        self.splitter.buffered()
    }

    /// Runs `step`, off the runtime if the text is long.
    async fn run<T: Send + 'static>(
        mut self,
        connection: &Connection,
        step: fn(&mut JsonRequestReader) -> Result<T, Status>,
    ) -> Result<(T, JsonRequestReader), Status> {
        let is_short = self.buffered() <= SHORT_TEXT_BYTES;
        let run = move || Ok((step(&mut self)?, self));
        match is_short {
            true => run(),
            false => Box::pin(connection.run_blocking(Resource::ReadThreads, run)).await?,
        }
    }

    /// The next request, if it is complete.
    pub(super) async fn next(
        self,
        connection: &Connection,
    ) -> Result<(Option<Bytes>, JsonRequestReader), Status> {
        self.run(connection, JsonRequestReader::next_request).await
    }

    fn next_request(&mut self) -> Result<Option<Bytes>, Status> {
        let object = self.splitter.next_object().map_err(invalid)?;
        let length = object.as_ref().map_or(self.pushed_bytes, Bytes::len);
        check_length(length, text_bytes_max(self.bytes_max))?;
        let Some(object) = object else {
            return Ok(None);
        };
        self.pushed_bytes = self.buffered();
        let mut message = decode(self.route.request, &object).map_err(invalid)?;
        check_length(message.len(), self.bytes_max)?;
        // Keys and values are slices of the message, and may stay in memory for long.
        message.shrink_to_fit();
        Ok(Some(message.into()))
    }

    fn has_more_text(&mut self) -> bool {
        !matches!(self.splitter.next_object(), Ok(None)) || self.buffered() > 0
    }

    /// The first request. etcd ignores what follows, and no text at all is the empty message.
    fn only_request(&mut self) -> Result<Bytes, Status> {
        match self.next_request()? {
            // Holdfast's own services refuse trailing text. After a misplaced brace, the ignored
            // text could contain `dry_run`.
            Some(_) if self.route.request.is_own() && self.has_more_text() => Err(
                Status::invalid_argument("proto: syntax error: text follows the request"),
            ),
            Some(message) => Ok(message),
            None => self
                .splitter
                .finish()
                .map(|()| Bytes::new())
                .map_err(invalid),
        }
    }
}

/// Reads the request of a unary call. It is complete when its body ends.
pub(super) async fn read_unary_json(
    connection: &Connection,
    mut body: CountedBody,
    route: &'static Route,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let mut reader = JsonRequestReader::new(route, bytes_max);
    while let Some(bytes) = body.next_bytes().await? {
        check_length(reader.buffered() + bytes.len(), text_bytes_max(bytes_max))?;
        reader.push(&bytes);
    }
    Ok(reader
        .run(connection, JsonRequestReader::only_request)
        .await?
        .0)
}

/// Reads the requests of a stream.
pub(super) fn stream(
    connection: Arc<Connection>,
    body: CountedBody,
    route: &'static Route,
    bytes_max: usize,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static {
    let state = (connection, body, JsonRequestReader::new(route, bytes_max));
    futures::stream::try_unfold(state, |(connection, mut body, mut reader)| async move {
        loop {
            let request;
            (request, reader) = reader.next(&connection).await?;
            if request.is_some() || reader.buffered() == 0 {
                body.restart(reader.buffered())?;
            }
            if let Some(request) = request {
                return Ok(Some((request, (connection, body, reader))));
            }
            match body.next_bytes().await? {
                Some(bytes) => reader.push(&bytes),
                None => return reader.splitter.finish().map(|()| None).map_err(invalid),
            }
        }
    })
}
