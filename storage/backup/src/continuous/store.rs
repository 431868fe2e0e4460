//! Uploads, downloads, lists and deletes objects. Names are relative to the archive's URL.

use crate::continuous::directory::{self, NewFile, blocking};
use crate::continuous::manifest::Object;
use crate::continuous::store_failure::REQUEST_BYTES;
use crate::continuous::{ArchiveError, bucket, store_failure};
use crate::file::encryption::{
    CHUNK_BYTES, Cipher, HEADER_BYTES, Header, KeyError, KeySet, ObjectKey, TAG_BYTES,
};
use crate::file::{Progress, ReadAt};
use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use prost::Message;
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Chunks in one request. S3 needs at least 5 MiB in a part of an upload.
const REQUEST_CHUNKS: usize = 6;
/// S3 permits 10,000 parts. Those of larger files have more chunks.
const PARTS_MAX: u64 = 9_000;
/// A restore of many gigabytes must outlast a restart of the store.
const RESTORE_RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Messages are read into memory.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;
/// The first bytes of a message, with the version of the archive's format.
const MAGIC: &[u8] = b"HFARCH02";
/// Messages of format level 1 begin with this. They have the same format.
const OLD_MAGIC: &[u8] = b"HFARCH01";

/// The object store with the backups, and their key.
pub struct Archive {
    pub(crate) store: Box<dyn ObjectStore>,
    pub(crate) key: Option<KeySet>,
    /// The path of a `file` URL. `store` then only reads, because it follows links.
    pub(crate) path: Option<PathBuf>,
    /// How long a download is retried after transient failures. It is zero for the uploader, which
    /// tries again in its next round.
    pub(crate) retry_timeout: Duration,
    /// Counts the downloaded bytes.
    pub downloaded: Arc<Progress>,
    /// An outage begins after this many requests.
    #[cfg(test)]
    pub(crate) requests_left: parking_lot::Mutex<u64>,
}

/// The directories and files directly in one directory.
pub(crate) struct Listing {
    pub(crate) directories: Vec<String>,
    pub(crate) files: BTreeMap<String, ObjectMeta>,
}

