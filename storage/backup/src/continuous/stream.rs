//! The stream: numbered objects with the increments of all tenants, and with the manifest
//! (`docs/internals/formats.md`, "The archive").
//!
//! An object is created only if its number is unused, so two leaders cannot overwrite each other.
//! It consists of *pieces*, each encrypted and checked alone: a directory, the manifest, and the
//! sections. So a reader downloads only the pieces that it needs, and damage in one spoils no
//! other.

use crate::continuous::clock::Stamp;
use crate::continuous::store::message_hash;
use crate::continuous::store_failure::REQUEST_BYTES;
use crate::continuous::{Archive, ArchiveError, Manifest, Part};
use crate::file::encryption::{Header, ObjectKey, TAG_BYTES};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::PutPayload;
use prost::Message;
use std::io;
use std::ops::Range;

/// The directory of all timelines. Those of older formats lie beside it.
pub(crate) const PREFIX: &str = "format-3";
/// The stream has a directory for this many objects, so that short listings find the newest.
pub(crate) const OBJECTS_PER_DIRECTORY: u64 = 1_000;
/// A leader writes a checkpoint after at most this many objects.
pub(crate) const CHECKPOINT_OBJECTS: u64 = if cfg!(test) { 4 } else { 30 };
/// How many damaged objects a reader skips to find an intact manifest.
const SKIPPED_OBJECTS_MAX: usize = 8;
/// The first request for an object. The directory of 1,000 sections needs half of it.
const HEAD_BYTES: u64 = 8 << 10;
/// Pieces are read into memory. The checkpoint of 100,000 tenants has half of this.
const PIECE_BYTES_MAX: u64 = 512 << 20;
const HASH_BYTES: usize = 32;

/// The lengths of an object's other pieces, in bytes.
#[derive(Message)]
struct Directory {
    #[prost(uint32, tag = "1")]
    manifest_bytes: u32,
    /// The number of each section's tenant, ascending.
    #[prost(uint32, repeated, tag = "2")]
    tenants: Vec<u32>,
    #[prost(uint32, repeated, tag = "3")]
    section_bytes: Vec<u32>,
}

/// One increment of one tenant.
#[derive(Message)]
pub(crate) struct Section {
    /// The id of the part before it, and until when the tenant had that state.
    #[prost(fixed64, tag = "1")]
    pub(crate) follows: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) previous_until: Stamp,
    #[prost(message, required, tag = "3")]
    pub(crate) part: Part,
    /// The contents, unless `part` has an object.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) items: Bytes,
}

/// An object whose directory has been read.
pub(crate) struct StreamObject {
    pub(crate) name: String,
    key: Option<ObjectKey>,
    /// Where the pieces after the directory begin.
    start: u64,
    directory: Directory,
}

/// The newest manifest that can be read.
pub(crate) struct ReadableManifest {
    pub(crate) manifest: Manifest,
    /// The highest number in the stream.
    pub(crate) last_number: u64,
    /// Why a later manifest cannot be read.
    pub(crate) damage: Option<ArchiveError>,
}

pub(crate) fn stream_directory(timeline: &str) -> String {
    format!("{PREFIX}/{timeline}/stream")
}

pub(crate) fn object_name(timeline: &str, number: u64) -> String {
    let (stream, group) = (stream_directory(timeline), number / OBJECTS_PER_DIRECTORY);
    format!("{stream}/{group:012}/{number:012}")
}

/// Encrypts a piece, or appends its hash. `name` binds it to its place.
fn seal(key: Option<&ObjectKey>, name: &str, mut piece: Vec<u8>) -> io::Result<Bytes> {
    match key {
        Some(key) => {
            piece.reserve_exact(TAG_BYTES);
            key.cipher(name)?.encrypt(&mut piece, true)?;
        }
        None => piece.extend(message_hash(name, &piece)),
    }
    Ok(piece.into())
}

