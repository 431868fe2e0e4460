//! The objects of one resource, and what the server must return for them.

use super::values::{Listed, State, below};
use crate::grpc::CallError;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, VecDeque};

struct Known {
    state: State,
    /// Whether no request uses the object.
    is_idle: bool,
}

/// The objects of one resource. Only one request at a time uses an object, so that each response can
/// be compared with exactly one expected state.
#[derive(Default)]
pub(super) struct Objects {
    next: u64,
    known: BTreeMap<u64, Known>,
    /// The longest unused object is the first.
    idle: VecDeque<u64>,
    /// Revisions of deletions.
    deleted: BTreeMap<u64, i64>,
    /// Number of successful writes since the watch began. It receives one event for each.
    pub(super) writes: u64,
    /// Number of failed actions, which may have written or not.
    pub(super) failed: u64,
}

impl Objects {
    /// Begins the creation of an object.
    pub(super) fn begin(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        let state = State {
            revision: 0,
            version: 0,
        };
        let is_idle = false;
        self.known.insert(number, Known { state, is_idle });
        number
    }

    /// Takes the longest unused object for a request.
    pub(super) fn take_oldest(&mut self) -> Option<(u64, State)> {
        let number = self.idle.pop_front()?;
        self.take(number)
    }

    /// Takes any object for a request.
    pub(super) fn take_any(&mut self, dice: &mut StdRng) -> Option<(u64, State)> {
        let at = below(dice, self.idle.len().max(1));
        let number = self.idle.swap_remove_back(at)?;
        self.take(number)
    }

    fn take(&mut self, number: u64) -> Option<(u64, State)> {
        let known = self.known.get_mut(&number)?;
        known.is_idle = false;
        Some((number, known.state))
    }

    /// Returns an object after a successful read.
    pub(super) fn put_back(&mut self, number: u64, state: State) {
        let is_idle = true;
        self.known.insert(number, Known { state, is_idle });
        self.idle.push_back(number);
    }

    /// Returns an object after a successful write.
    pub(super) fn written(&mut self, number: u64, state: State) {
        self.put_back(number, state);
        self.writes += 1;
    }

    /// Removes an object after its successful deletion.
    pub(super) fn deleted(&mut self, number: u64, revision: i64) {
        self.known.remove(&number);
        self.deleted.insert(number, revision);
        self.writes += 1;
    }

    /// Removes an object after its successful creation, because it will expire.
    pub(super) fn will_expire(&mut self, number: u64) {
        self.known.remove(&number);
        self.writes += 1;
    }

    /// Checks a complete list of all objects at `revision`.
    pub(super) fn check(&self, list: &[Listed], revision: i64) -> Result<(), CallError> {
        let wrong = |what| Err(CallError::Wrong(what));
        if !list.is_sorted_by(|one, next| one.number < next.number) {
            return wrong("a list is not in the order of its keys");
        }
        for Listed { number, state, .. } in list {
            if state.revision > revision {
                return wrong("a list has an object that is newer than its revision");
            }
            let Some(known) = self.known.get(number) else {
                if self.deleted.get(number).is_some_and(|at| *at > revision) {
                    continue;
                }
                return wrong("a list has a deleted object");
            };
            // The write in progress may be older than the list.
            let is_newest = known.state == *state || !known.is_idle;
            if known.state.revision <= revision && !is_newest {
                return wrong("a list has an old revision of an object");
            }
        }
        let is_listed = |number| {
            let found = list.binary_search_by_key(number, |listed| listed.number);
            found.is_ok()
        };
        let mut unchanged = self
            .known
            .iter()
            .filter(|(_, known)| known.is_idle && known.state.revision <= revision);
        if unchanged.all(|(number, _)| is_listed(number)) {
            Ok(())
        } else {
            wrong("a list lacks an object")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(revision: i64) -> State {
        State {
            revision,
            version: 1,
        }
    }

    fn listed(number: u64, revision: i64) -> Listed {
        Listed {
            number,
            state: state(revision),
            created_at: 0,
        }
    }

    #[test]
    fn a_list_is_compared_with_the_writes_before_its_revision() {
        let mut objects = Objects::default();
        for revision in [10, 11, 12, 20] {
            let number = objects.begin();
            objects.written(number, state(revision));
        }
        let good = |objects: &Objects, list: &[Listed]| objects.check(list, 15).is_ok();
        let complete = [listed(0, 10), listed(1, 11), listed(2, 12)];
        assert!(good(&objects, &complete));
        // The object 3 was written after the list, so an older revision of it can be there.
        assert!(good(&objects, &[&complete[..], &[listed(3, 14)]].concat()));
        assert!(!good(&objects, &complete[..2]), "an object is missing");
        assert!(!good(
            &objects,
            &[listed(1, 11), listed(0, 10), listed(2, 12)]
        ));
        assert!(!good(
            &objects,
            &[listed(0, 9), listed(1, 11), listed(2, 12)]
        ));
        assert!(!good(&objects, &[&complete[..], &[listed(3, 20)]].concat()));

        // While an object is written, both results are possible.
        assert_eq!(objects.take_oldest(), Some((0, state(10))));
        assert!(good(&objects, &complete) && good(&objects, &complete[1..]));
        objects.deleted(0, 14);
        assert!(!good(&objects, &complete) && good(&objects, &complete[1..]));
    }
}
