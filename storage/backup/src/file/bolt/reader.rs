//! Reads a file that may be damaged or hostile. No page is read twice in one pass, so the work is
//! proportional to the file's length.

use super::page::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FIRST_PAGE, HEADER_BYTES, Header, IS_BUCKET,
    KEY_BYTES_MAX, LEAF, MAGIC, META_BYTES, Meta,
};
use bytes::{Buf, Bytes};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The page sizes that bbolt considers, as powers of two: 1 KiB to 16 MiB.
const PAGE_SHIFTS: std::ops::RangeInclusive<u32> = 10..=24;
/// Branches have at least two children, so a deeper tree would not fit on any disk.
const DEPTH_MAX: usize = 48;
/// A leaf has a few values at most, and a branch a few keys, if it is longer than a page.
const LEAF_BYTES_MAX: u64 = 1 << 30;
const BRANCH_BYTES_MAX: u64 = 16 << 20;
/// The maximum number of buckets. etcd has about a dozen.
const BUCKETS_MAX: usize = 1_024;

/// A source of bytes with random access.
pub trait ReadAt: Send + Sync {
    /// The length in bytes.
    ///
    /// # Errors
    /// The errors of the source.
    fn length(&self) -> io::Result<u64>;

    /// Fills `buffer` with the bytes from `offset` on.
    ///
    /// # Errors
    /// The errors of the source, or `UnexpectedEof`.
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

impl ReadAt for File {
    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

impl ReadAt for Vec<u8> {
    fn length(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|at| self.get(at..));
        io::Read::read_exact(&mut rest.unwrap_or_default(), buffer)
    }
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// The source failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// No meta page is valid.
    #[error("not a snapshot or database of etcd or Holdfast, or its first two pages are damaged")]
    NoMeta,
    /// The numbers have the other byte order.
    #[error("the file was written on a big-endian machine, which is not supported")]
    BigEndian,
    /// The file ends before its last page.
    #[error("the file is truncated: it has {length} bytes, but {pages} pages of {page_bytes}")]
    Truncated {
        /// Its length in bytes.
        length: u64,
        /// The pages that it should have.
        pages: u64,
        /// The size of each.
        page_bytes: u32,
    },
    /// A page is invalid.
    #[error("page {page} is damaged: {reason}")]
    Page {
        /// Its number. For a bucket without pages of its own, that of the page that contains it.
        page: u64,
        /// What is wrong.
        reason: &'static str,
    },
}

fn damaged<T>(page: u64, reason: &'static str) -> Result<T, BoltError> {
    Err(BoltError::Page { page, reason })
}

/// A key with its value.
#[derive(Clone, Debug)]
pub struct Element {
    /// The key.
    pub key: Bytes,
    /// The value. Like the key, it keeps its whole page in memory.
    pub value: Bytes,
    /// The page, for errors.
    pub page: u64,
}

/// Where a bucket begins.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// The page that refers to it.
    parent: u64,
    root: u64,
    /// Its only leaf, if `root` is 0.
    inline: Bytes,
}

/// One pass over a file, in which each bucket can be read once.
pub struct Database<'a> {
    source: &'a dyn ReadAt,
    meta: Meta,
    /// A bit for each page that was read. Sparse, because a file may claim any length.
    visited: RefCell<HashMap<u64, u64>>,
    buckets: BTreeMap<Bytes, Bucket>,
}

impl<'a> Database<'a> {
    /// Reads the meta pages and the names of the buckets.
    ///
    /// # Errors
    /// [`BoltError`].
    pub fn open(source: &'a dyn ReadAt) -> Result<Database<'a>, BoltError> {
        let (meta, length) = (newest_meta(source)?, source.length()?);
        if meta.pages > length / u64::from(meta.page_bytes) {
            return Err(BoltError::Truncated {
                length,
                pages: meta.pages,
                page_bytes: meta.page_bytes,
            });
        }
        let mut database = Database {
            source,
            meta,
            visited: RefCell::default(),
            buckets: BTreeMap::new(),
        };
        database.buckets = database.read_buckets()?;
        Ok(database)
    }

    /// The length of all pages in bytes. The file may be longer.
    pub fn bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The buckets, by name.
    pub fn buckets(&self) -> &BTreeMap<Bytes, Bucket> {
        &self.buckets
    }

    /// The elements of a bucket in order. There are none if it does not exist.
    pub fn cursor(&self, name: impl AsRef<[u8]>) -> Cursor<'_> {
        Cursor::new(self, self.buckets.get(name.as_ref()).cloned(), 0)
    }