impl StreamObject {
    /// The tenant's number and the position of each section.
    pub(crate) fn sections(&self) -> impl Iterator<Item = (u32, Range<u64>)> {
        let (all, mut end) = (&self.directory, self.manifest_range().end);
        all.tenants
            .iter()
            .zip(&all.section_bytes)
            .map(move |(tenant, bytes)| {
                end += u64::from(*bytes);
                (*tenant, end - u64::from(*bytes)..end)
            })
    }

    fn manifest_range(&self) -> Range<u64> {
        self.start..self.start + u64::from(self.directory.manifest_bytes)
    }

    /// Checks and decodes the piece at `offset`.
    pub(crate) fn decode<M: Message + Default>(
        &self,
        offset: u64,
        piece: &mut [u8],
    ) -> Result<M, ArchiveError> {
        self.decode_named(&(offset - self.start).to_string(), piece)
    }

    fn decode_named<M: Message + Default>(
        &self,
        label: &str,
        piece: &mut [u8],
    ) -> Result<M, ArchiveError> {
        let name = format!("{}#{label}", self.name);
        let plain = match &self.key {
            Some(key) => key.cipher(&name)?.decrypt(piece, true),
            None => {
                let split = piece.split_last_chunk::<HASH_BYTES>();
                split
                    .filter(|(body, hash)| message_hash(&name, body) == *hash)
                    .map(|(body, _)| body)
            }
        };
        let decoded = plain.and_then(|plain| M::decode(plain).ok());
        decoded.ok_or_else(|| ArchiveError::object(&self.name, "it is damaged or renamed"))
    }
}

impl Archive {
    /// The bytes of an object. `sections` are encoded, each with the number of its tenant.
    pub(crate) fn encode_object(
        &self,
        name: &str,
        manifest: &Manifest,
        mut sections: Vec<(u32, Vec<u8>)>,
    ) -> io::Result<PutPayload> {
        let (header, key) = self
            .key
            .as_ref()
            .map(|keys| keys.new_object_key())
            .transpose()?
            .unzip();
        let (mut pieces, mut offset) = (Vec::new(), 0);
        let mut add = |plain| {
            let piece = seal(key.as_ref(), &format!("{name}#{offset}"), plain)?;
            let bytes = u32::try_from(piece.len()).map_err(io::Error::other);
            offset += piece.len();
            pieces.push(piece);
            bytes
        };
        let mut directory = Directory {
            manifest_bytes: add(manifest.encode_to_vec())?,
            ..Directory::default()
        };
        // The sort is stable, so a tenant's sections keep their order.
        sections.sort_by_key(|(tenant, _)| *tenant);
        for (tenant, section) in sections {
            directory.tenants.push(tenant);
            directory.section_bytes.push(add(section)?);
        }
        let mut head = header.unwrap_or_default();
        head.extend(seal(
            key.as_ref(),
            &format!("{name}#directory"),
            directory.encode_to_vec(),
        )?);
        let head = [&(head.len() as u32).to_be_bytes()[..], &head].concat();
        Ok([head.into()].into_iter().chain(pieces).collect())
    }

    /// Reads the directory of an object.
    pub(crate) async fn open_object(
        &self,
        timeline: &str,
        number: u64,
    ) -> Result<StreamObject, ArchiveError> {
        let name = object_name(timeline, number);
        let mut head = self.read_range(&name, 0, HEAD_BYTES).await?;
        let length = head
            .first_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let start = 4 + u64::from(length);
        if start > head.len() as u64 {
            head = self.read_piece(&name, 0..start).await?;
        }
        let head = &mut head[4..start as usize];
        let header = Header::parse(head);
        let header_bytes = header.as_ref().map_or(0, |header| header.bytes.len());
        let mut object = StreamObject {
            key: self.key_of(&name, header).await?,
            directory: Directory::default(),
            name,
            start,
        };
        object.directory = object.decode_named("directory", &mut head[header_bytes..])?;
        Ok(object)
    }

