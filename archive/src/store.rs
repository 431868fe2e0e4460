//! Uploads, downloads, lists and deletes objects. Names are relative to the archive's URL.

use crate::ArchiveError;
use bytes::Bytes;
use holdfast_backup::ReadAt;
use holdfast_backup::encryption::{
    CHUNK_BYTES, Cipher, HEADER_BYTES, KeyError, KeyId, KeySet, TAG_BYTES,
};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::prefix::PrefixStore;
use object_store::{
    ClientConfigKey, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig,
};
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

/// Chunks in one request. S3 needs at least 5 MiB in a part of an upload.
const REQUEST_CHUNKS: usize = 6;
/// S3 permits 10,000 parts. Those of larger files have more chunks.
const PARTS_MAX: u64 = 9_000;
/// The timeout of a request, unless `AWS_TIMEOUT` is set: a part at 100 kB/s.
const REQUEST_TIMEOUT: &str = "60s";
/// The uploader has a back-off of its own.
const RETRIES: usize = 3;

/// The object store with the backups, and their key.
pub struct Archive {
    store: Box<dyn ObjectStore>,
    pub(crate) key: Option<KeySet>,
}

/// The names directly below another.
pub(crate) struct Listing {
    pub(crate) directories: Vec<String>,
    /// With their sizes.
    pub(crate) files: Vec<(String, u64)>,
}

