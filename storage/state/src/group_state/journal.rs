//! Remembers the recent states of all tenants for the continuous backup.
//!
//! The store keeps the history of keys, but only the present users, leases and other state records.
//! So the journal notes how those change, together with the revision. A *cut* is a numbered moment
//! between two stagings of changes. All changes of a tenant between two cuts form one [`Step`], so
//! the journal knows each tenant's whole state at each cut. It is only in memory.

use crate::records::record_key;
use crate::records::stored_tenant::{Outline, StoredTenant, tenant_of_backed_up_record};
use crate::tenant_registry::{REGISTRY_ID, TenantRecord, registry_record_tenant};
use bytes::Bytes;
use holdfast_storage::backend::Store;
use holdfast_storage::{Change, LogPosition, RecordKind, TenantId};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

/// What a changed record takes in memory beside its key and value.
const RECORD_OVERHEAD_BYTES: usize = 128;

/// New values of state records by their keys, and `None` for deleted ones.
pub type RecordChanges = BTreeMap<Bytes, Option<Bytes>>;

/// A moment between two stagings of changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cut {
    /// The steps with this number or a lower one precede it.
    pub number: u64,
    /// The index of the last applied log entry.
    pub index: u64,
}

/// The last cut before the first entry of a term.
#[derive(Clone, Copy, Debug, Default)]
pub struct TermStart {
    /// That cut.
    pub cut: Cut,
    /// The term of the entry before it.
    pub previous_term: u64,
}

/// The changes of one tenant between two cuts.
#[derive(Clone, Debug)]
pub struct Step {
    /// The first cut after it, and the index of the last entry that may belong to it.
    pub cut: Cut,
    /// The state afterwards.
    pub outline: Outline,
    /// Whether it creates or removes the tenant, begins or ends an import, or skips revisions. Such
    /// a step has no other entry, so that the states before and after it are known.
    pub is_turn: bool,
    /// `None` if no record has changed.
    pub records: Option<Arc<RecordChanges>>,
}

/// What the journal knows of one tenant.
#[derive(Clone, Debug, Default)]
pub struct Trail {
    /// The state before the first step.
    pub base: Outline,
    /// The oldest first.
    pub steps: VecDeque<Step>,
    /// The state at earlier cuts is unknown.
    pub first_cut: u64,
    /// The steps have all changes of records and all turns after this log index.
    pub complete_after: u64,
    /// No record has changed after this cut.
    pub records_cut: u64,
    /// Whether the first step has created the tenant.
    pub is_from_creation: bool,
    /// The backup needs no row of this revision or an earlier one.
    pub released_revision: i64,
    /// Rows up to this revision may have been dropped before the trail began.
    pub compacted_before: i64,
    /// The tenant's last record in the registry, if a step has changed it.
    pub record: Option<Arc<TenantRecord>>,
    bytes: usize,
}

impl Trail {
    /// The present state.
    pub fn latest(&self) -> Outline {
        self.steps.back().map_or(self.base, |step| step.outline)
    }

    /// The first cut at which the tenant was present. `None` for the copy of a move that has not
    /// arrived.
    pub fn present_since(&self) -> Option<u64> {
        let step = self.steps.iter().find(|it| it.outline.is_present);
        let of_step = step.map(|it| it.cut.number);
        self.base.is_present.then_some(self.first_cut).or(of_step)
    }

    fn add(&mut self, cut: Cut, outline: Outline, records: RecordChanges) {
        let before = self.latest();
        let is_turn = outline.compacted > before.revision
            || (outline.is_importing, outline.is_present)
                != (before.is_importing, before.is_present);
        let is_open = |step: &mut Step| step.cut.number == cut.number && !step.is_turn && !is_turn;
        let mut changed = self.steps.pop_back_if(is_open).map_or_else(
            || {
                self.bytes += size_of::<Step>();
                None
            },
            |open| open.records,
        );
        for (key, value) in records {
            self.records_cut = cut.number;
            self.bytes += record_bytes(&key, &value);
            let all = Arc::make_mut(changed.get_or_insert_default());
            if let Some(replaced) = all.insert(key.clone(), value) {
                self.bytes -= record_bytes(&key, &replaced);
            }
        }
        self.steps.push_back(Step {
            cut,
            outline,
            is_turn,
            records: changed,
        });
    }