    /// Reads exactly these bytes of an object.
    pub(crate) async fn read_piece(
        &self,
        name: &str,
        range: Range<u64>,
    ) -> Result<Vec<u8>, ArchiveError> {
        let bytes = range.end - range.start;
        if bytes <= PIECE_BYTES_MAX {
            let mut read = Vec::new();
            for start in range.clone().step_by(REQUEST_BYTES) {
                let end = range.end.min(start + REQUEST_BYTES as u64);
                read.extend(self.read_range(name, start, end).await?);
            }
            if read.len() as u64 == bytes {
                return Ok(read);
            }
        }
        Err(ArchiveError::object(name, "it is truncated or damaged"))
    }

    /// The numbers and sizes of the last objects of a stream, ascending.
    pub(crate) async fn last_objects(
        &self,
        timeline: &str,
    ) -> Result<Vec<(u64, u64)>, ArchiveError> {
        let (stream, mut found) = (stream_directory(timeline), Vec::new());
        let mut groups = self.list(&stream).await?.directories;
        groups.sort_unstable();
        while (found.len() as u64) < 2 * CHECKPOINT_OBJECTS
            && let Some(group) = groups.pop()
        {
            found.splice(..0, self.list_numbered(&format!("{stream}/{group}")).await?);
        }
        Ok(found)
    }

    pub(crate) async fn readable_manifest(
        &self,
        timeline: &str,
    ) -> Result<ReadableManifest, ArchiveError> {
        let listed = self.last_objects(timeline).await?;
        let (mut damage, mut below) = (None, u64::MAX);
        // On a file system without hard links, an empty file reserves the name of the next object,
        // whose contents are in a temporary file meanwhile.
        if let Some((last, 0)) = listed.last()
            && self.is_being_written(&object_name(timeline, *last)).await?
        {
            below = *last;
        }
        for _ in 0..SKIPPED_OBJECTS_MAX {
            let Some((number, _)) = listed.iter().rfind(|(number, _)| *number < below) else {
                break;
            };
            match self.manifest_at(timeline, *number).await {
                Ok(manifest) => {
                    return Ok(ReadableManifest {
                        manifest: manifest.check_levels()?,
                        last_number: listed.last().map_or(0, |(last, _)| *last),
                        damage,
                    });
                }
                Err((at, error @ ArchiveError::Object { .. })) => {
                    (below, damage) = (at, damage.or(Some(error)))
                }
                Err((_, error)) => return Err(error),
            }
        }
        Err(damage.unwrap_or_else(|| {
            ArchiveError::NotFound(format!("{} is missing", stream_directory(timeline)))
        }))
    }

    /// The manifest as of an object. An error has the number of the object that caused it.
    pub(crate) async fn manifest_at(
        &self,
        timeline: &str,
        number: u64,
    ) -> Result<Manifest, (u64, ArchiveError)> {
        let read = |number| async move {
            let read = async {
                let object = self.open_object(timeline, number).await?;
                let range = object.manifest_range();
                let mut piece = self.read_piece(&object.name, range.clone()).await?;
                object.decode::<Manifest>(range.start, &mut piece)
            };
            read.await.map_err(|error| (number, error))
        };
        let last = read(number).await?;
        let first = last
            .checkpoint
            .max(number.saturating_sub(CHECKPOINT_OBJECTS));
        let earlier = stream::iter(first..number).map(read);
        let earlier: Vec<_> = earlier
            .buffered(CHECKPOINT_OBJECTS as usize)
            .try_collect()
            .await?;
        let (leader, mut whole) = ((last.writer, first), Manifest::default());
        for changes in earlier.into_iter().chain([last]) {
            // A number can be used twice if the end of the stream was lost in between.
            if (changes.writer, changes.checkpoint) != leader {
                let name = object_name(timeline, changes.number);
                return Err((
                    changes.number,
                    ArchiveError::object(&name, "it does not fit the later objects"),
                ));
            }
            whole.apply(changes);
        }
        Ok(whole)
    }
}