impl Archive {
    /// Reads the store's variables. Sends no request, and creates nothing.
    ///
    /// # Errors
    /// [`ArchiveError::Url`] or [`ArchiveError::Variables`].
    pub fn open(url: &str, key: Option<KeySet>) -> Result<Archive, ArchiveError> {
        let store: Box<dyn ObjectStore> = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                let prefix = ObjectPath::parse(path).map_err(|_| ArchiveError::Url)?;
                Box::new(PrefixStore::new(LocalFileSystem::new(), prefix))
            }
            Some((scheme, location)) if !location.contains(['@', '?']) => {
                let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
                let prefix = ObjectPath::parse(prefix).map_err(|_| ArchiveError::Url)?;
                Box::new(PrefixStore::new(bucket::open(scheme, name)?, prefix))
            }
            _ => return Err(ArchiveError::Url),
        };
        Ok(Archive {
            store,
            key,
            path: url.strip_prefix("file://").map(PathBuf::from),
            retry_timeout: Duration::ZERO,
            downloaded: Arc::default(),
            #[cfg(test)]
            requests_left: u64::MAX.into(),
        })
    }

    /// Makes downloads from a bucket outlast a short outage.
    #[must_use]
    pub fn with_retries(mut self) -> Archive {
        if self.path.is_none() {
            self.retry_timeout = RESTORE_RETRY_TIMEOUT;
        }
        self
    }

    fn store(&self) -> Result<&dyn ObjectStore, ArchiveError> {
        #[cfg(test)]
        {
            let mut left = self.requests_left.lock();
            *left = left.checked_sub(1).ok_or(io::Error::other("an outage"))?;
        }
        Ok(&*self.store)
    }

    /// The id of the key that encrypts, or 0.
    pub(crate) fn key_id(&self) -> u64 {
        self.key
            .as_ref()
            .and_then(|keys| keys.id().ok())
            .map_or(0, |id| id.0)
    }

    /// For a `file` URL, creates a directory so that only its owner can enter it.
    pub(crate) fn create_directory(&self, name: &str) -> Result<(), ArchiveError> {
        let create = |path: &PathBuf| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.join(name))
        };
        let created = self.path.as_ref().map_or(Ok(()), create);
        created.map_err(|error| ArchiveError::object(name, error))
    }

    /// Lists a directory, or with `""` the top of the archive.
    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, ArchiveError> {
        let path = directory.into();
        let started_at = Instant::now();
        let found = loop {
            match self.store()?.list_with_delimiter(Some(&path)).await {
                Ok(found) => break found,
                Err(error) => self.pause_before_retry(error, started_at).await?,
            }
        };
        let name = |path: &ObjectPath| path.filename().unwrap_or_default().to_owned();
        Ok(Listing {
            directories: found.common_prefixes.iter().map(name).collect(),
            files: found
                .objects
                .into_iter()
                .map(|file| (name(&file.location), file))
                .collect(),
        })
    }

    /// The numbers and sizes of the objects whose names have twelve digits, in ascending order.
    pub(crate) async fn list_numbered(
        &self,
        directory: &str,
    ) -> Result<Vec<(u64, u64)>, ArchiveError> {
        let files = self.list(directory).await?.files.into_iter();
        let numbered = files.filter(|(name, _)| name.len() == 12 && !name.starts_with('+'));
        Ok(numbered
            .filter_map(|(name, file)| Some((name.parse().ok()?, file.size)))
            .collect())
    }

    /// The names of all objects below a directory.
    pub(crate) fn list_all(
        &self,
        directory: &str,
    ) -> Result<BoxStream<'static, Result<String, ArchiveError>>, ArchiveError> {
        let files = self.store()?.list(Some(&directory.into()));
        Ok(files.map(|file| Ok(file?.location.into())).boxed())
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), ArchiveError> {
        let store = self.store()?;
        if let Some(root) = self.path.clone() {
            return blocking(name, move |name| directory::delete(&root, name)).await;
        }
        match store.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn parts<'a>(&self, name: &str, file: &'a dyn ReadAt) -> io::Result<UploadParts<'a>> {
        let sealed = self.key.as_ref().map(|key| key.seal(name)).transpose()?;
        let (header, cipher) = sealed.unzip();
        Ok(UploadParts {
            file,
            length: file.length()?,
            offset: 0,
            pending: header.unwrap_or_default().into(),
            cipher,
            hash: digest::Context::new(&SHA256),
            stored_bytes: 0,
        })
    }

    /// Uploads a file under a new name. The object appears when it is complete. One part is in
    /// memory at a time.
    pub(crate) async fn upload(
        &self,
        directory: &str,
        file: &dyn ReadAt,
    ) -> Result<Object, ArchiveError> {
        let mut object = Object {
            id: rand::random(),
            ..Object::default()
        };
        let name = object.name(directory);
        let mut parts = self.parts(&name, file)?;
        let store = self.store()?;
        if let Some(root) = self.path.clone() {
            if !write_file(root, &name, || (!parts.is_done()).then(|| parts.next())).await? {
                return Err(ArchiveError::object(&name, "it exists already"));
            }
        } else {
            put(store, &name.into(), &mut parts).await?;
        }
        (object.bytes, object.sha256) = (parts.stored_bytes, parts.hash.finish().as_ref().to_vec());
        Ok(object)
    }

    /// Writes an object to `out`, which must not be used unless the result is `Ok`.
    pub(crate) async fn download(
        &self,
        directory: &str,
        object: &Object,
        mut out: impl Write,
    ) -> Result<(), ArchiveError> {
        let (name, mut hash) = (object.name(directory), digest::Context::new(&SHA256));
        let write = |bytes: &[u8]| {
            hash.update(bytes);
            out.write_all(bytes)
        };
        self.read(&name, object.bytes, write).await?;
        match hash.finish().as_ref() == object.sha256 {
            true => Ok(()),
            false => Err(ArchiveError::object(
                &name,
                "its SHA-256 is not that in the manifest",
            )),
        }
    }

    /// Writes a message that no manifest lists, with a checksum. Returns `false` if the name
    /// exists.
    pub(crate) async fn create(
        &self,
        name: &str,
        message: &impl Message,
    ) -> Result<bool, ArchiveError> {
        let body = message.encode_to_vec();
        let bytes = [MAGIC, &message_hash(name, &body), &body].concat();
        let (mut parts, mut all) = (self.parts(name, &bytes)?, Vec::<Bytes>::new());
        while !parts.is_done() {
            all.extend(parts.next()?);
        }
        self.create_object(name, all.into_iter().collect()).await
    }

    /// Writes these bytes as they are. Returns `false` if the name exists with other contents. An
    /// earlier attempt may have succeeded although its response was lost.
    pub(crate) async fn create_object(
        &self,
        name: &str,
        payload: PutPayload,
    ) -> Result<bool, ArchiveError> {
        let (store, path) = (self.store()?, name.into());
        let is_created = if let Some(root) = self.path.clone() {
            let mut parts = Some(payload.clone());
            write_file(root, name, || parts.take().map(Ok)).await?
        } else {
            match store
                .put_opts(&path, payload.clone(), PutMode::Create.into())
                .await
            {
                Err(object_store::Error::AlreadyExists { .. }) => false,
                written => written.map(|_| true)?,
            }
        };
        Ok(is_created || self.has_contents(name, payload.into()).await?)
    }

    async fn has_contents(&self, name: &str, contents: Bytes) -> Result<bool, ArchiveError> {
        let mut start = 0;
        for expected in contents.chunks(REQUEST_BYTES) {
            let end = start + expected.len() as u64;
            match self.read_range(name, start, end).await {
                Ok(found) if found == expected => start = end,
                Ok(_) | Err(ArchiveError::Object { .. }) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// The inverse of [`Archive::create`], for an object of `bytes` bytes.
    pub(crate) async fn read_message<M: Message + Default>(
        &self,
        name: &str,
        bytes: u64,
    ) -> Result<M, ArchiveError> {
        let mut all = Vec::new();
        if bytes <= MESSAGE_BYTES_MAX {
            self.read(name, bytes, |read| all.write_all(read)).await?;
        }
        all.split_at_checked(MAGIC.len() + SHA256.output_len())
            .filter(|(header, body)| {
                let (magic, hash) = header.split_at(MAGIC.len());
                [MAGIC, OLD_MAGIC].contains(&magic) && hash == message_hash(name, body)
            })
            .and_then(|(_, body)| M::decode(body).ok())
            .ok_or_else(|| {
                ArchiveError::object(name, "it is damaged, renamed, or of another release")
            })
    }

    /// Passes on the contents of an object of `bytes` bytes, decrypted.
    async fn read(
        &self,
        name: &str,
        bytes: u64,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), ArchiveError> {
        let invalid = |reason| ArchiveError::object(name, reason);
        let (mut offset, mut cipher) = (0, None);
        while offset < bytes {
            let mut header = if offset == 0 { HEADER_BYTES } else { 0 };
            let wanted = header + REQUEST_CHUNKS * (CHUNK_BYTES + TAG_BYTES);
            let mut end = bytes.min(offset + wanted as u64);
            let mut read = self.read_range(name, offset, end).await?;
            if read.len() as u64 != end - offset {
                return Err(invalid("it is truncated"));
            }
            if offset == 0 {
                let found = Header::parse(&read);
                header = found.as_ref().map_or(header, |found| found.bytes.len());
                cipher = self
                    .key_of(name, found)
                    .await?
                    .map(|key| key.cipher(name))
                    .transpose()?;
                if header > HEADER_BYTES && end < bytes {
                    // The wrapped key has displaced the end of the last chunk.
                    read.truncate(header + (REQUEST_CHUNKS - 1) * (CHUNK_BYTES + TAG_BYTES));
                    end = read.len() as u64;
                }
            }
            offset = end;
            let Some(cipher) = &mut cipher else {
                each(&read)?;
                continue;
            };
            let mut chunks = read[header..]
                .chunks_mut(CHUNK_BYTES + TAG_BYTES)
                .peekable();
            while let Some(chunk) = chunks.next() {
                let plain = cipher.decrypt(chunk, end == bytes && chunks.peek().is_none());
                let wrong = || invalid("cannot decrypt it: it was changed or renamed");
                each(plain.ok_or_else(wrong)?)?;
            }
        }
        Ok(())
    }

    /// Returns fewer bytes if the object ends earlier.
    pub(crate) async fn read_range(
        &self,
        name: &str,
        start: u64,
        end: u64,
    ) -> Result<Vec<u8>, ArchiveError> {
        let (path, started_at) = (ObjectPath::from(name), Instant::now());
        let invalid = |reason: &str| ArchiveError::object(name, reason);
        loop {
            let error = match self.store()?.get_range(&path, start..end).await {
                Ok(read) => {
                    self.downloaded.add(read.len());
                    return Ok(Vec::from(read));
                }
                Err(object_store::Error::NotFound { .. }) => return Err(invalid("it is missing")),
                Err(error) => error,
            };
            if store_failure::is_in_cold_storage(&error) {
                return Err(invalid("it is in cold storage: check the lifecycle rules"));
            }
            // A range that begins after the end has no error of its own.
            if self
                .store()?
                .head(&path)
                .await
                .is_ok_and(|found| found.size <= start)
            {
                return Ok(Vec::new());
            }
            self.pause_before_retry(error, started_at).await?;
        }
    }

    /// Returns the error if it is permanent, or if the attempts have taken too long.
    async fn pause_before_retry(
        &self,
        error: object_store::Error,
        started_at: Instant,
    ) -> Result<(), ArchiveError> {
        if !store_failure::is_transient(&error) || started_at.elapsed() >= self.retry_timeout {
            return Err(error.into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Whether a `file` archive has a temporary file of this object.
    pub(crate) async fn is_being_written(&self, name: &str) -> Result<bool, ArchiveError> {
        let Some(root) = self.path.clone() else {
            return Ok(false);
        };
        blocking(name, move |name| directory::is_being_written(&root, name)).await
    }

    /// Deletes the temporary files that crashes have left below a directory of a `file` archive.
    pub(crate) async fn delete_leftovers(&self, directory: &str) -> Result<(), ArchiveError> {
        let Some(root) = self.path.clone() else {
            return Ok(());
        };
        blocking(directory, move |name| {
            directory::delete_leftovers(&root, name)
        })
        .await
    }

    /// The key that decrypts an object. If a key is configured, plain objects are refused, because
    /// anyone with write access to the store could forge them.
    pub(crate) async fn key_of(
        &self,
        name: &str,
        header: Option<Header>,
    ) -> Result<Option<ObjectKey>, ArchiveError> {
        let opened = match (&self.key, header) {
            (Some(keys), Some(header)) if header.envelope().is_some() => {
                let keys = keys.clone();
                let opening = tokio::task::spawn_blocking(move || keys.object_key(&header));
                opening.await.map_err(io::Error::other)?
            }
            (Some(keys), Some(header)) => keys.object_key(&header),
            (Some(_), None) => Err(KeyError::NotEncrypted),
            (None, Some(header)) => Err(header.missing_key()),
            (None, None) => return Ok(None),
        };
        opened.map(Some).map_err(|error| match error {
            // An outage must not be taken for damage, which begins a new chain or timeline.
            KeyError::Service(cause) if cause.is_transient => ArchiveError::Key(cause.into()),
            error => ArchiveError::object(name, error),
        })
    }
}

pub(crate) fn message_hash(name: &str, body: &[u8]) -> Vec<u8> {
    let mut hash = digest::Context::new(&SHA256);
    hash.update(name.as_bytes());
    hash.update(body);
    hash.finish().as_ref().to_vec()
}

/// Returns `false` if the name exists.
async fn write_file(
    root: PathBuf,
    name: &str,
    mut next_part: impl FnMut() -> Option<io::Result<PutPayload>>,
) -> Result<bool, ArchiveError> {
    let mut file = blocking(name, move |name| NewFile::create(&root, name)).await?;
    while let Some(part) = next_part().transpose()? {
        file = blocking(name, move |_| file.append(&part)).await?;
    }
    blocking(name, move |_| file.finish()).await
}

async fn put(
    store: &dyn ObjectStore,
    path: &ObjectPath,
    parts: &mut UploadParts<'_>,
) -> Result<(), ArchiveError> {
    let first = parts.next()?;
    if parts.is_done() {
        store.put(path, first).await?;
        return Ok(());
    }
    let mut upload = store.put_multipart(path).await?;
    let uploaded = upload_parts(&mut *upload, first, parts).await;
    if uploaded.is_err() {
        // The first error matters. Parts that stay are removed by a rule of the bucket.
        let _ = upload.abort().await;
    }
    uploaded
}

async fn upload_parts(
    upload: &mut dyn MultipartUpload,
    first: PutPayload,
    parts: &mut UploadParts<'_>,
) -> Result<(), ArchiveError> {
    upload.put_part(first).await?;
    while !parts.is_done() {
        upload.put_part(parts.next()?).await?;
    }
    upload.complete().await?;
    Ok(())
}

/// Reads and encrypts a file as the parts of a multipart upload (not the parts of a chain). All but
/// the last have the same size, which Cloudflare R2 requires.
struct UploadParts<'a> {
    file: &'a dyn ReadAt,
    /// The hash of the plaintext so far.
    hash: digest::Context,
    stored_bytes: u64,
    length: u64,
    offset: u64,
    /// The header, or the end of a chunk that did not fit into the previous part.
    pending: Bytes,
    cipher: Option<Cipher>,
}

impl UploadParts<'_> {
    fn is_done(&self) -> bool {
        self.offset == self.length && self.pending.is_empty()
    }

    fn next(&mut self) -> io::Result<PutPayload> {
        let chunks = self.length.div_ceil(PARTS_MAX * CHUNK_BYTES as u64) as usize;
        let mut free_bytes = chunks.max(REQUEST_CHUNKS) * CHUNK_BYTES;
        let mut part = Vec::new();
        while free_bytes > 0 && !self.is_done() {
            if self.pending.is_empty() {
                self.pending = self.next_chunk()?;
            }
            let bytes = self.pending.split_to(free_bytes.min(self.pending.len()));
            free_bytes -= bytes.len();
            self.stored_bytes += bytes.len() as u64;
            part.push(bytes);
        }
        Ok(part.into_iter().collect())
    }

    fn next_chunk(&mut self) -> io::Result<Bytes> {
        let length = (self.length - self.offset).min(CHUNK_BYTES as u64) as usize;
        let mut chunk = Vec::with_capacity(length + TAG_BYTES);
        chunk.resize(length, 0);
        self.file.fill(&mut chunk, self.offset)?;
        self.offset += length as u64;
        self.hash.update(&chunk);
        if let Some(cipher) = &mut self.cipher {
            cipher.encrypt(&mut chunk, self.offset == self.length)?;
        }
        Ok(chunk.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_encrypted_object_is_read_only_unchanged_with_its_name_and_key() {
        let directory = tempfile::tempdir().unwrap();
        let location = |name: &str| directory.path().join(name);
        let open = |digit: Option<&str>| {
            let key = digit.map(|digit| KeySet::parse(&digit.repeat(64)).unwrap());
            Archive::open(&format!("file://{}", directory.path().display()), key).unwrap()
        };
        let download = async |archive: &Archive, name: &str| {
            let (bytes, mut out) = (location(name).metadata().unwrap().len(), Vec::new());
            archive
                .read(name, bytes, |read| out.write_all(read))
                .await
                .ok()?;
            Some(out)
        };
        let (archive, mut object) = (open(Some("a")), String::new());
        let as_bucket = Archive {
            path: None,
            ..open(Some("a"))
        };
        for length in [
            5,
            CHUNK_BYTES,
            REQUEST_CHUNKS * CHUNK_BYTES,
            2 * REQUEST_CHUNKS * CHUNK_BYTES + 1,
        ] {
            let plain: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            std::fs::write(location("plain"), &plain).unwrap();
            for writer in [&as_bucket, &archive] {
                object = writer.upload("chain", &plain).await.unwrap().name("chain");
                assert!(download(&archive, &object).await.as_ref() == Some(&plain));
            }
        }
        // Refused: a wrong key, no key, and an unencrypted object.
        assert!(download(&open(Some("b")), &object).await.is_none());
        assert!(download(&open(None), &object).await.is_none());
        assert!(download(&archive, "plain").await.is_none());
        // Refused: a renamed, a truncated and a modified object.
        let mut sealed = std::fs::read(location(&object)).unwrap();
        std::fs::write(location("renamed"), &sealed).unwrap();
        assert!(download(&archive, "renamed").await.is_none());
        std::fs::write(
            location(&object),
            &sealed[..HEADER_BYTES + CHUNK_BYTES + TAG_BYTES],
        )
        .unwrap();
        assert!(download(&archive, &object).await.is_none());
        sealed[3 * CHUNK_BYTES] ^= 1;
        std::fs::write(location(&object), &sealed).unwrap();
        assert!(download(&archive, &object).await.is_none());
    }
}