    fn read_buckets(&self) -> Result<BTreeMap<Bytes, Bucket>, BoltError> {
        let root = Bucket {
            parent: 0,
            root: self.meta.root,
            inline: Bytes::new(),
        };
        let mut buckets = BTreeMap::new();
        for element in Cursor::new(self, Some(root), IS_BUCKET) {
            let Element { key, value, page } = element?;
            if value.len() < BUCKET_BYTES {
                return damaged(page, "the header of a bucket is truncated");
            }
            if buckets.len() == BUCKETS_MAX || value.len() as u64 > BRANCH_BYTES_MAX {
                return damaged(
                    page,
                    "there are too many buckets, or an inline one is too long",
                );
            }
            let bucket = Bucket {
                parent: page,
                root: (&value[..]).get_u64_le(),
                inline: Bytes::copy_from_slice(&value[BUCKET_BYTES..]),
            };
            buckets.insert(Bytes::copy_from_slice(&key), bucket);
        }
        Ok(buckets)
    }

    /// Reads the page `id`, to which `parent` refers, with the pages that continue it.
    fn node(&self, parent: u64, id: u64) -> Result<Node, BoltError> {
        if !(FIRST_PAGE..self.meta.pages).contains(&id) {
            return damaged(parent, "it refers to a page outside the file");
        }
        let page_bytes = u64::from(self.meta.page_bytes);
        let mut bytes = vec![0; page_bytes as usize];
        self.source.fill(&mut bytes, id * page_bytes)?;
        let Some(header) = Header::decode(&bytes).filter(|header| header.id == id) else {
            return damaged(id, "its header has another number");
        };
        let pages = u64::from(header.overflow) + 1;
        let bytes_max = match header.flags {
            BRANCH => BRANCH_BYTES_MAX,
            _ => LEAF_BYTES_MAX,
        };
        if pages > self.meta.pages - id || pages * page_bytes > bytes_max {
            return damaged(id, "it is too long");
        }
        let mut visited = self.visited.borrow_mut();
        for page in id..id + pages {
            let (word, bit) = (visited.entry(page / 64).or_default(), 1 << (page % 64));
            if *word & bit != 0 {
                return damaged(page, "it is used twice");
            }
            *word |= bit;
        }
        if pages > 1 {
            bytes.resize((pages * page_bytes) as usize, 0);
            let rest = &mut bytes[page_bytes as usize..];
            self.source.fill(rest, (id + 1) * page_bytes)?;
        }
        Node::new(id, bytes.into())
    }
}

/// Like bbolt, uses the other meta page if one is damaged: a crash may have torn it.
fn newest_meta(source: &dyn ReadAt) -> Result<Meta, BoltError> {
    let read = |offset| {
        let mut page = [0; META_BYTES];
        match source.fill(&mut page, offset) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(page),
        }
    };
    let page = read(0)?;
    if page[HEADER_BYTES..].starts_with(&MAGIC.to_be_bytes()) {
        return Err(BoltError::BigEndian);
    }
    let first = Meta::decode(&page);
    // The offset of the second meta page is the page size. If the first is damaged, try all sizes.
    for size in PAGE_SHIFTS.map(|shift| 1 << shift) {
        let has_size = |meta: &Meta| meta.page_bytes == size;
        if first.as_ref().is_none_or(has_size) {
            let second = Meta::decode(&read(size.into())?).filter(has_size);
            if let Some(newest) = first
                .into_iter()
                .chain(second)
                .max_by_key(|m| m.transaction)
            {
                return Ok(newest);
            }
        }
    }
    Err(BoltError::NoMeta)
}

/// A leaf or branch, and the number of its elements that were read.
#[derive(Clone)]
struct Node {
    id: u64,
    bytes: Bytes,
    is_branch: bool,
    elements: usize,
    next: usize,
    /// Where the data of the previous element ends.
    data_end: usize,
}

impl Node {
    fn new(id: u64, bytes: Bytes) -> Result<Node, BoltError> {
        let Some(header) = Header::decode(&bytes).filter(|h| [BRANCH, LEAF].contains(&h.flags))
        else {
            return damaged(id, "it is neither a leaf nor a branch");
        };
        let (is_branch, elements) = (header.flags == BRANCH, usize::from(header.elements));
        let data_end = HEADER_BYTES + elements * ELEMENT_BYTES;
        if data_end > bytes.len() || (is_branch && elements == 0) {
            return damaged(id, "its number of elements is impossible");
        }
        Ok(Node {
            id,
            bytes,
            is_branch,
            elements,
            next: 0,
            data_end,
        })
    }

