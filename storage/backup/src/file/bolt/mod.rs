//! The file format of bbolt, the database inside etcd: a B+ tree for each bucket, in pages.
//!
//! Only what etcd uses is supported: little-endian files whose buckets are not nested. Files are
//! read piece by piece and never mapped into memory, because they come from elsewhere.

mod page;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use reader::{BoltError, Bucket, Cursor, Database, Element, ReadAt};
pub use writer::{BucketWriter, FileWriter};
