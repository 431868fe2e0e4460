//! Writes a tenant's next full backup or increment to a temporary file. The file and its
//! description for the manifest come from one [`Moment`], so they always agree.

use super::leader_context::LeaderContext;
use super::marks::{Interval, Marks, backed_up};
use super::readings::Reading;
use super::records::{RecordHashes, write_records};
use super::spool::{SavedRows, scan_rows};
use crate::continuous::clock::{Period, Stamp};
use crate::continuous::file::{PartItem, PartWriter};
use crate::continuous::{ArchiveError, Part};
use crate::file::TemporaryFile;
use holdfast_state::{Cut, Outline, StoredTenant, TenantUid, Trail};
use holdfast_storage::TenantId;
use holdfast_storage::backend::StoreView;
use std::sync::Arc;

/// A file that waits for its upload.
pub(super) struct CapturedPart {
    /// `None` if nothing has changed.
    pub(super) file: Option<TemporaryFile>,
    pub(super) part: Part,
    pub(super) records: RecordHashes,
    /// The seconds since the part before it that cannot be restored.
    pub(super) gaps: Vec<Period>,
}

/// What is backed up: a tenant, or without a UID the registry.
#[derive(Clone)]
pub(super) struct BackupSource {
    pub(super) shared: Arc<LeaderContext>,
    pub(super) id: TenantId,
    pub(super) uid: Option<TenantUid>,
    /// The state records of the last part. `None` until this leader has compared that part with its
    /// store.
    pub(super) records: Option<RecordHashes>,
}

/// All that a member has of a tenant at one cut of the journal.
pub(super) struct Moment {
    pub(super) cut: Cut,
    time: Stamp,
    view: StoreView,
    saved: SavedRows,
    trail: Trail,
    /// The readings since the last part, with the stamps of the manifest.
    readings: Vec<Reading>,
}

impl Moment {
    /// Whether the tenant was removed, or has moved away.
    pub(super) fn has_departed(&self) -> bool {
        !self.trail.latest().is_present && !self.trail.steps.is_empty()
    }

    /// The time just before the first reading without the tenant, or else that of this moment.
    fn departed_at(&self) -> Stamp {
        let steps = self.trail.steps.iter().rev();
        let first = steps.take_while(|it| !it.outline.is_present).last();
        let is_after = |it: &&Reading| first.is_some_and(|step| step.cut.number <= it.cut.number);
        let found = self.readings.iter().find(is_after);
        found.map_or(self.time, |reading| reading.time - 1)
    }
}

impl BackupSource {
    /// The present moment, for the part that follows `last`.
    pub(super) fn moment(&self, last: &Part) -> Result<Moment, ArchiveError> {
        let uploader = &self.shared.uploader;
        // The spool's lock is held while the view is taken, so that each row is in one of the two.
        let spool = uploader.spool(self.id);
        let mut spool = spool.lock();
        let (cut, view, trail) = uploader.tenants.cut_with_view(self.id);
        let mut readings = self.shared.readings_after(last.until);
        readings.retain(|reading| reading.cut.number < cut.number);
        if self.shared.is_outdated() {
            return Err(ArchiveError::Conflict("the tenant was replaced"));
        }
        Ok(Moment {
            time: self.shared.now().max(last.until),
            saved: spool.saved(),
            cut,
            view,
            trail,
            readings,
        })
    }

