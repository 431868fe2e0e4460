//! Separates the permanent failures of an object store from the transient ones, and explains them.
//!
//! `object_store` hides the HTTP status of many failures, for example of all listings. So its HTTP
//! client is wrapped, and turns each response that a retry would not change into a [`Refusal`].

use futures::StreamExt;
use futures::future::BoxFuture;
use holdfast_runtime::diagnostics::{causes, root_cause};
use holdfast_runtime::go_syntax::parse_duration;
use http::{Method, StatusCode};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use std::error::Error;
use std::io;

/// The size of a request for which the timeout is enough.
pub(crate) const REQUEST_BYTES: usize = 6 << 20;
/// An object of the stream is one request with up to 32 MiB of sections, and the manifest.
const LARGE_REQUEST_FACTOR: u32 = 8;
/// The code and the message of an error are at the beginning of its response.
const BODY_BYTES_MAX: usize = 2 << 10;
/// S3 reports these transient failures with status 400.
const TRANSIENT_CODES: [&str; 3] = ["RequestTimeout", "IncompleteBody", "Throttling"];
/// S3 and Azure refuse the download of an object in cold storage with these codes.
const COLD_STORAGE_CODES: [&str; 2] = ["InvalidObjectState", "BlobArchived"];
const MISSING_BUCKET_CODES: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];
const TLS_ADVICE: &str = "the store needs TLS, with a certificate for its host name from a CA of the \
    system or in SSL_CERT_FILE; a self-signed certificate must be in that file, and have CA:FALSE";

/// A response that needs a change of the settings, the credentials or the bucket.
#[derive(Debug, thiserror::Error)]
#[error("the backup store refuses {request} with {status}: {code} {message}")]
struct Refusal {
    /// The method and URL, without the query, which may contain a token.
    request: String,
    status: StatusCode,
    code: String,
    message: String,
}

impl Refusal {
    fn advice(&self) -> &'static str {
        match self.status.as_u16() {
            301 => "set AWS_REGION to the bucket's region",
            401 | 403 => "check the credentials, their permissions, and this machine's clock",
            404 => "create the bucket, or correct --backup-url",
            _ => "see the variables in docs/reference/backup-stores.md",
        }
    }
}

/// Creates HTTP clients that report a [`Refusal`] as an error.
#[derive(Debug)]
pub(crate) struct RefusalConnector;

impl HttpConnector for RefusalConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let timeout = options.get_config_value(&ClientConfigKey::Timeout);
        let timeout = timeout.and_then(|text| parse_duration(&text.replace(' ', "")).ok());
        let longer = timeout.map_or(options.clone(), |usual| {
            options.clone().with_timeout(usual * LARGE_REQUEST_FACTOR)
        });
        Ok(HttpClient::new(RefusalService {
            usual: ReqwestConnector::default().connect(options)?,
            for_large_requests: ReqwestConnector::default().connect(&longer)?,
        }))
    }
}

#[derive(Debug)]
struct RefusalService {
    usual: HttpClient,
    for_large_requests: HttpClient,
}

impl HttpService for RefusalService {
    fn call<'service, 'future>(
        &'service self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'service: 'future,
        Self: 'future,
    {
        if request.body().content_length() > REQUEST_BYTES {
            return Box::pin(execute(&self.for_large_requests, request));
        }
        Box::pin(execute(&self.usual, request))
    }
}

/// Sends a request, and returns a permanent failure as a [`Refusal`].
async fn execute(client: &HttpClient, request: HttpRequest) -> Result<HttpResponse, HttpError> {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let response = client.execute(request).await?;
    let status = response.status();
    let is_refusal = match status.as_u16() {
        301 | 400 | 401 | 405 | 501 => true,
        // After this response of EC2, `object_store` can fall back to IMDSv1.
        403 => uri.path() != "/latest/api/token",
        // The response to HEAD has no body, which would show whether the store has sent it.
        404 => method != Method::HEAD,
        409 => method == Method::GET,
        _ => false,
    };
    if !is_refusal {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let (mut chunks, mut body) = (body.bytes_stream(), Vec::new());
    while body.len() < BODY_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        body.extend_from_slice(&chunk?);
    }
    body.truncate(BODY_BYTES_MAX);
    let body = String::from_utf8_lossy(&body).replace(char::is_control, " ");
    let code = xml_element(&body, "Code").unwrap_or_default();
    let query = uri.query().unwrap_or_default();
    let is_listing = query.contains("list-type=") || query.contains("comp=list");
    if status == StatusCode::NOT_FOUND && code.is_empty() {
        // Every store names its error. A proxy without a route does not.
        head.status = StatusCode::BAD_GATEWAY;
        let text = "404 Not Found, which is not from the store: check its address and its proxy";
        return Ok(HttpResponse::from_parts(head, text.to_owned().into()));
    }
    // A listing finds nothing only if the bucket is missing.
    let is_missing_object =
        status == StatusCode::NOT_FOUND && !is_listing && !MISSING_BUCKET_CODES.contains(&code);
    if is_missing_object || TRANSIENT_CODES.contains(&code) {
        return Ok(HttpResponse::from_parts(head, body.into()));
    }
    let refusal = Refusal {
        request: format!("{method} {}{}", uri.host().unwrap_or_default(), uri.path()),
        status,
        code: code.to_owned(),
        // The other elements can repeat the signed request with its session token.
        message: xml_element(&body, "Message").unwrap_or(&body).to_owned(),
    };
    Err(HttpError::new(HttpErrorKind::Unknown, refusal))
}

fn xml_element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split_once(&format!("<{name}>"))?.1.split('<').next()
}