    /// Removes the first step if it precedes `cut`.
    fn remove_first(&mut self, cut: Cut) -> Option<Outline> {
        let step = self.steps.pop_front_if(|it| it.cut.number <= cut.number)?;
        let records = step.records.iter().flat_map(|all| all.iter());
        self.bytes -= size_of::<Step>() + records.map(|(k, v)| record_bytes(k, v)).sum::<usize>();
        if step.is_turn || step.records.is_some() {
            self.complete_after = self.complete_after.max(step.cut.index.min(cut.index));
        }
        self.base = step.outline;
        self.first_cut = step.cut.number;
        self.is_from_creation = false;
        Some(step.outline)
    }
}

fn record_bytes(key: &Bytes, value: &Option<Bytes>) -> usize {
    RECORD_OVERHEAD_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
}

/// The trails of all tenants.
pub struct Journal {
    store: Arc<Store>,
    /// The number of the next cut.
    next_cut: u64,
    trails: HashMap<TenantId, Trail>,
    /// The first cut at which the state of a tenant without a trail is known, unless `forgotten`
    /// has a later one.
    known_since: Cut,
    forgotten: HashMap<TenantId, Cut>,
    /// The term of the last entry.
    term: u64,
    term_start: TermStart,
    /// The tenants of the queued commands that are noted, and that the store is getting.
    pub(super) staging: Vec<TenantId>,
}

impl Journal {
    pub(crate) fn new(store: Arc<Store>) -> Journal {
        let LogPosition { index, term } = store.staged_position();
        Journal {
            store,
            next_cut: 1,
            trails: HashMap::new(),
            known_since: Cut { number: 0, index },
            forgotten: HashMap::new(),
            term,
            term_start: TermStart::default(),
            staging: Vec::new(),
        }
    }

    /// Ends the present step of each tenant.
    pub fn cut(&mut self) -> Cut {
        self.next_cut += 1;
        Cut {
            number: self.next_cut - 1,
            index: self.store.staged_position().index,
        }
    }

    /// Where a term begins, if it is that of the last entry or a later one.
    pub fn start_of(&mut self, term: u64) -> Option<TermStart> {
        if term > self.term {
            let cut = self.cut();
            let previous_term = self.term;
            return Some(TermStart { cut, previous_term });
        }
        (term == self.term).then_some(self.term_start)
    }

    /// The trail of a tenant, which begins now if there is none.
    pub fn trail(&mut self, id: TenantId) -> &Trail {
        self.trail_mut(id)
    }

    fn trail_mut(&mut self, id: TenantId) -> &mut Trail {
        self.trails.entry(id).or_insert_with(|| {
            let since = self.forgotten.remove(&id).unwrap_or(self.known_since);
            let Ok(stored) = StoredTenant::read(&self.store.view(), id) else {
                // The backup then finds no state that it could use, and begins a new chain.
                return Trail {
                    first_cut: u64::MAX,
                    complete_after: u64::MAX,
                    compacted_before: i64::MAX,
                    ..Trail::default()
                };
            };
            let is_present = stored.uid.is_some() || id == REGISTRY_ID;
            Trail {
                base: Outline {
                    is_present,
                    ..stored.outline()
                },
                first_cut: since.number,
                complete_after: since.index,
                records_cut: since.number,
                is_from_creation: !is_present,
                released_revision: stored.revision,
                compacted_before: stored.compacted,
                ..Trail::default()
            }
        })
    }

    /// The tenants that are not present, and whose last steps are not released.
    pub fn absent(&self) -> Vec<(TenantId, Arc<TenantRecord>)> {
        let all = self.trails.iter();
        let gone = all.filter(|(_, it)| !it.latest().is_present && !it.steps.is_empty());
        gone.filter_map(|(id, it)| Some((*id, it.record.clone()?)))
            .collect()
    }

    /// Drops a tenant's steps up to a cut, because the archive has them, and rows up to `revision`.
    pub fn release(&mut self, id: TenantId, cut: Cut, revision: i64) {
        if let Some(trail) = self.trails.get_mut(&id) {
            while trail.remove_first(cut).is_some() {}
            trail.released_revision = revision;
        }
    }

    /// Drops the steps of all tenants up to a cut. Only a finished import has a backup.
    pub fn release_all(&mut self, cut: Cut) {
        for trail in self.trails.values_mut() {
            while let Some(outline) = trail.remove_first(cut) {
                if !outline.is_importing {
                    trail.released_revision = outline.revision;
                }
            }
        }
    }