    /// The full backup of the tenant as it was created, if the journal has that state, and `last`
    /// is of no other life of it in this cluster.
    pub(super) fn creation(&self, last: &Part) -> Result<Option<CapturedPart>, ArchiveError> {
        let uploader = &self.shared.uploader;
        let first = {
            let mut journal = uploader.tenants.journal();
            let trail = journal.trail(self.id);
            let first = trail.steps.front().filter(|_| trail.is_from_creation);
            first.cloned().zip(trail.present_since())
        };
        let is_new = |it: &Outline| it.is_importing || (it.revision == 1 && last.id == 0);
        let Some((first, present_since)) = first.filter(|(step, _)| is_new(&step.outline)) else {
            return Ok(None);
        };
        // Without an earlier reading, the creation may have been replayed from long ago.
        if !uploader.readings.lock().has_one_before(present_since) {
            return Ok(None);
        }
        // The tenant had this state before the first reading that finds it.
        let readings = self.shared.readings_after(last.until);
        let found = readings.iter().find(|it| it.cut.number >= present_since);
        let time = found.map_or_else(|| self.shared.now(), |reading| reading.time);
        let mut part = Part::of(backed_up(first.outline), (time - 1).max(last.until));
        part.index = first.cut.index;
        let changes = first.records.iter().flat_map(|all| all.iter());
        let all = changes.filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
        let mut writer = PartWriter::create(&uploader.options.directory)?;
        // Later changes may have the number of the same cut.
        let records = (all.collect(), first.cut.number - 1);
        let records = write_records(records, None, &mut part, &mut writer)?;
        writer.add(&PartItem::of_mark(part.own_mark()))?;
        Ok(Some(CapturedPart {
            file: Some(writer.finish()?),
            part,
            records,
            gaps: Vec::new(),
        }))
    }

    /// The increment from `last` to `moment`. `None` if rows are missing for that.
    pub(super) fn increment(
        &self,
        last: &Part,
        moment: &Moment,
    ) -> Result<Option<CapturedPart>, ArchiveError> {
        let interval = Interval::new(&moment.trail, last, self.shared.index_of(last));
        let mut part = if moment.has_departed() {
            Part::of(interval.last_served(), moment.departed_at().max(last.until))
        } else {
            self.describe(last, moment)?
        };
        let complete_after = moment.saved.complete_after;
        let has_rows = part.revision == last.revision
            || last.revision >= complete_after.max(moment.trail.compacted_before);
        let is_known = interval.is_complete() || (continues(last, &part) && !moment.has_departed());
        if !has_rows || !is_known || part.revision < last.revision {
            return Ok(None);
        }
        let mut writer = PartWriter::create(&self.shared.uploader.options.directory)?;
        if !self.write_new_rows(moment, &interval, (last, &mut part), &mut writer)? {
            return Ok(None);
        }
        part.records_hash = last.records_hash;
        let records = if moment.has_departed() {
            // The store may have dropped the records.
            let changes = interval.served_changes();
            part.records_hash ^= u64::from(!changes.is_empty());
            for (key, value) in changes {
                writer.add(&PartItem::of_record(key, value))?;
            }
            RecordHashes::default()
        } else {
            self.write_changed_records(moment, &mut part, &mut writer)?
        };
        let revisions = last.revision..=part.revision;
        let marks = interval.marks(&moment.readings, &part, revisions, true);
        let state = |part: &Part| (part.outline(), part.records_hash);
        let has_changed = marks.has_changes || state(&part) != state(last);
        let mut captured = finish(writer, part, records, marks)?;
        if !has_changed {
            captured.file = None;
            captured.gaps = Vec::new();
        }
        Ok(Some(captured))
    }

    /// The full backup of `moment`. `last` is the last part of the previous chain, if it has an id.
    pub(super) fn full(&self, last: &Part, moment: &Moment) -> Result<CapturedPart, ArchiveError> {
        let mut part = self.describe(last, moment)?;
        let mut writer = PartWriter::create(&self.shared.uploader.options.directory)?;
        scan_rows(&moment.view, self.id, (0, part.revision), |row| {
            Ok(writer.add(&PartItem::of_row(row)).map(|()| true)?)
        })?;
        let all = StoredTenant::records(&moment.view, self.id)?;
        let records = write_records((all, moment.cut.number), None, &mut part, &mut writer)?;
        let last = if last.id == 0 { &part } else { last };
        let interval = Interval::new(&moment.trail, last, self.shared.index_of(last));
        let revisions = last.revision.max(part.compacted)..=part.revision;
        let marks = interval.marks(&moment.readings, &part, revisions, false);
        finish(writer, part, records, marks)
    }

