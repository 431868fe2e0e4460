//! The form in which checksums cover a row.

use bytes::BufMut;
use holdfast_runtime::codec::ByteWriter;
use holdfast_storage::Row;

/// A row's key and value in etcd's table: `main BE | '_' | sub BE [| 't']`, and the encoded
/// `mvccpb.KeyValue`, which for a tombstone has only the key.
pub(crate) fn encode_as_etcd(row: &Row, out: &mut Vec<u8>) {
    out.put_i64(row.revision.main);
    out.put_u8(b'_');
    out.put_i64(i64::from(row.revision.sub));
    if row.tombstone {
        out.put_u8(b't');
    }
    // The protobuf fields follow, without those that have their default. Each tag is `field number
    // << 3 | wire type`.
    if !row.key.is_empty() {
        out.put_u8(0x0a);
        out.put_blob(&row.key);
    }
    if row.tombstone {
        return;
    }
    for (tag, number) in [
        (0x10, row.create_revision),
        (0x18, row.revision.main),
        (0x20, row.version),
    ] {
        if number != 0 {
            out.put_u8(tag);
            out.put_varint(number as u64);
        }
    }
    if !row.value.is_empty() {
        out.put_u8(0x2a);
        out.put_blob(&row.value);
    }
    if row.lease != 0 {
        out.put_u8(0x30);
        out.put_varint(row.lease as u64);
    }
}
