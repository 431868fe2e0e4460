//! Reads rows by their revisions: from the cache, the staged changes or the engine.

use super::Store;
use super::engine::Engine;
use super::errors::{Damage, ReadError};
use super::record;
use super::staged::{Lookup, StagedRead};
use crate::types::{Revision, Row, TenantId};

/// So many rows are looked up under one lock.
const BATCH_ROWS: usize = 256;

/// Whether a read uses the cache of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// The rows may well be read again soon.
    Use,
    /// They are many, or will not be read again. Short ones share their allocations, so a few of
    /// them must not be kept for long.
    Bypass,
}

impl Store {
    /// Reads one row.
    ///
    /// # Errors
    /// [`ReadError`] if the row cannot be read or is invalid.
    pub fn get(&self, tenant: TenantId, revision: Revision) -> Result<Option<Row>, ReadError> {
        let generation = self.staged.generation();
        if let Some(row) = self.cache.get(generation, tenant, revision) {
            return Ok(Some(row));
        }
        let engine = match self.staged.find(tenant, revision) {
            StagedRead::Row(row) => return Ok(row),
            StagedRead::FromEngine(engine) => engine,
        };
        let mut found = None;
        self.read_stored::<ReadError>(&engine, tenant, &[revision], Caching::Use, |_, row| {
            found = Some(row);
            Ok(())
        })?;
        Ok(found)
    }

    /// Visits those rows of `revisions` that exist, with their positions, in the order in which they
    /// are cheapest to read. Up to 256 rows are of the same contents, even if [`Store::install`]
    /// replaces them meanwhile.
    ///
    /// # Errors
    /// As [`Store::get`], and the first error of `visit`.
    pub fn read<E: From<ReadError>>(
        &self,
        tenant: TenantId,
        revisions: &[Revision],
        caching: Caching,
        mut visit: impl FnMut(usize, Row) -> Result<(), E>,
    ) -> Result<(), E> {
        // The files are in the order of revisions. This tuple has no padding.
        let order = (0_u32..).zip(revisions);
        let mut order = Vec::from_iter(order.map(|(position, it)| (it.main, it.sub, position)));
        order.sort_unstable_by_key(|&(main, sub, _)| i128::from(main) << 32 | i128::from(sub));
        for batch in order.chunks(BATCH_ROWS) {
            let revisions = batch.iter().map(|&(main, sub, _)| Revision { main, sub });
            let revisions = Vec::from_iter(revisions);
            let (lookups, engine) = self.look_up(tenant, &revisions, caching);
            let (mut stored, mut positions) = (Vec::new(), Vec::new());
            for ((lookup, revision), &(.., position)) in
                lookups.into_iter().zip(revisions).zip(batch)
            {
                match lookup {
                    Lookup::Found(row) => visit(position as usize, row)?,
                    Lookup::Dropped => {}
                    // Since the lookup, the row may have moved from staged to the engine, never
                    // back.
                    Lookup::Absent => {
                        stored.push(revision);
                        positions.push(position as usize);
                    }
                }
            }
            if !stored.is_empty() {
                self.read_stored(&engine, tenant, &stored, caching, |at, row| {
                    visit(positions[at], row)
                })?;
            }
        }
        Ok(())
    }

    /// What the memory has of each row, and the engine that belongs to it.
    fn look_up(
        &self,
        tenant: TenantId,
        revisions: &[Revision],
        caching: Caching,
    ) -> (Vec<Lookup>, Engine) {
        loop {
            let generation = self.staged.generation();
            let mut lookups = Vec::from_iter(revisions.iter().map(|_| Lookup::Absent));
            if caching == Caching::Use {
                self.cache
                    .find_many(generation, tenant, revisions, &mut lookups);
            }
            let engine = self.staged.find_many(tenant, revisions, &mut lookups);
            // Otherwise the rows from the cache are of replaced contents.
            if engine.generation() == generation {
                return (lookups, engine);
            }
        }
    }

    fn read_stored<E: From<ReadError>>(
        &self,
        engine: &Engine,
        tenant: TenantId,
        revisions: &[Revision],
        caching: Caching,
        mut visit: impl FnMut(usize, Row) -> Result<(), E>,
    ) -> Result<(), E> {
        let share = caching == Caching::Bypass;
        engine.read(tenant, revisions, share, |position, record| {
            let revision = revisions[position];
            let row = record::decode_sharing(revision, &record)
                .map_err(|reason| ReadError::from(Damage::of_row(tenant, revision, reason)))?;
            if caching == Caching::Use {
                self.cache
                    .insert(engine.generation(), tenant, revision, record);
            }
            visit(position, row)
        })
    }
}
