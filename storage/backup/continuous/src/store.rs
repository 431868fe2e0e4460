//! Uploads, downloads, lists and deletes objects. Names are relative to the archive's URL.

use crate::ArchiveError;
use crate::directory::{self, NewFile, blocking};
use crate::manifest::Object;
use bytes::Bytes;
use holdfast_backup_file::ReadAt;
use holdfast_backup_file::encryption::{
    CHUNK_BYTES, Cipher, HEADER_BYTES, Header, KeyError, KeySet, TAG_BYTES,
};
use holdfast_storage::level::FIRST_LEVEL;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{
    ClientConfigKey, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload,
    RetryConfig,
};
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

/// Chunks in one request. S3 needs at least 5 MiB in a part of an upload.
const REQUEST_CHUNKS: usize = 6;
/// S3 permits 10,000 parts. Those of larger files have more chunks.
const PARTS_MAX: u64 = 9_000;
/// The timeout of a request, unless `AWS_TIMEOUT` is set: a part at 100 kB/s.
const REQUEST_TIMEOUT: &str = "60s";
/// Manifests are read into memory. That of 100,000 idle tenants has a tenth of this.
const MESSAGE_BYTES_MAX: u64 = 512 << 20;
/// The first bytes of a message, with the version of the archive's format.
const MAGIC: &[u8] = b"HFARCH01";
/// Replaces it above the first format level, because 0.1.0 would ignore the levels in a manifest.
const MAGIC_WITH_LEVELS: &[u8] = b"HFARCH02";
/// The uploader tries again in its next round.
const RETRIES: usize = 3;

/// The object store with the backups, and their key.
pub struct Archive {
    pub(crate) store: Box<dyn ObjectStore>,
    pub(crate) key: Option<KeySet>,
    /// The path of a `file` URL. `store` then only reads, because it follows links.
    pub(crate) path: Option<PathBuf>,
    /// An outage begins after this many requests.
    #[cfg(test)]
    pub(crate) requests_left: parking_lot::Mutex<u64>,
}

/// The names directly below another.
pub(crate) struct Listing {
    pub(crate) directories: Vec<String>,
    pub(crate) files: BTreeMap<String, ObjectMeta>,
}