    /// Describes the tenant's stored state, as the part that follows `last`.
    fn describe(&self, last: &Part, moment: &Moment) -> Result<Part, ArchiveError> {
        if moment.view.is_quarantined(self.id) {
            let tenant = self.shared.uploader.tenants.get(self.id);
            let name = tenant.map_or(self.id.to_string(), |it| it.name().to_string());
            return Err(ArchiveError::NoGoodCopy(name));
        }
        let stored = StoredTenant::read(&moment.view, self.id)?;
        if stored.uid != self.uid || moment.has_departed() {
            return Err(ArchiveError::Conflict("the tenant was removed or replaced"));
        }
        // If the tenant had data, as in a rollback, its last backup stays the newest until the end.
        let served = || Interval::new(&moment.trail, last, last.index).last_served();
        if stored.is_importing && (last.revision > 1 || served().revision > 1) {
            let replaced = self.uid.map(|uid| (uid.to_string(), moment.time));
            self.shared.replaced_at.lock().extend(replaced);
            return Err(ArchiveError::Conflict("the tenant is being replaced"));
        }
        Ok(Part {
            index: moment.cut.index,
            ..Part::of(backed_up(stored.outline()), moment.time)
        })
    }

    /// Writes the rows after `last`, and notes in `part` which revisions were skipped. Returns
    /// `false` if a revision has no row although no import or rollback explains that.
    fn write_new_rows(
        &self,
        moment: &Moment,
        interval: &Interval<'_>,
        (last, part): (&Part, &mut Part),
        writer: &mut PartWriter,
    ) -> Result<bool, ArchiveError> {
        let breaks = interval.breaks();
        let mut previous = last.revision;
        let mut is_whole = true;
        let mut check = |revision: i64| {
            let mut all = breaks.iter().map(|(revisions, _)| revisions);
            while is_whole && previous + 1 < revision {
                let explaining = all.find(|it| it.contains(&previous) && *it.end() > previous);
                is_whole = explaining.is_some();
                previous = explaining.map_or(previous, |it| *it.end());
            }
            previous = revision;
        };
        let source = (&moment.view, self.id);
        let revisions = (last.revision, part.revision);
        moment.saved.read(source, revisions, |row| {
            check(row.revision.main);
            writer.add(&PartItem::of_row(row))
        })?;
        check(part.revision + 1);
        part.skipped = breaks.into_iter().map(|(_, skipped)| skipped).collect();
        part.skipped.retain(|it| it.before <= part.revision);
        Ok(is_whole)
    }

    fn write_changed_records(
        &self,
        moment: &Moment,
        part: &mut Part,
        writer: &mut PartWriter,
    ) -> Result<RecordHashes, ArchiveError> {
        let known = self.records.as_ref();
        if let Some(known) = known.filter(|known| known.cut >= moment.trail.records_cut) {
            return Ok(known.clone());
        }
        let all = StoredTenant::records(&moment.view, self.id)?;
        Ok(write_records(
            (all, moment.cut.number),
            known,
            part,
            writer,
        )?)
    }
}

fn finish(
    mut writer: PartWriter,
    part: Part,
    records: RecordHashes,
    marks: Marks,
) -> Result<CapturedPart, ArchiveError> {
    marks.items.iter().try_for_each(|item| writer.add(item))?;
    Ok(CapturedPart {
        file: Some(writer.finish()?),
        part,
        records,
        gaps: marks.gaps,
    })
}

/// Whether no import can have ended between two parts. An import begins at revision 1, and its rows
/// before the compaction are no history.
fn continues(last: &Part, next: &Part) -> bool {
    last.is_importing == next.is_importing && !(last.revision == 1 && next.compacted > 1)
}
