//! A member's store as the source of images.

use super::{Origin, RowSource, RowVisitor, TenantImage, TenantLabel};
use crate::membership::stored_level;
use crate::records::error::RestoreError;
use crate::records::stored_tenant::StoredTenant;
use crate::records::tenant_records::TenantRecords;
use crate::records::timeline::Timeline;
use crate::transfer::rollback::{Rollback, staging_id};
use holdfast_storage::backend::StoreView;
use holdfast_storage::{Revision, TenantId};
use std::io;
use std::sync::Arc;

struct StoredRows {
    view: Arc<StoreView>,
    tenant: TenantId,
    is_rolling_back: bool,
}

impl StoredRows {
    fn scan(&self, owner: TenantId, visit: RowVisitor<'_>) -> io::Result<()> {
        let mut rows = self.view.scan(owner, Revision::first(0), i64::MAX);
        rows.try_for_each(|row| visit(row.map_err(io::Error::other)?))
    }
}

impl RowSource for StoredRows {
    fn read(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        self.scan(self.tenant, visit)
    }

    fn read_rollback_parts(&self, visit: RowVisitor<'_>) -> io::Result<()> {
        match self.is_rolling_back {
            true => self.scan(staging_id(self.tenant), visit),
            false => Ok(()),
        }
    }
}

impl TenantImage {
    /// A tenant in a view of the store of the cluster with this id.
    ///
    /// # Errors
    /// [`RestoreError::Read`], [`RestoreError::Record`].
    pub fn of_store(
        view: &Arc<StoreView>,
        id: TenantId,
        cluster_id: u64,
    ) -> Result<TenantImage, RestoreError> {
        let mut stored = TenantRecords::stored(view, id)?;
        let rollback = Rollback::running_in(view, id)?;
        let rows = StoredRows {
            view: view.clone(),
            tenant: id,
            is_rolling_back: rollback.is_some(),
        };
        stored.extend(rollback);
        let settings = StoredTenant::record(view, id)?;
        let is_archived = Timeline::read(view)?.id != 0;
        let origin = Origin {
            cluster_id,
            level: stored_level(view)?,
            label: settings.as_ref().map(|record| TenantLabel {
                uid: record.uid,
                name: record.name.clone(),
                is_archived,
            }),
            ..Origin::default()
        };
        let records = (TenantRecords::decode(&stored, id)?, &stored[..]);
        let mut image = TenantImage::unchecked(id, records, Arc::new(rows), origin)?;
        image.settings = settings.unwrap_or(image.settings);
        Ok(image)
    }
}