impl Archive {
    /// Reads the variables `AWS_*`. Sends no request, and creates nothing.
    ///
    /// # Errors
    /// [`ArchiveError::Url`], or [`ArchiveError::Store`] for the variables.
    pub fn open(url: &str, key: Option<KeySet>) -> Result<Archive, ArchiveError> {
        let store: Box<dyn ObjectStore> = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                let prefix = ObjectPath::parse(path).map_err(|_| ArchiveError::Url)?;
                Box::new(PrefixStore::new(LocalFileSystem::new(), prefix))
            }
            Some(("s3", place)) if !place.contains(['@', '?']) => {
                let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
                let prefix = ObjectPath::parse(prefix)
                    .ok()
                    .filter(|_| !bucket.is_empty());
                Box::new(PrefixStore::new(
                    s3(bucket).build()?,
                    prefix.ok_or(ArchiveError::Url)?,
                ))
            }
            _ => return Err(ArchiveError::Url),
        };
        Ok(Archive {
            store,
            key,
            path: url.strip_prefix("file://").map(PathBuf::from),
            #[cfg(test)]
            requests_left: u64::MAX.into(),
        })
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

    /// `""` lists the top.
    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, ArchiveError> {
        let found = self
            .store()?
            .list_with_delimiter(Some(&directory.into()))
            .await?;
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

    fn parts<'a>(&self, name: &str, file: &'a dyn ReadAt) -> io::Result<Parts<'a>> {
        let sealed = self.key.as_ref().map(|key| key.seal(name)).transpose()?;
        let (header, cipher) = sealed.unzip();
        Ok(Parts {
            file,
            length: file.length()?,
            offset: 0,
            header,
            cipher,
            hash: Sha256::new(),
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
            if !write_file(root, &name, &mut parts).await? {
                return Err(ArchiveError::object(&name, "it exists already"));
            }
        } else {
            put(store, &name.into(), &mut parts).await?;
        }
        (object.bytes, object.sha256) = (parts.stored_bytes, parts.hash.finalize().to_vec());
        Ok(object)
    }

    /// Writes an object to `out`, which must not be used unless the result is `Ok`.
    pub(crate) async fn download(
        &self,
        directory: &str,
        object: &Object,
        mut out: impl Write,
    ) -> Result<(), ArchiveError> {
        let (name, mut hash) = (object.name(directory), Sha256::new());
        let write = |bytes: &[u8]| {
            hash.update(bytes);
            out.write_all(bytes)
        };
        self.read(&name, object.bytes, write).await?;
        match hash.finalize()[..] == object.sha256 {
            true => Ok(()),
            false => Err(ArchiveError::object(
                &name,
                "its SHA-256 is not that in the manifest",
            )),
        }
    }

    /// Writes a message that no manifest lists, with a checksum. Returns `false` if the name exists.
    pub(crate) async fn create(
        &self,
        name: &str,
        message: &impl Message,
    ) -> Result<bool, ArchiveError> {
        self.create_at_level(name, message, FIRST_LEVEL).await
    }

    /// Like [`Archive::create`], for a message that needs a format level.
    pub(crate) async fn create_at_level(
        &self,
        name: &str,
        message: &impl Message,
        level: u32,
    ) -> Result<bool, ArchiveError> {
        let magic = if level > FIRST_LEVEL {
            MAGIC_WITH_LEVELS
        } else {
            MAGIC
        };
        let body = message.encode_to_vec();
        let bytes = [magic, &message_hash(name, &body), &body].concat();
        let (mut parts, mut all) = (self.parts(name, &bytes)?, Vec::<Bytes>::new());
        let store = self.store()?;
        if let Some(root) = self.path.clone() {
            return write_file(root, name, &mut parts).await;
        }
        while !parts.is_done() {
            all.extend(parts.next()?);
        }
        let (path, payload) = (name.into(), all.into_iter().collect());
        match store.put_opts(&path, payload, PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The inverse of [`Archive::create`], for an object of `bytes` bytes.
    pub(crate) async fn message<M: Message + Default>(
        &self,
        name: &str,
        bytes: u64,
    ) -> Result<M, ArchiveError> {
        let mut all = Vec::new();
        if bytes <= MESSAGE_BYTES_MAX {
            self.read(name, bytes, |read| all.write_all(read)).await?;
        }
        all.split_at_checked(MAGIC.len() + Sha256::output_size())
            .filter(|(header, body)| {
                let (magic, hash) = header.split_at(MAGIC.len());
                [MAGIC, MAGIC_WITH_LEVELS].contains(&magic) && hash == message_hash(name, body)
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
        let (path, invalid) = (name.into(), |reason| ArchiveError::object(name, reason));
        let (mut offset, mut cipher) = (0, None);
        while offset < bytes {
            let mut header = if offset == 0 { HEADER_BYTES } else { 0 };
            let wanted = header + REQUEST_CHUNKS * (CHUNK_BYTES + TAG_BYTES);
            let mut end = bytes.min(offset + wanted as u64);
            let mut read = match self.store()?.get_range(&path, offset..end).await {
                Ok(read) => Vec::from(read),
                Err(object_store::Error::NotFound { .. }) => return Err(invalid("it is missing")),
                // A range that begins behind the end has no error of its own.
                Err(error) => match self.store()?.head(&path).await {
                    Ok(found) if found.size < bytes => Vec::new(),
                    _ => return Err(error.into()),
                },
            };
            if read.len() as u64 != end - offset {
                return Err(invalid("it is truncated"));
            }
            if offset == 0 {
                let found = Header::parse(&read);
                header = found.as_ref().map_or(header, |found| found.bytes.len());
                cipher = self.cipher_of(name, found).await?;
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

    /// With a key, plain objects are refused: whoever can write to the store could forge them.
    async fn cipher_of(
        &self,
        name: &str,
        header: Option<Header>,
    ) -> Result<Option<Cipher>, ArchiveError> {
        let opened = match (&self.key, header) {
            (Some(keys), Some(header)) if header.envelope().is_some() => {
                let (keys, name) = (keys.clone(), name.to_owned());
                let opening = tokio::task::spawn_blocking(move || keys.open(&name, &header.bytes));
                opening.await.map_err(io::Error::other)?
            }
            (Some(keys), Some(header)) => keys.open(name, &header.bytes),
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

fn message_hash(name: &str, body: &[u8]) -> Vec<u8> {
    let hash = Sha256::new().chain_update(name).chain_update(body);
    hash.finalize().to_vec()
}

fn s3(bucket: &str) -> AmazonS3Builder {
    let retry = RetryConfig {
        max_retries: RETRIES,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    };
    let builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_retry(retry);
    match std::env::var_os("AWS_TIMEOUT") {
        Some(_) => builder,
        None => builder.with_config(
            AmazonS3ConfigKey::Client(ClientConfigKey::Timeout),
            REQUEST_TIMEOUT,
        ),
    }
}

/// Returns `false` if the name exists.
async fn write_file(
    root: PathBuf,
    name: &str,
    parts: &mut Parts<'_>,
) -> Result<bool, ArchiveError> {
    let mut file = blocking(name, move |name| NewFile::create(&root, name)).await?;
    while !parts.is_done() {
        let part = parts.next()?;
        file = blocking(name, move |_| file.append(&part)).await?;
    }
    blocking(name, move |_| file.finish()).await
}

async fn put(
    store: &dyn ObjectStore,
    path: &ObjectPath,
    parts: &mut Parts<'_>,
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
    parts: &mut Parts<'_>,
) -> Result<(), ArchiveError> {
    upload.put_part(first).await?;
    while !parts.is_done() {
        upload.put_part(parts.next()?).await?;
    }
    upload.complete().await?;
    Ok(())
}

/// Reads and encrypts a file, part by part.
struct Parts<'a> {
    file: &'a dyn ReadAt,
    /// Of the plaintext.
    hash: Sha256,
    stored_bytes: u64,
    length: u64,
    offset: u64,
    header: Option<Vec<u8>>,
    cipher: Option<Cipher>,
}

impl Parts<'_> {
    fn is_done(&self) -> bool {
        self.offset == self.length
    }

    fn next(&mut self) -> io::Result<PutPayload> {
        let mut part: Vec<Bytes> = self.header.take().map(Bytes::from).into_iter().collect();
        let chunks = self.length.div_ceil(PARTS_MAX * CHUNK_BYTES as u64);
        for _ in 0..chunks.max(REQUEST_CHUNKS as u64) {
            if self.is_done() {
                break;
            }
            let length = (self.length - self.offset).min(CHUNK_BYTES as u64) as usize;
            let mut chunk = Vec::with_capacity(length + TAG_BYTES);
            chunk.resize(length, 0);
            self.file.fill(&mut chunk, self.offset)?;
            self.offset += length as u64;
            self.hash.update(&chunk);
            if let Some(cipher) = &mut self.cipher {
                cipher.encrypt(&mut chunk, self.offset == self.length)?;
            }
            part.push(chunk.into());
        }
        self.stored_bytes += part.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        Ok(part.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_encrypted_object_comes_back_only_unchanged_with_its_name_and_key() {
        let directory = tempfile::tempdir().unwrap();
        let place = |name: &str| directory.path().join(name);
        let open = |digit: Option<&str>| {
            let key = digit.map(|digit| KeySet::parse(&digit.repeat(64)).unwrap());
            Archive::open(&format!("file://{}", directory.path().display()), key).unwrap()
        };
        let download = async |archive: &Archive, name: &str| {
            let (bytes, mut out) = (place(name).metadata().unwrap().len(), Vec::new());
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
            std::fs::write(place("plain"), &plain).unwrap();
            for writer in [&as_bucket, &archive] {
                object = writer.upload("chain", &plain).await.unwrap().name("chain");
                assert!(download(&archive, &object).await.as_ref() == Some(&plain));
            }
        }
        assert!(download(&open(Some("b")), &object).await.is_none());
        assert!(download(&open(None), &object).await.is_none());
        assert!(download(&archive, "plain").await.is_none());
        let mut sealed = std::fs::read(place(&object)).unwrap();
        std::fs::write(place("renamed"), &sealed).unwrap();
        assert!(download(&archive, "renamed").await.is_none());
        std::fs::write(
            place(&object),
            &sealed[..HEADER_BYTES + CHUNK_BYTES + TAG_BYTES],
        )
        .unwrap();
        assert!(download(&archive, &object).await.is_none());
        sealed[3 * CHUNK_BYTES] ^= 1;
        std::fs::write(place(&object), &sealed).unwrap();
        assert!(download(&archive, &object).await.is_none());
    }
}
