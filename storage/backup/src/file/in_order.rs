//! Writes a database from its first byte to its last, so that it can be sent while it is written.
//!
//! The meta pages at the start of a bbolt file depend on all other pages. So the file is generated
//! twice. The first pass discards everything but the meta pages and the length. The second pass
//! sends those pages first. That is much faster than a temporary copy on disk.

use crate::file::encryption::KeySet;
use crate::file::write::{ExportError, write_excluding};
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;
use std::io::{self, Seek, SeekFrom, Write};

/// What must be known of a database before its first byte is sent.
pub struct Layout<'a> {
    view: &'a StoreView,
    tenant: TenantId,
    cluster_id: u64,
    keys: Option<&'a KeySet>,
    excluded: &'a [TenantId],
    first_pages: Vec<u8>,
    /// The length of the database.
    pub bytes: u64,
}

impl<'a> Layout<'a> {
    /// Reads all rows once. The arguments are those of [`crate::file::write`]. The `excluded` other
    /// tenants are written as after a reset.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn of(
        view: &'a StoreView,
        tenant: TenantId,
        cluster_id: u64,
        keys: Option<&'a KeySet>,
        excluded: &'a [TenantId],
    ) -> Result<Layout<'a>, ExportError> {
        let mut out = SequentialOutput {
            out: io::sink(),
            first_pages: &[],
            rewritten: None,
        };
        let bytes = write_excluding(view, tenant, cluster_id, keys, excluded, &mut out)?;
        let first_pages = out.rewritten.unwrap_or_default();
        Ok(Layout {
            view,
            tenant,
            cluster_id,
            keys,
            excluded,
            first_pages,
            bytes,
        })
    }

    /// Writes the same file as [`crate::file::write`], without seeking.
    ///
    /// # Errors
    /// [`ExportError`].
    pub fn write(&self, out: impl Write) -> Result<(), ExportError> {
        let mut out = SequentialOutput {
            out,
            first_pages: &self.first_pages,
            rewritten: None,
        };
        write_excluding(
            self.view,
            self.tenant,
            self.cluster_id,
            self.keys,
            self.excluded,
            &mut out,
        )?;
        match out.rewritten.as_ref() == Some(&self.first_pages) {
            true => Ok(()),
            false => Err(io::Error::other("the rows have changed between two passes").into()),
        }
    }
}

/// Adapts a stream to a writer that seeks only once, back to the first pages.
struct SequentialOutput<'a, W> {
    out: W,
    /// The final first pages, which are sent in place of the writer's placeholders.
    first_pages: &'a [u8],
    /// What was written after going back.
    rewritten: Option<Vec<u8>>,
}

impl<W: Write> Write for SequentialOutput<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(rewritten) = &mut self.rewritten {
            return rewritten.write(bytes);
        }
        if self.first_pages.is_empty() {
            return self.out.write(bytes);
        }
        let length = bytes.len().min(self.first_pages.len());
        let written = self.out.write(&self.first_pages[..length])?;
        self.first_pages = &self.first_pages[written..];
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W> Seek for SequentialOutput<'_, W> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        if to != SeekFrom::Start(0) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.rewritten = Some(Vec::new());
        Ok(0)
    }
}
