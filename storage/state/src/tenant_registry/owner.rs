//! The owner in a tenant's record.

use bytes::Bytes;
use holdfast_runtime::codec::{ByteReader, ByteWriter, FormatError};
use std::fmt;
use std::sync::Arc;

/// It fits `namespace/name` of any Kubernetes object: 63 + 1 + 253 bytes.
const NAME_BYTES_MAX: usize = 512;
/// Each member keeps the data of all tenants in memory.
const DATA_BYTES_MAX: usize = 32 << 10;

/// For whom the platform has created a tenant. The cluster only stores it, so that a controller can
/// rebuild its own state from the cluster or its backup. It grants no access.
#[derive(Clone, PartialEq, Eq)]
pub struct TenantOwner {
    name: String,
    data: Bytes,
}

/// The name or the data of a [`TenantOwner`] is out of bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "etcdserver: a tenant's owner needs a name of 1 to {NAME_BYTES_MAX} printable ASCII characters, and can have {DATA_BYTES_MAX} bytes of data"
)]
pub struct InvalidOwner;

impl TenantOwner {
    /// Copies both parts, so that the registry does not keep a larger buffer in memory.
    ///
    /// # Errors
    /// [`InvalidOwner`].
    pub fn new(name: &str, data: &[u8]) -> Result<Arc<TenantOwner>, InvalidOwner> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| matches!(byte, b' '..=b'~'))
            && data.len() <= DATA_BYTES_MAX;
        if !is_valid {
            return Err(InvalidOwner);
        }
        Ok(Arc::new(TenantOwner {
            name: name.to_owned(),
            data: Bytes::copy_from_slice(data),
        }))
    }

    /// A name for people, such as `namespace/name`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Opaque data. It may be secret, so it must not reach a log or an audit record.
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_blob_u16(self.name.as_bytes());
        out.put_blob_u16(&self.data);
    }

    pub(crate) fn decode(value: &mut Bytes) -> Result<Arc<TenantOwner>, FormatError> {
        let (name, data) = (value.take_blob_u16()?, value.take_blob_u16()?);
        let name = std::str::from_utf8(&name).ok();
        name.and_then(|name| TenantOwner::new(name, &data).ok())
            .ok_or(FormatError::Invalid("owner"))
    }
}

impl fmt::Debug for TenantOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TenantOwner")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
