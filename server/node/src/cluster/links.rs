//! Sends the raft group's messages to the other members.

use bytes::Bytes;
use holdfast_consensus::{ENTRY_BYTES_MAX, Outgoing, Peers};
use holdfast_peer::bounds::FRAME_BYTES_MAX;
use holdfast_peer::{PeerNet, SnapshotPieces};
use holdfast_storage::backend::StoreView;
use holdfast_storage::snapshot::SnapshotReader;
use std::io;

/// Each entry must fit into a message to the followers, which has its own header.
const _: () = assert!(ENTRY_BYTES_MAX + (64 << 10) <= FRAME_BYTES_MAX);

/// Sends the raft group's messages to the other members.
pub struct Links {
    net: PeerNet,
    cluster: u64,
}

impl Links {
    /// Sends over `net`, in the cluster with this ID.
    pub fn new(net: PeerNet, cluster: u64) -> Links {
        Links { net, cluster }
    }
}

impl Peers<StoreView> for Links {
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
            tracing::info!(member = format!("{to:x}"), "sending a snapshot");
            let pieces: SnapshotPieces = Box::new(Pieces::Begin(Some(view), self.cluster));
            self.net.send_snapshot(to, message, pieces);
        }
    }
}

/// The chunks of a snapshot. The store is first read for the first chunk, on the thread that reads
/// all chunks.
enum Pieces {
    Begin(Option<StoreView>, u64),
    Reading(Box<SnapshotReader>),
    Ended,
}

impl Iterator for Pieces {
    type Item = io::Result<Bytes>;

    fn next(&mut self) -> Option<io::Result<Bytes>> {
        if let Pieces::Begin(view, cluster) = self {
            let reader = SnapshotReader::new(view.take()?, *cluster);
            *self = match reader {
                Ok(reader) => Pieces::Reading(Box::new(reader)),
                Err(error) => {
                    *self = Pieces::Ended;
                    return Some(Err(io::Error::other(error)));
                }
            };
        }
        match self {
            Pieces::Reading(reader) => reader.next().map(|piece| piece.map_err(io::Error::other)),
            Pieces::Begin(..) | Pieces::Ended => None,
        }
    }
}