    /// Drops the oldest steps of the largest trails until all have at most `bytes_max`.
    pub fn trim(&mut self, bytes_max: usize) {
        let cut = self.cut();
        let trails = &mut self.trails;
        trails.retain(|_, trail| trail.base.is_present || !trail.steps.is_empty());
        while trails.values().map(|it| it.bytes).sum::<usize>() > bytes_max
            && let Some(largest) = trails.values_mut().max_by_key(|it| it.bytes)
        {
            let target = largest.bytes / 2;
            while largest.bytes > target && largest.remove_first(cut).is_some() {}
        }
    }

    /// The revision up to which the backup needs no rows of a tenant. `None` if it needs none.
    pub fn released_revision(&self, id: TenantId) -> Option<i64> {
        Some(self.trails.get(&id)?.released_revision)
    }

    /// Forgets the earlier states of one tenant or all, because they are replaced or in doubt.
    pub fn forget(&mut self, tenant: Option<TenantId>, index: u64) {
        self.cut();
        let number = self.next_cut;
        if let Some(id) = tenant {
            self.trails.remove(&id);
            self.forgotten.insert(id, Cut { number, index });
        } else {
            (self.trails, self.forgotten) = Default::default();
            self.known_since = Cut { number, index };
        }
    }

    /// Notes the changes of an entry, or without a `position` those of a queued command. The store
    /// must get them next.
    pub(crate) fn note(&mut self, position: Option<LogPosition>, changes: &[Change]) {
        if let Some(LogPosition { term, .. }) = position.filter(|it| it.term > self.term) {
            self.term_start = self.start_of(term).unwrap_or_default();
            self.term = term;
        }
        let mut changed = BTreeMap::<TenantId, (Outline, RecordChanges)>::new();
        for change in changes {
            let (key, value) = match change {
                Change::PutMeta(key, value) => (key, Some(value)),
                Change::DropMeta(key) => (key, None),
                _ => continue,
            };
            if let Some(id) = tenant_of_backed_up_record(change) {
                // A copy, because the value may be a slice of a large entry.
                let value = value.map(|value| Bytes::copy_from_slice(value));
                self.open(id, &mut changed).1.insert(key.clone(), value);
            }
            self.note_outline(key, value, &mut changed);
        }
        // A view of the present log position may lack a queued command.
        let next_index = || self.store.staged_position().index + 1;
        let cut = Cut {
            number: self.next_cut,
            index: position.map_or_else(next_index, |it| it.index),
        };
        for (id, (outline, records)) in changed {
            self.trail_mut(id).add(cut, outline, records);
        }
    }

    fn note_outline(
        &mut self,
        key: &Bytes,
        value: Option<&Bytes>,
        changed: &mut BTreeMap<TenantId, (Outline, RecordChanges)>,
    ) {
        if let Some(id) = registry_record_tenant(key) {
            let record = value.and_then(|it| TenantRecord::from_bytes(Bytes::copy_from_slice(it)));
            self.open(id, changed).0.is_present =
                record.as_ref().is_some_and(|it| !it.is_elsewhere());
            let last = &mut self.trail_mut(id).record;
            *last = record.map(Arc::new).or(last.take());
            return;
        }
        let number = value.and_then(|value| Some(i64::from_le_bytes(*value.first_chunk()?)));
        match (RecordKind::of_key(key), number) {
            (Some((RecordKind::Revision, id)), Some(revision)) => {
                self.open(id, changed).0.revision = revision;
            }
            (Some((RecordKind::Compacted, id)), Some(compacted)) => {
                let (outline, _) = self.open(id, changed);
                outline.compacted = compacted.max(0);
                outline.revision = outline.revision.max(compacted);
            }
            (Some((kind @ RecordKind::Import, id)), _) if *key == record_key(kind, id, &[]) => {
                self.open(id, changed).0.is_importing = value.is_some();
            }
            _ => {}
        }
    }

    fn open<'a>(
        &mut self,
        id: TenantId,
        changed: &'a mut BTreeMap<TenantId, (Outline, RecordChanges)>,
    ) -> &'a mut (Outline, RecordChanges) {
        let unchanged = || (self.trail(id).latest(), RecordChanges::new());
        changed.entry(id).or_insert_with(unchanged)
    }
}
