//! Requests by the API version that clients report. The header is untrusted text, so the format and
//! the number of its values are bounded before they become labels.

use holdfast_connections::headers::is_api_version;
use holdfast_proto::rpc::Streaming;
use holdfast_runtime::metrics::{IntCounter, IntCounterVec, Registry};
use parking_lot::RwLock;

/// Label for invalid versions, and for versions beyond [`VERSIONS_MAX`].
const UNKNOWN: &str = "unknown";
/// Far more client versions than one cluster ever sees. Each version costs two series.
const VERSIONS_MAX: usize = 64;

struct VersionSeries {
    text: Box<[u8]>,
    unary: IntCounter,
    stream: IntCounter,
}

impl VersionSeries {
    fn count(&self, kind: Streaming) {
        match kind {
            Streaming::Unary => self.unary.inc(),
            Streaming::ServerStream | Streaming::BidiStream => self.stream.inc(),
        }
    }
}

pub(super) struct ClientRequests {
    series: IntCounterVec,
    versions: RwLock<Vec<VersionSeries>>,
}

impl ClientRequests {
    pub(super) fn new(registry: &Registry) -> ClientRequests {
        ClientRequests {
            series: registry.counters(
                "etcd_server_client_requests_total",
                "Client requests by the API version in the client-api-version header.",
                &["type", "client_api_version"],
            ),
            versions: RwLock::default(),
        }
    }

    pub(super) fn count(&self, kind: Streaming, version: Option<&[u8]>) {
        let text = match version {
            Some(text) if is_api_version(text) => text,
            _ => UNKNOWN.as_bytes(),
        };
        if self.count_known(kind, text) {
            return;
        }
        let mut versions = self.versions.write();
        let text = if versions.len() < VERSIONS_MAX {
            text
        } else {
            UNKNOWN.as_bytes()
        };
        // Another thread may have added the version between the read lock and the write lock.
        if !versions.iter().any(|known| *known.text == *text) {
            let label = std::str::from_utf8(text).unwrap_or(UNKNOWN);
            versions.push(VersionSeries {
                text: text.into(),
                unary: self.series.with_label_values(&["unary", label]),
                stream: self.series.with_label_values(&["stream", label]),
            });
        }
        drop(versions);
        self.count_known(kind, text);
    }

    /// Counts a request if its version has series already, and returns whether it has.
    fn count_known(&self, kind: Streaming, text: &[u8]) -> bool {
        let versions = self.versions.read();
        let known = versions.iter().find(|known| *known.text == *text);
        known.inspect(|version| version.count(kind)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_versions_share_the_label_unknown() {
        let registry = Registry::default();
        let requests = ClientRequests::new(&registry);
        requests.count(Streaming::Unary, Some(b"3.7"));
        requests.count(Streaming::BidiStream, Some(b"3.7"));
        let odd: [&[u8]; 8] = [
            b"",
            b"\xff\xfe",
            b"3.7\n",
            b"3..7",
            b"3.7.1.2",
            b"11111111111111111",
            b"v3",
            b"3.7\"}",
        ];
        for version in odd {
            requests.count(Streaming::Unary, Some(version));
        }
        requests.count(Streaming::Unary, None);
        let text = registry.text();
        let series = "etcd_server_client_requests_total";
        for line in [
            format!("{series}{{client_api_version=\"3.7\",type=\"unary\"}} 1"),
            format!("{series}{{client_api_version=\"3.7\",type=\"stream\"}} 1"),
            format!("{series}{{client_api_version=\"unknown\",type=\"unary\"}} 9"),
        ] {
            assert!(text.contains(&line), "{line} in {text}");
        }
    }

    #[test]
    fn the_number_of_version_series_is_bounded() {
        let registry = Registry::default();
        let requests = ClientRequests::new(&registry);
        for minor in 0..10_000 {
            requests.count(Streaming::Unary, Some(format!("3.{minor}").as_bytes()));
        }
        let text = registry.text();
        let lines = text.lines().filter(|line| !line.starts_with('#')).count();
        assert!(lines <= 2 * (VERSIONS_MAX + 1), "{lines}");
        assert!(text.contains("client_api_version=\"unknown\",type=\"unary\"} 99"));
    }
}
