//! Writes one tenant as an etcd database, in one pass over its rows.

use crate::file::bolt::{BucketWriter, FileWriter};
use crate::file::buckets::{self, revision_key};
use crate::file::encryption::KeySet;
use crate::file::{platform, users};
use holdfast_proto::etcdserverpb::{AlarmMember, AlarmType};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_runtime::threads::CpuYielder;
use holdfast_state::{AlarmKind, RestoreError, ServingState, TenantImage, TenantRecords};
use holdfast_storage::backend::{ReadError, StoreView};
use holdfast_storage::level::first_release;
use holdfast_storage::{Revision, Row, TenantId};
use prost::Message;
use std::io::{self, Seek, Write};
use std::sync::Arc;

/// etcd 3.6 refuses a newer version, later ones upgrade it, and earlier ones ignore it.
const STORAGE_VERSION: &str = "3.6.0";

/// Why a backup was not written.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The file cannot be written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The rows cannot be read.
    #[error(transparent)]
    Rows(#[from] ReadError),
    /// The state records cannot be read.
    #[error(transparent)]
    Records(#[from] RestoreError),
    /// The view has no good copy of a tenant.
    #[error("tenant number {0} is in quarantine on this member; try another member")]
    Quarantined(TenantId),
}

/// Writes the database of `tenant` to the empty file `out`, without the checksum that follows it in
/// a snapshot. Returns its length in bytes. Only leases, users and roles are all in memory at once.
/// The database of `default` also lists the other tenants, and has their data if `keys` are given.
///
/// # Errors
/// [`ExportError`].
pub fn write(
    view: &StoreView,
    tenant: TenantId,
    cluster_id: u64,
    keys: Option<&KeySet>,
    out: impl Write + Seek,
) -> Result<u64, ExportError> {
    write_excluding(view, tenant, cluster_id, keys, &[], out)
}

/// Like [`write`]. The `excluded` other tenants are written as after a reset.
pub(crate) fn write_excluding(
    view: &StoreView,
    tenant: TenantId,
    cluster_id: u64,
    keys: Option<&KeySet>,
    excluded: &[TenantId],
    out: impl Write + Seek,
) -> Result<u64, ExportError> {
    if view.is_quarantined(tenant) {
        return Err(ExportError::Quarantined(tenant));
    }
    let view = Arc::new(view.clone());
    let image = TenantImage::of_store(&view, tenant, cluster_id)?;
    if image.serving() == ServingState::RollingBack {
        return Err(io::Error::other("the tenant is being rolled back").into());
    }
    let mut file = FileWriter::new(out);
    if tenant == TenantId::DEFAULT {
        platform::write(&mut file, &view, &image, keys, excluded)?;
    }
    Ok(write_database(&image, file)?)
}

/// Like [`write`], for a single tenant from any source.
///
/// # Errors
/// Those of `out`, and of the image's source.
pub fn write_image(image: &TenantImage, out: impl Write + Seek) -> io::Result<u64> {
    write_database(image, FileWriter::new(out))
}

fn write_database(image: &TenantImage, mut file: FileWriter<impl Write + Seek>) -> io::Result<u64> {
    let (records, origin) = (&image.records, &image.origin);
    let own = [
        (buckets::FORMAT, origin.level.into()),
        (buckets::CLUSTER_ID, origin.cluster_id),
        (buckets::OWNED_LEASES, records.has_owned_leases.into()),
        (buckets::REVISION, records.revision.unsigned_abs()),
    ];
    let mut own = Vec::from(own.map(|(key, n)| (key, n.to_be_bytes().to_vec())));
    own.push((buckets::RELEASE, first_release(origin.level).into()));
    if let Some(label) = &origin.label {
        own.push((buckets::TENANT_UID, label.uid.to_string().into()));
        own.push((buckets::TENANT_NAME, label.name.clone().into()));
        own.extend(label.is_archived.then(|| (buckets::ARCHIVED, vec![1])));
    }
    file.add_all(buckets::HOLDFAST, own)?;
    let revision = records.revision;
    let compacted = records.compacted.unwrap_or(1).max(1);
    write_records(&mut file, records)?;
    let mut writer = RowWriter::default();
    image.rows().read(&mut |row| writer.add(&mut file, row))?;
    // etcd derives its revision from the last row and the compaction; see `RowWriter::finish`.
    let is_implied = revision == writer.last_revision.max(compacted);
    writer.finish(&mut file, (!is_implied).then_some(revision))?;
    // Without members and a consistent index, an etcd also starts directly on the file.
    for name in [buckets::MEMBERS, buckets::MEMBERS_REMOVED, buckets::CLUSTER] {
        file.add(name, BucketWriter::default())?;
    }
    file.finish()
}

fn write_records<W: Write + Seek>(
    file: &mut FileWriter<W>,
    records: &TenantRecords,
) -> io::Result<()> {
    let mut meta = vec![(buckets::STORAGE_VERSION, STORAGE_VERSION.into())];
    if let Some(compacted) = records.compacted {
        // Rows that still wait for their removal stay in an etcd until its next compaction.
        let mut key = Vec::new();
        revision_key(Revision::first(compacted), false, &mut key);
        meta.push((buckets::SCHEDULED_COMPACTION, key.clone()));
        meta.push((buckets::FINISHED_COMPACTION, key));
    }
    file.add_all(buckets::META, meta)?;

    let (mut leases, mut owners) = (BucketWriter::default(), BucketWriter::default());
    let (mut sorted, mut yielder) = (Vec::from_iter(&records.leases), CpuYielder::default());
    sorted.sort_unstable_by_key(|(id, _)| id.to_be_bytes());
    for (id, record) in sorted {
        let lease = buckets::Lease {
            id: *id,
            ttl: record.ttl_secs,
            remaining_ttl: record.checkpoint_secs,
        };
        leases.put(file, &id.to_be_bytes(), &lease.encode_to_vec())?;
        if let Some(owner) = &record.owner {
            owners.put(file, &id.to_be_bytes(), owner.as_bytes())?;
        }
        yielder.tick();
    }
    file.add(buckets::LEASE, leases)?;
    file.add(buckets::LEASE_OWNERS, owners)?;

    let alarms = records.alarms.iter().map(|alarm| {
        let kind = match alarm.kind {
            AlarmKind::NoSpace => AlarmType::Nospace,
            AlarmKind::Corrupt => AlarmType::Corrupt,
        };
        let alarm = AlarmMember {
            member_id: alarm.member,
            alarm: kind.into(),
        };
        (alarm.encode_to_vec(), [])
    });
    file.add_all(buckets::ALARM, alarms)?;
    users::write(file, &records.auth)
}

/// Fills the buckets of rows and of their writers.
#[derive(Default)]
struct RowWriter {
    rows: BucketWriter,
    writers: BucketWriter,
    key: Vec<u8>,
    value: Vec<u8>,
    /// The caller that wrote the previous row. `writers` gets an element only when this changes.
    writer: u64,
    last_revision: i64,
    yielder: CpuYielder,
}

impl RowWriter {
    fn add<W: Write + Seek>(&mut self, file: &mut FileWriter<W>, row: Row) -> io::Result<()> {
        self.key.clear();
        self.value.clear();
        revision_key(row.revision, row.tombstone, &mut self.key);
        let message = KeyValue {
            key: row.key,
            create_revision: row.create_revision,
            mod_revision: if row.tombstone { 0 } else { row.revision.main },
            version: row.version,
            value: row.value,
            lease: row.lease,
        };
        message.encode(&mut self.value).map_err(io::Error::other)?;
        self.rows.put(file, &self.key, &self.value)?;
        if std::mem::replace(&mut self.writer, row.writer) != row.writer {
            self.writers
                .put(file, &self.key, &row.writer.to_be_bytes())?;
        }
        self.last_revision = row.revision.main;
        self.yielder.tick();
        Ok(())
    }

    /// etcd takes its revision from the last row. After the import of a prefix there may be none of
    /// `revision`, so it gets an empty one, as from `etcdutl snapshot restore --bump-revision`.
    fn finish<W: Write + Seek>(
        mut self,
        file: &mut FileWriter<W>,
        revision: Option<i64>,
    ) -> io::Result<()> {
        if let Some(revision) = revision {
            self.key.clear();
            revision_key(Revision::first(revision), false, &mut self.key);
            self.rows.put(file, &self.key, &[])?;
        }
        file.add(buckets::KEY, self.rows)?;
        file.add(buckets::WRITERS, self.writers)
    }
}