/// The causes that have this type.
pub(crate) fn find<T: Error + 'static>(error: &object_store::Error) -> impl Iterator<Item = &T> {
    causes(error).filter_map(|cause| cause.downcast_ref())
}

/// The TLS library reports its errors as invalid data.
fn is_failed_handshake(error: &object_store::Error) -> bool {
    find::<HttpError>(error).any(|cause| cause.kind() == HttpErrorKind::Connect)
        && find::<io::Error>(error).any(|cause| cause.kind() == io::ErrorKind::InvalidData)
}

/// Whether a lifecycle rule has made the object unreadable.
pub(crate) fn is_in_cold_storage(error: &object_store::Error) -> bool {
    find::<Refusal>(error).any(|refusal| COLD_STORAGE_CODES.contains(&refusal.code.as_str()))
}

/// Whether the same request may succeed later. Unknown failures count as transient.
pub(crate) fn is_transient(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::Generic { .. })
        && find::<Refusal>(error).next().is_none()
        && !is_failed_handshake(error)
        && !find::<io::Error>(error).any(|cause| cause.kind() == io::ErrorKind::PermissionDenied)
}

/// The error with its root cause, which the HTTP client omits, and with the next step.
pub(crate) fn describe(error: &object_store::Error) -> String {
    if let Some(refusal) = find::<Refusal>(error).next() {
        return format!("{refusal} ({})", refusal.advice());
    }
    let text = without_queries(&error.to_string());
    let root = without_queries(&root_cause(error));
    if is_failed_handshake(error) {
        format!("the TLS handshake with the backup store failed: {TLS_ADVICE} ({root})")
    } else if text.contains(&root) {
        text
    } else {
        format!("{text}: {root}")
    }
}

/// Removes the queries of the URLs in a text. That of a request for AWS's credentials has the
/// contents of the token file, and Azure's can have a signature.
fn without_queries(text: &str) -> String {
    let words = text.split(' ').map(|word| match word.split_once('?') {
        Some((url, _)) if url.contains("://") => url,
        _ => word,
    });
    Vec::from_iter(words).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::aws::AmazonS3Builder;
    use object_store::{ObjectStore, RetryConfig};
    use std::io::{Read, Write};

    /// The error of a listing that gets this response.
    async fn failure(scheme: &str, status: u16, code: &str) -> object_store::Error {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("{scheme}://{}", listener.local_addr().unwrap()))
            .with_allow_http(true)
            .with_bucket_name("b")
            .with_skip_signature(true)
            .with_http_connector(RefusalConnector)
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            });
        let body = format!("<Code>{code}</Code><Message>No.</Message><Token>secret</Token>");
        let response = format!(
            "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept()?;
            stream.read_exact(&mut [0])?;
            stream.write_all(response.as_bytes())?;
            io::copy(&mut stream, &mut io::sink())
        });
        store
            .build()
            .unwrap()
            .list_with_delimiter(None)
            .await
            .unwrap_err()
    }

    #[tokio::test]
    async fn refusals_and_failed_handshakes_are_permanent_and_name_the_next_step() {
        for (scheme, status, code, advice) in [
            ("http", 301, "PermanentRedirect", "AWS_REGION"),
            ("http", 403, "SignatureDoesNotMatch", "credentials"),
            ("http", 404, "NoSuchBucket", "create the bucket"),
            ("http", 409, "BlobArchived", "variables"),
            ("https", 200, "", "SSL_CERT_FILE"),
        ] {
            let error = failure(scheme, status, code).await;
            let text = describe(&error);
            assert!(!is_transient(&error), "{text}");
            assert!(text.contains(advice) && !text.contains("secret"), "{text}");
            assert_eq!(is_in_cold_storage(&error), code == "BlobArchived");
        }
    }

    #[tokio::test]
    async fn overload_timeouts_and_a_proxy_without_a_route_are_transient() {
        for (status, code) in [
            (503, "SlowDown"),
            (429, ""),
            (400, "RequestTimeout"),
            (404, ""),
        ] {
            assert!(
                is_transient(&failure("http", status, code).await),
                "{status}"
            );
        }
    }
}
