//! The raised alarms of a tenant.

use crate::records::alarm_bit;
use crate::request::response::{Alarm, AlarmKind};
use parking_lot::RwLock;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU8, Ordering};

/// The raised alarms of a tenant.
#[derive(Default)]
pub struct Alarms {
    raised: RwLock<BTreeSet<Alarm>>,
    /// One bit for each raised kind, which requests read without the lock.
    kinds: AtomicU8,
}

impl Alarms {
    /// All of them.
    pub fn list(&self) -> Vec<Alarm> {
        self.raised.read().iter().copied().collect()
    }

    /// Whether an alarm of this kind is raised.
    pub fn has(&self, kind: AlarmKind) -> bool {
        self.kinds.load(Ordering::Acquire) & alarm_bit(kind) != 0
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut BTreeSet<Alarm>) -> T) -> T {
        let mut raised = self.raised.write();
        let result = change(&mut raised);
        let kinds = raised
            .iter()
            .fold(0, |bits, alarm| bits | alarm_bit(alarm.kind));
        self.kinds.store(kinds, Ordering::Release);
        result
    }
}
