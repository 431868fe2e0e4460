//! Searches data for secrets.

use crate::Raw;
use holdfast_proto::etcdserverpb as pb;

/// The bytes of a snapshot.
pub async fn snapshot(raw: &Raw) -> Vec<u8> {
    let mut client = raw.maintenance.clone();
    let response = client.snapshot(pb::SnapshotRequest {}).await;
    let mut stream = response.unwrap().into_inner();
    let mut bytes = Vec::new();
    while let Some(piece) = stream.message().await.unwrap() {
        bytes.extend_from_slice(&piece.blob);
    }
    bytes
}

/// Whether `bytes` contains `form`, which is not empty.
pub fn holds(bytes: &[u8], form: &[u8]) -> bool {
    memchr::memmem::find(bytes, form).is_some()
}