    /// The next element: its flags or, in a branch, its child; its key; its value.
    fn advance(&mut self) -> Result<(u64, Bytes, Bytes), BoltError> {
        let at = HEADER_BYTES + self.next * ELEMENT_BYTES;
        self.next += 1;
        let mut fields = &self.bytes[at..at + ELEMENT_BYTES];
        let [a, b, c, d] = [(); 4].map(|()| u64::from(fields.get_u32_le()));
        let (number, offset, key_bytes, value_bytes) = match self.is_branch {
            true => (d << 32 | c, a, b, 0),
            false => (a, b, c, d),
        };
        let key = at as u64 + offset;
        let (value, end) = (key + key_bytes, key + key_bytes + value_bytes);
        // Elements that share their data could make a small file yield terabytes.
        if key < self.data_end as u64 || end > self.bytes.len() as u64 {
            return damaged(self.id, "an element overlaps another, or exceeds the page");
        }
        if !(1..=KEY_BYTES_MAX as u64).contains(&key_bytes) {
            return damaged(self.id, "a key is empty or too long");
        }
        let [key, value, end] = [key, value, end].map(|offset| offset as usize);
        self.data_end = end;
        let part = |range| self.bytes.slice(range);
        Ok((number, part(key..value), part(value..end)))
    }
}

/// The elements of a bucket. Ends after the first error.
pub struct Cursor<'a> {
    database: &'a Database<'a>,
    /// The bucket, until its root is read.
    start: Option<Bucket>,
    /// The nodes from the root down to the current one.
    path: Vec<Node>,
    /// The flags that each element of a leaf must have.
    element_flags: u32,
    /// The last key of a leaf or branch, and whether it was of a leaf. In this order of reading,
    /// the keys of a valid tree never decrease, and only a branch's key can be repeated.
    last: (Vec<u8>, bool),
    /// Lower keys are skipped.
    first_key: Vec<u8>,
}

impl<'a> Cursor<'a> {
    fn new(database: &'a Database<'a>, start: Option<Bucket>, element_flags: u32) -> Cursor<'a> {
        Cursor {
            database,
            start,
            path: Vec::new(),
            element_flags,
            last: (Vec::new(), false),
            first_key: Vec::new(),
        }
    }

    /// Skips the elements with lower keys, without reading their pages.
    #[must_use]
    pub fn starting_at(mut self, key: &[u8]) -> Cursor<'a> {
        key.clone_into(&mut self.first_key);
        self
    }

    fn step(&mut self) -> Result<Option<Element>, BoltError> {
        if let Some(bucket) = self.start.take() {
            self.path.push(match bucket.root {
                0 => Node::new(bucket.parent, bucket.inline)?,
                root => self.database.node(bucket.parent, root)?,
            });
        }
        while let Some(node) = self.path.last_mut() {
            if node.next == node.elements {
                self.path.pop();
                continue;
            }
            let (page, is_leaf) = (node.id, !node.is_branch);
            let (number, key, value) = node.advance()?;
            let (last, was_leaf) = &mut self.last;
            if key[..] < last[..] || (*was_leaf && key[..] == last[..]) {
                return damaged(page, "its keys are out of order");
            }
            key[..].clone_into(last);
            *was_leaf = is_leaf;
            if is_leaf && number != u64::from(self.element_flags) {
                return damaged(
                    page,
                    "a bucket is nested, or a value is outside all buckets",
                );
            }
            // The next element of a branch has the lowest key after this child.
            if key[..] < self.first_key[..]
                && (is_leaf
                    || (node.next < node.elements && node.clone().advance()?.1 <= self.first_key))
            {
                continue;
            }
            if is_leaf {
                return Ok(Some(Element { key, value, page }));
            }
            if self.path.len() == DEPTH_MAX {
                return damaged(page, "the tree is too deep");
            }
            self.path.push(self.database.node(page, number)?);
        }
        Ok(None)
    }
}

impl Iterator for Cursor<'_> {
    type Item = Result<Element, BoltError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().inspect_err(|_| self.path.clear()).transpose()
    }
}
