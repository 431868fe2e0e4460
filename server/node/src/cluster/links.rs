//! Sends the raft group's messages to the other members.

use holdfast_consensus::{ENTRY_BYTES_MAX, Outgoing, Peers};
use holdfast_peer::bounds::FRAME_BYTES_MAX;
use holdfast_peer::{PeerNet, SnapshotPieces};
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::snapshot::SnapshotReader;
use std::io;

/// Each entry must fit into a message to the followers, which has its own header.
const _: () = assert!(ENTRY_BYTES_MAX + (64 << 10) <= FRAME_BYTES_MAX);

/// Sends the raft group's messages to the other members.
pub struct RaftTransport {
    net: PeerNet,
    cluster: u64,
}

impl RaftTransport {
    /// Sends over `net`, in the cluster with this ID.
    pub fn new(net: PeerNet, cluster: u64) -> RaftTransport {
        RaftTransport { net, cluster }
    }
}

impl Peers<StoreView> for RaftTransport {
    fn send(&self, outgoing: &mut Vec<Outgoing<StoreView>>) {
        let mut snapshots = Vec::new();
        let messages = outgoing.drain(..).filter_map(|out| match out {
            Outgoing::Message { to, bytes } => Some((to, bytes)),
            Outgoing::Snapshot {
                to, message, view, ..
            } => {
                snapshots.push((to, message, view));
                None
            }
        });
        self.net.send(messages.collect::<Vec<_>>());
        for (to, message, view) in snapshots {
            let cluster = self.cluster;
            let pieces = snapshot_pieces(move || SnapshotReader::new(view, cluster));
            self.net.send_snapshot(to, message, pieces);
        }
    }
}

/// The chunks of a snapshot. The store is first read for the first chunk, on the thread that reads
/// all chunks.
pub(super) fn snapshot_pieces(
    open_reader: impl FnOnce() -> Result<SnapshotReader, ReadError> + Send + 'static,
) -> SnapshotPieces {
    let pieces = std::iter::once_with(open_reader).flat_map(|opened| {
        let (reader, error) = match opened {
            Ok(reader) => (Some(reader), None),
            Err(error) => (None, Some(Err(error))),
        };
        reader.into_iter().flatten().chain(error)
    });
    Box::new(pieces.map(|piece| {
        piece.map_err(|error| {
            tracing::warn!(%error, "cannot read this member's store for a snapshot");
            io::Error::other(error)
        })
    }))
}
