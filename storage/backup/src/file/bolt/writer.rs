//! Builds a new file from sorted keys, from the leaves upwards, in one pass.

use super::page::{
    BRANCH, ELEMENT_BYTES, FIRST_PAGE, HEADER_BYTES, Header, IS_BUCKET, KEY_BYTES_MAX, LEAF, Meta,
    VALUE_BYTES_MAX,
};
use bytes::BufMut;
use std::collections::BTreeMap;
use std::io::{self, Seek, SeekFrom, Write};

/// Every machine can open files with any page size.
const PAGE_BYTES: usize = 4_096;
/// The size up to which a node is filled. With single pages, values of 1 KiB would waste a fifth.
const NODE_BYTES: usize = 8 * PAGE_BYTES;
/// Bytes that are written at once.
const BUFFER_BYTES: usize = 256 << 10;
/// bbolt panics when it deletes below a branch with one child.
const CHILDREN_MIN: usize = 2;

/// A file that is being written. Several of its buckets can be filled at the same time.
pub struct FileWriter<W> {
    out: W,
    buffer: Vec<u8>,
    next_page: u64,
    /// The values of the finished buckets.
    buckets: BTreeMap<&'static str, Vec<u8>>,
}

impl<W: Write + Seek> FileWriter<W> {
    /// Begins a file in `out`, which must be empty.
    pub fn new(out: W) -> FileWriter<W> {
        FileWriter {
            out,
            // The meta pages are written last.
            buffer: vec![0; FIRST_PAGE as usize * PAGE_BYTES],
            next_page: FIRST_PAGE,
            buckets: BTreeMap::new(),
        }
    }

    /// Adds a complete bucket.
    ///
    /// # Errors
    /// The errors of the file.
    pub fn add(&mut self, name: &'static str, bucket: BucketWriter) -> io::Result<()> {
        let is_empty = bucket.last_key.is_empty();
        let mut value = Vec::new();
        value.put_u64_le(if is_empty { 0 } else { bucket.finish(self)? });
        value.put_u64_le(0);
        if is_empty {
            Node::default().encode(0, 0, &mut value);
        }
        self.buckets.insert(name, value);
        Ok(())
    }

