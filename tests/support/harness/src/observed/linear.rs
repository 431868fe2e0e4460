//! The linearizability check of Wing and Gong, with Lowe's cache of visited states. It searches an
//! order of the overlapping calls that explains all their responses. It does not use revisions.

use std::{collections::HashSet, hash::Hash, time::Instant};

/// A call with its start and end time. `None` as the end means that it had no response, and may
/// take effect at any later time.
pub struct Call<O> {
    pub(super) called: Instant,
    pub(super) returned: Option<Instant>,
    pub(super) op: O,
}

impl<O> Call<O> {
    /// A call.
    pub fn new(called: Instant, returned: Option<Instant>, op: O) -> Self {
        Self {
            called,
            returned,
            op,
        }
    }
}

/// The start or the end of a call in the list of calls that are not ordered yet.
#[derive(Clone, Copy)]
struct Mark {
    call: usize,
    is_return: bool,
}

const HEAD: usize = 0;

/// The starts and ends sorted by time, as a linked list from which calls can be removed and
/// reinserted.
struct Marks {
    marks: Vec<Mark>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// The positions of the start and the end of each call.
    of: Vec<(usize, usize)>,
}

impl Marks {
    fn new<O>(calls: &[Call<O>]) -> Self {
        let mut sorted: Vec<(Option<Instant>, Mark)> = Vec::new();
        for (call, found) in calls.iter().enumerate() {
            let mark = |is_return| Mark { call, is_return };
            sorted.push((Some(found.called), mark(false)));
            sorted.push((found.returned, mark(true)));
        }
        // Calls without an end are last. With equal times, the calls overlap.
        sorted.sort_by_key(|(time, mark)| (time.is_none(), *time, mark.is_return));
        let mut of = vec![(0, 0); calls.len()];
        for (index, (_, mark)) in sorted.iter().enumerate() {
            let positions = &mut of[mark.call];
            if mark.is_return {
                positions.1 = index + 1;
            } else {
                positions.0 = index + 1;
            }
        }
        let nothing = Mark {
            call: usize::MAX,
            is_return: false,
        };
        let marks: Vec<_> = [nothing]
            .into_iter()
            .chain(sorted.into_iter().map(|(_, mark)| mark))
            .collect();
        let length = marks.len();
        Self {
            next: (1..=length).map(|index| index % length).collect(),
            previous: (0..length)
                .map(|index| (index + length - 1) % length)
                .collect(),
            marks,
            of,
        }
    }

    fn unlink(&mut self, mark: usize) {
        let (previous, next) = (self.previous[mark], self.next[mark]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    fn relink(&mut self, mark: usize) {
        let (previous, next) = (self.previous[mark], self.next[mark]);
        self.next[previous] = mark;
        self.previous[next] = mark;
    }

    fn take(&mut self, call: usize) {
        self.unlink(self.of[call].0);
        self.unlink(self.of[call].1);
    }

    fn put_back(&mut self, call: usize) {
        self.relink(self.of[call].1);
        self.relink(self.of[call].0);
    }
}

/// Whether there is an order of the calls that respects their times and that `step` accepts. `step`
/// returns the state after an operation, or `None` if the operation cannot have had its response in
/// that state.
pub fn linearizable<S, O>(calls: &[Call<O>], initial: S, step: impl Fn(&S, &O) -> Option<S>) -> bool
where
    S: Clone + Eq + Hash,
{
    let mut marks = Marks::new(calls);
    // A depth-first search. `order` has the calls chosen so far, each with the state before it, and
    // `placed` has the same calls as a bit set. `tried` prevents visiting a state twice.
    let mut placed = vec![0_u64; calls.len().div_ceil(64)];
    let mut tried: HashSet<(Vec<u64>, S)> = HashSet::new();
    let mut state = initial;
    let mut order: Vec<(usize, S)> = Vec::new();
    let mut at = marks.next[HEAD];
    while marks.next[HEAD] != HEAD {
        let mark = marks.marks[at];
        // At the start of a call, try that call as the next one in the order.
        if at != HEAD && !mark.is_return {
            if let Some(next) = step(&state, &calls[mark.call].op) {
                let bit = 1_u64 << (mark.call % 64);
                placed[mark.call / 64] |= bit;
                if tried.insert((placed.clone(), next.clone())) {
                    order.push((mark.call, std::mem::replace(&mut state, next)));
                    marks.take(mark.call);
                    at = marks.next[HEAD];
                    continue;
                }
                placed[mark.call / 64] &= !bit;
            }
            at = marks.next[at];
            continue;
        }
        // This is the end of a call that has no place in the order, so an earlier choice was wrong.
        // If only calls without an end are left, the order is already complete.
        if at == HEAD || calls[mark.call].returned.is_none() {
            return true;
        }
        let Some((call, before)) = order.pop() else {
            return false;
        };
        placed[call / 64] &= !(1_u64 << (call % 64));
        state = before;
        marks.put_back(call);
        at = marks.next[marks.of[call].0];
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    enum Op {
        Write(u32),
        Read(u32),
    }

    /// Calls as (start, end, operation). An end of 0 means no response.
    fn check(calls: Vec<(u64, u64, Op)>) -> bool {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let call = |(called, returned, op)| {
            Call::new(at(called), (returned > 0).then(|| at(returned)), op)
        };
        let calls: Vec<_> = calls.into_iter().map(call).collect();
        linearizable(&calls, 0, |state, op| match op {
            Write(value) => Some(*value),
            Read(value) => (value == state).then_some(*state),
        })
    }

    use Op::{Read, Write};

    #[test]
    fn sequential_calls_must_see_earlier_writes() {
        assert!(check(vec![(1, 2, Write(1)), (3, 4, Read(1))]));
        assert!(!check(vec![(1, 2, Write(1)), (3, 4, Read(0))]));
    }

    #[test]
    fn concurrent_calls_may_take_effect_in_any_one_order() {
        assert!(check(vec![
            (1, 9, Write(1)),
            (2, 3, Read(0)),
            (4, 5, Read(1))
        ]));
        assert!(!check(vec![
            (1, 9, Write(1)),
            (2, 3, Read(1)),
            (4, 5, Read(0))
        ]));
        let both = |first, second| {
            check(vec![
                (1, 9, Write(1)),
                (1, 9, Write(2)),
                (10, 11, Read(first)),
                (12, 13, Read(second)),
            ])
        };
        assert!(both(1, 1) && both(2, 2));
        assert!(!both(1, 2) && !both(0, 0));
    }

    #[test]
    fn calls_without_a_response_may_take_effect_late_or_never() {
        assert!(check(vec![
            (1, 0, Write(1)),
            (2, 3, Read(0)),
            (4, 5, Read(1))
        ]));
        assert!(check(vec![(1, 0, Write(1)), (2, 3, Read(0))]));
        assert!(!check(vec![
            (1, 0, Write(1)),
            (2, 3, Read(1)),
            (4, 5, Read(0))
        ]));
        assert!(!check(vec![(1, 3, Read(1)), (4, 0, Write(1))]));
    }

    #[test]
    fn an_empty_history_is_linearizable() {
        assert!(check(vec![]));
    }
}