impl Archive {
    /// Reads the key and the variables `AWS_*`. Sends no request, and creates nothing.
    ///
    /// # Errors
    /// [`ArchiveError::Url`], [`ArchiveError::Key`], or [`ArchiveError::Store`] for the variables.
    pub fn open(url: &str, key_file: Option<&Path>) -> Result<Archive, ArchiveError> {
        let store: Box<dyn ObjectStore> = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                let local = LocalFileSystem::new().with_fsync(true);
                let prefix = ObjectPath::parse(path).map_err(|_| ArchiveError::Url)?;
                Box::new(PrefixStore::new(local, prefix))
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
            key: key_file.map(KeySet::read).transpose()?,
        })
    }

    /// For a `file` URL, creates a cluster's directory so that only its owner can enter it.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn create_directory(url: &str, cluster: u64) -> io::Result<()> {
        let Some(path) = url.strip_prefix("file://") else {
            return Ok(());
        };
        let path = Path::new(path).join(crate::names::cluster(cluster));
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    /// `""` lists the top.
    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, ArchiveError> {
        let found = self
            .store
            .list_with_delimiter(Some(&directory.into()))
            .await?;
        let name = |path: &ObjectPath| path.filename().unwrap_or_default().to_owned();
        Ok(Listing {
            directories: found.common_prefixes.iter().map(name).collect(),
            files: found
                .objects
                .iter()
                .map(|file| (name(&file.location), file.size))
                .collect(),
        })
    }

    /// Deletes an object, if it exists.
    pub(crate) async fn delete(&self, name: &str) -> Result<(), ArchiveError> {
        match self.store.delete(&name.into()).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Uploads a file. The object appears when it is complete. One part is in memory at a time.
    pub(crate) async fn upload(&self, name: &str, file: &File) -> Result<(), ArchiveError> {
        let sealed = self.key.as_ref().map(|key| key.seal(name)).transpose()?;
        let (header, cipher) = sealed.unzip();
        let mut parts = Parts {
            file,
            length: file.length()?,
            offset: 0,
            header,
            cipher,
        };
        let first = parts.next()?;
        if parts.is_done() {
            self.store.put(&name.into(), first).await?;
            return Ok(());
        }
        let mut upload = self.store.put_multipart(&name.into()).await?;
        let uploaded = upload_parts(&mut *upload, first, &mut parts).await;
        if uploaded.is_err() {
            // The first error matters. Parts that stay are removed by a rule of the bucket.
            let _ = upload.abort().await;
        }
        uploaded
    }

    /// Writes an object of `bytes` bytes to `out`, decrypted.
    pub(crate) async fn download(
        &self,
        name: &str,
        bytes: u64,
        out: &mut File,
    ) -> Result<(), ArchiveError> {
        let (path, invalid) = (name.into(), |reason| ArchiveError::object(name, reason));
        let (mut offset, mut cipher) = (0, None);
        while offset < bytes {
            let header = if offset == 0 { HEADER_BYTES } else { 0 };
            let wanted = header + REQUEST_CHUNKS * (CHUNK_BYTES + TAG_BYTES);
            let end = bytes.min(offset + wanted as u64);
            let mut read = Vec::from(self.store.get_range(&path, offset..end).await?);
            if read.len() as u64 != end - offset {
                return Err(invalid("the object is shorter than it was listed"));
            }
            if offset == 0 {
                cipher = self.cipher_of(name, &read)?;
            }
            offset = end;
            let Some(cipher) = &mut cipher else {
                out.write_all(&read)?;
                continue;
            };
            let mut chunks = read[header..]
                .chunks_mut(CHUNK_BYTES + TAG_BYTES)
                .peekable();
            while let Some(chunk) = chunks.next() {
                let plain = cipher.decrypt(chunk, end == bytes && chunks.peek().is_none());
                let wrong = || {
                    invalid(
                        "cannot decrypt it: the key is another, or the object was changed or renamed",
                    )
                };
                out.write_all(plain.ok_or_else(wrong)?)?;
            }
        }
        Ok(())
    }

    /// With a key, plain objects are refused: whoever can write to the store could forge them.
    fn cipher_of(&self, name: &str, start: &[u8]) -> Result<Option<Cipher>, ArchiveError> {
        match (&self.key, KeyId::of_object(start)) {
            (Some(keys), _) => keys.open(name, start).map(Some),
            (None, Some(id)) => Err(KeyError::Missing(id)),
            (None, None) => Ok(None),
        }
        .map_err(|error| ArchiveError::object(name, error))
    }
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
    file: &'a File,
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
            if let Some(cipher) = &mut self.cipher {
                cipher.encrypt(&mut chunk, self.offset == self.length)?;
            }
            part.push(chunk.into());
        }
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
            let key = digit.map(|digit| {
                std::fs::write(place("key"), digit.repeat(64) + "\n").unwrap();
                place("key")
            });
            Archive::open(
                &format!("file://{}", directory.path().display()),
                key.as_deref(),
            )
            .unwrap()
        };
        let download = async |archive: &Archive, name: &str| {
            let (bytes, mut out) = (
                place(name).metadata().unwrap().len(),
                File::create(place("out")).unwrap(),
            );
            archive.download(name, bytes, &mut out).await.ok()?;
            Some(std::fs::read(place("out")).unwrap())
        };
        let archive = open(Some("a"));
        for length in [
            5,
            CHUNK_BYTES,
            REQUEST_CHUNKS * CHUNK_BYTES,
            2 * REQUEST_CHUNKS * CHUNK_BYTES + 1,
        ] {
            let plain: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            std::fs::write(place("plain"), &plain).unwrap();
            archive
                .upload("object", &File::open(place("plain")).unwrap())
                .await
                .unwrap();
            assert!(download(&archive, "object").await == Some(plain));
        }
        assert!(download(&open(Some("b")), "object").await.is_none());
        assert!(download(&open(None), "object").await.is_none());
        assert!(download(&archive, "plain").await.is_none());
        let mut sealed = std::fs::read(place("object")).unwrap();
        std::fs::write(place("renamed"), &sealed).unwrap();
        assert!(download(&archive, "renamed").await.is_none());
        std::fs::write(
            place("object"),
            &sealed[..HEADER_BYTES + CHUNK_BYTES + TAG_BYTES],
        )
        .unwrap();
        assert!(download(&archive, "object").await.is_none());
        sealed[3 * CHUNK_BYTES] ^= 1;
        std::fs::write(place("object"), &sealed).unwrap();
        assert!(download(&archive, "object").await.is_none());
    }
}