    /// Adds a bucket with these keys and values, in any order.
    ///
    /// # Errors
    /// As for [`BucketWriter::put`].
    pub fn add_all<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &mut self,
        name: &'static str,
        elements: impl IntoIterator<Item = (K, V)>,
    ) -> io::Result<()> {
        let mut elements: Vec<_> = elements.into_iter().collect();
        elements.sort_unstable_by(|a, b| a.0.as_ref().cmp(b.0.as_ref()));
        let mut bucket = BucketWriter::default();
        for (key, value) in elements {
            bucket.put(self, key.as_ref(), value.as_ref())?;
        }
        self.add(name, bucket)
    }

    /// Completes the file, and returns its length in bytes.
    ///
    /// # Errors
    /// The errors of the file.
    pub fn finish(mut self) -> io::Result<u64> {
        let mut root = BucketWriter::default();
        root.leaf.element_flags = IS_BUCKET;
        for (name, value) in std::mem::take(&mut self.buckets) {
            root.put(&mut self, name.as_bytes(), &value)?;
        }
        let root = root.finish(&mut self)?;
        self.flush()?;
        for (id, transaction) in [(0, 2), (1, 1)] {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root,
                pages: self.next_page,
                transaction,
            };
            meta.encode(id, &mut self.buffer);
            self.pad();
        }
        self.out.seek(SeekFrom::Start(0))?;
        self.flush()?;
        Ok(self.next_page * PAGE_BYTES as u64)
    }

    /// Writes and empties a node. Returns its first key and its page.
    fn write(&mut self, node: &mut Node) -> io::Result<Child> {
        let (id, pages) = (self.next_page, node.bytes().div_ceil(PAGE_BYTES));
        node.encode(id, pages as u32 - 1, &mut self.buffer);
        self.pad();
        self.next_page += pages as u64;
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        let key_bytes = node.elements.first().map_or(0, |(key_bytes, _)| *key_bytes);
        let first_key = node.data[..key_bytes].to_vec();
        node.elements.clear();
        node.data.clear();
        Ok((first_key, id))
    }

    fn pad(&mut self) {
        let length = self.buffer.len().next_multiple_of(PAGE_BYTES);
        self.buffer.resize(length, 0);
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

/// The first key of a node, and its page. etcd corrupts a file whose branches have any other key.
type Child = (Vec<u8>, u64);

/// A bucket that is being filled. It keeps about one node of each level in memory.
#[derive(Default)]
pub struct BucketWriter {
    leaf: Node,
    last_key: Vec<u8>,
    /// For each level from the leaves upwards, the nodes that have no parent yet.
    levels: Vec<Vec<Child>>,
}

impl BucketWriter {
    /// Adds a key, which must be greater than the previous one.
    ///
    /// # Errors
    /// The errors of the file, or `InvalidInput` for the order or a length that the format forbids.
    pub fn put<W: Write + Seek>(
        &mut self,
        file: &mut FileWriter<W>,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        if key <= &self.last_key[..] || key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            let text = "a key of a bucket is out of order, or a key or value is too long";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        key.clone_into(&mut self.last_key);
        let bytes = self.leaf.bytes() + ELEMENT_BYTES + key.len() + value.len();
        if bytes > NODE_BYTES && !self.leaf.elements.is_empty() {
            let child = file.write(&mut self.leaf)?;
            self.add_child(file, 0, child)?;
        }
        self.leaf.elements.push((key.len(), value.len() as u64));
        self.leaf.data.extend_from_slice(key);
        self.leaf.data.extend_from_slice(value);
        Ok(())
    }

    /// Adds a written node to its level. A full branch is written once enough children follow it.
    fn add_child<W: Write + Seek>(
        &mut self,
        file: &mut FileWriter<W>,
        level: usize,
        child: Child,
    ) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let children = &mut self.levels[level];
        children.push(child);
        let count = children.len().saturating_sub(CHILDREN_MIN);
        let bytes = children.iter().map(|(key, _)| ELEMENT_BYTES + key.len());
        if count < CHILDREN_MIN || HEADER_BYTES + bytes.sum::<usize>() <= PAGE_BYTES {
            return Ok(());
        }
        let branch = file.write(&mut Node::branch(children.drain(..count)))?;
        self.add_child(file, level + 1, branch)
    }

    /// Writes the remaining nodes, and returns the page of the root.
    fn finish<W: Write + Seek>(mut self, file: &mut FileWriter<W>) -> io::Result<u64> {
        let mut last = file.write(&mut self.leaf)?;
        for children in self.levels {
            last = file.write(&mut Node::branch(children.into_iter().chain([last])))?;
        }
        Ok(last.1)
    }
}

/// A leaf or a branch before it is written.
#[derive(Default)]
struct Node {
    is_branch: bool,
    element_flags: u32,
    /// The length of each key, with that of its value or, in a branch, its child's page.
    elements: Vec<(usize, u64)>,
    /// All keys, each followed by its value.
    data: Vec<u8>,
}

impl Node {
    fn branch(children: impl Iterator<Item = Child>) -> Node {
        let mut node = Node {
            is_branch: true,
            ..Node::default()
        };
        for (key, page) in children {
            node.elements.push((key.len(), page));
            node.data.extend_from_slice(&key);
        }
        node
    }

    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// All numbers fit, because a node has at most [`NODE_BYTES`] or very few elements.
    fn encode(&self, id: u64, overflow: u32, out: &mut Vec<u8>) {
        let header = Header {
            id,
            flags: if self.is_branch { BRANCH } else { LEAF },
            elements: self.elements.len() as u16,
            overflow,
        };
        header.encode(out);
        let mut offset = self.elements.len() * ELEMENT_BYTES;
        for &(key_bytes, number) in &self.elements {
            if self.is_branch {
                out.put_u32_le(offset as u32);
                out.put_u32_le(key_bytes as u32);
                out.put_u64_le(number);
            } else {
                out.put_u32_le(self.element_flags);
                for field in [offset, key_bytes, number as usize] {
                    out.put_u32_le(field as u32);
                }
                offset += number as usize;
            }
            offset = offset + key_bytes - ELEMENT_BYTES;
        }
        out.extend_from_slice(&self.data);
    }
}
