//! Reads everything of an etcd database but its keys.

use crate::file::bolt::{Database, Element};
use crate::file::buckets::{self, ALARM, HOLDFAST, LEASE, LEASE_OWNERS, META, parse_revision_key};
use crate::file::elements::{SmallBucket, decode, number, small_bucket};
use crate::file::{BackupError, users};
use holdfast_proto::etcdserverpb::{AlarmMember, AlarmType};
use holdfast_state::{ALARMS_MAX, Alarm, AlarmKind, Origin, TenantLabel, TenantRecords};
use holdfast_storage::lease::{LeaseRecord, Owner};
use holdfast_storage::level::{LevelError, newest_level};

/// The small buckets of a database.
pub(crate) struct DatabaseMetadata {
    /// The tenant's records. Their revision is only the compacted one, because no row was read yet.
    pub(crate) records: TenantRecords,
    /// Whether a compaction was interrupted, which may have left gaps in the older rows.
    pub(crate) is_compacting: bool,
    /// Whether Holdfast wrote the file, and no etcd has changed it since.
    pub(crate) is_from_holdfast: bool,
    pub(crate) origin: Origin,
    /// The last entry of the log that the file contains.
    pub(crate) index: u64,
    pub(crate) version: String,
    pub(crate) members: usize,
    pub(crate) notes: Vec<String>,
}

impl DatabaseMetadata {
    pub(crate) fn read(database: &Database<'_>) -> Result<DatabaseMetadata, BackupError> {
        for name in [buckets::KEY, META] {
            if !database.buckets().contains_key(name.as_bytes()) {
                let text = format!("it is a bbolt file, but lacks etcd's bucket {name}");
                return Err(BackupError::Contents(text));
            }
        }
        let (meta, holdfast_bucket) = (
            small_bucket(database, META)?,
            small_bucket(database, HOLDFAST)?,
        );
        let consistent_index = number(META, &meta, buckets::CONSISTENT_INDEX)?;
        let members = (database.cursor(buckets::MEMBERS)).try_fold(0, |n, e| e.map(|_| n + 1))?;
        // An etcd keeps Holdfast's buckets, but does not update them. It always writes a consistent
        // index and its members, which shows that it has used the file.
        let is_from_holdfast =
            !holdfast_bucket.is_empty() && consistent_index.is_none() && members == 0;
        let holdfast_number = |key| match is_from_holdfast {
            true => number(HOLDFAST, &holdfast_bucket, key).map(Option::unwrap_or_default),
            false => Ok(0),
        };
        let release = holdfast_bucket.get(buckets::RELEASE.as_bytes());
        let release = release.map_or(&[][..], |element| &element.value);
        let level = match is_from_holdfast {
            true => LevelError::check_backup(holdfast_number(buckets::FORMAT)?, release)?,
            false => newest_level(),
        };
        let mut notes = Vec::new();
        if !is_from_holdfast && !holdfast_bucket.is_empty() {
            let note = "An etcd has changed this backup of Holdfast. Revocations, issuers, limits of users and roles, and the owners of leases are not restored. Any other tenants are as Holdfast saved them.";
            notes.push(note.to_owned());
        }
        let finished = compaction(&meta, buckets::FINISHED_COMPACTION)?;
        let compacted = compaction(&meta, buckets::SCHEDULED_COMPACTION)?.max(finished);
        let version = meta.get(buckets::STORAGE_VERSION.as_bytes());
        let version = version.map(|element| element.value.escape_ascii().to_string());
        Ok(DatabaseMetadata {
            records: TenantRecords {
                revision: compacted.unwrap_or(1).max(1),
                compacted,
                leases: leases(database, is_from_holdfast)?,
                has_owned_leases: holdfast_number(buckets::OWNED_LEASES)? != 0,
                alarms: alarms(database)?,
                auth: match is_from_holdfast {
                    true => users::read_holdfast_records(database)?,
                    false => users::read(database, &mut notes)?,
                },
            },
            is_compacting: compacted != finished,
            is_from_holdfast,
            origin: Origin {
                cluster_id: holdfast_number(buckets::CLUSTER_ID)?,
                level,
                label: label(&holdfast_bucket).filter(|_| is_from_holdfast),
                ..Origin::default()
            },
            index: consistent_index.unwrap_or(0),
            version: version.unwrap_or_default(),
            members,
            notes,
        })
    }
}

fn label(own: &SmallBucket) -> Option<TenantLabel> {
    let text = |key: &str| str::from_utf8(&own.get(key.as_bytes())?.value).ok();
    Some(TenantLabel {
        uid: holdfast_state::TenantUid::parse(text(buckets::TENANT_UID)?)?,
        name: text(buckets::TENANT_NAME)?.escape_debug().to_string(),
        is_archived: own.contains_key(buckets::ARCHIVED.as_bytes()),
    })
}

fn compaction(meta: &SmallBucket, key: &str) -> Result<Option<i64>, BackupError> {
    let parse = |element: &Element| {
        let main = parse_revision_key(&element.value).map(|(revision, _)| revision.main);
        main.ok_or_else(|| BackupError::record(META, element, format!("{key} is no revision")))
    };
    meta.get(key.as_bytes()).map(parse).transpose()
}

/// The leases, ordered by the bytes of their ids.
fn leases(
    database: &Database<'_>,
    is_from_holdfast: bool,
) -> Result<Vec<(i64, LeaseRecord)>, BackupError> {
    let mut leases = Vec::new();
    for element in database.cursor(LEASE) {
        let element = element?;
        let lease: buckets::Lease = decode(LEASE, &element, &element.value)?;
        if lease.id == 0 || element.key != lease.id.to_be_bytes()[..] {
            let reason = format!("lease {:x} has another key, or the id 0", lease.id);
            return Err(BackupError::record(LEASE, &element, reason));
        }
        leases.push((
            lease.id,
            LeaseRecord::nearest(lease.ttl, lease.remaining_ttl),
        ));
    }
    for element in is_from_holdfast
        .then(|| database.cursor(LEASE_OWNERS))
        .into_iter()
        .flatten()
    {
        let element = element?;
        let at = leases.binary_search_by(|(id, _)| id.to_be_bytes()[..].cmp(&element.key));
        let (Ok(at), Some(owner)) = (at, Owner::new(&element.value)) else {
            let reason = "an owner is invalid, or has no lease";
            return Err(BackupError::record(LEASE_OWNERS, &element, reason));
        };
        leases[at].1.owner = Some(owner);
    }
    Ok(leases)
}

fn alarms(database: &Database<'_>) -> Result<Vec<Alarm>, BackupError> {
    let mut alarms = Vec::new();
    for element in database.cursor(ALARM) {
        let element = element?;
        let alarm: AlarmMember = decode(ALARM, &element, &element.key)?;
        let kind = match alarm.alarm() {
            AlarmType::Nospace => AlarmKind::NoSpace,
            AlarmType::Corrupt => AlarmKind::Corrupt,
            // etcd stores any number that a client sends, and it has no effect.
            AlarmType::None => continue,
        };
        if alarms.len() == ALARMS_MAX {
            let reason = format!("there are more than {ALARMS_MAX} alarms");
            return Err(BackupError::record(ALARM, &element, reason));
        }
        let member = alarm.member_id;
        alarms.push(Alarm { member, kind });
    }
    Ok(alarms)
}
