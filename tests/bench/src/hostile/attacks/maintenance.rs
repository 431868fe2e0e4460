//! Attacks with the calls of a tenant's administrator.

use super::{connections::leave_unread, data::STORED};
use crate::{
    client::{grpc::frame, requests::*},
    hostile::attacker::Attacker,
};
use holdfast_proto::etcdserverpb as pb;

pub(super) fn snapshots(attacker: &Attacker) {
    attacker.flood(8, 32, SNAPSHOT, &pb::SnapshotRequest {});
    leave_unread(attacker, 2, 2, SNAPSHOT, &pb::SnapshotRequest {});
}

pub(super) fn hashes(attacker: &Attacker) {
    attacker.flood(8, 200, HASH_KV, &pb::HashKvRequest { revision: 0 });
}

pub(super) fn compactions(attacker: &Attacker) {
    let write = put_all(STORED, 0..MAX_TXN_OPERATIONS, &random_value(100), 0);
    attacker.repeat(4, 32, async move |attacker, connection| {
        let written: pb::TxnResponse = connection.unary(TXN, &write).await?;
        let request = pb::CompactionRequest {
            revision: written.header.unwrap_or_default().revision,
            physical: attacker.next_number().is_multiple_of(8),
        };
        connection.execute(COMPACT, frame(&request)).await
    });
    attacker.flood(1, 2, DEFRAGMENT, &pb::DefragmentRequest {});
}
