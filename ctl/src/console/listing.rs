//! Lists one page of a folder, with bounded work. A folder is a key prefix that ends in a slash.
//!
//! etcd visits every key of a range to count it, even if the request has a limit. A scan skips the
//! contents of each subfolder with a new request. If each request covered the whole remainder of
//! the folder, etcd would count the same keys hundreds of times.
//!
//! So once a response counts more than [`COSTLY_KEYS`], the scan requests a *window*: only the keys
//! that have the common prefix of the latest entries. After `/pods/web-1/` and `/pods/web-2/`, the
//! window ends after the keys with the prefix `/pods/web-`. Windows change only the cost, because
//! the scan always continues at the end of a window.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use holdfast_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::console::{
    cluster::{Cluster, call},
    names::MAX_LINK_KEY_BYTES,
    span::{KeySpan, common_prefix, prefix_end, successor},
};

const PAGE_ENTRIES: usize = 100;
/// A page ends early after this many bytes of keys, this many requests, or this time.
const PAGE_BYTES: usize = 8 << 20;
const PAGE_REQUESTS: usize = 300;
const PAGE_TIME_LIMIT: Duration = Duration::from_millis(600);
/// The limit of keys in one response, and the lower limit that is used for very long keys.
const BATCH_KEYS: i64 = 128;
const BATCH_LONG_KEYS: i64 = 4;
/// etcd takes about a millisecond to count this many keys.
const COSTLY_KEYS: i64 = 5_000;
/// After this many empty windows, the rest of the folder is probably empty, too.
const MAX_EMPTY_WINDOWS: usize = 3;
const MAX_HINTS: usize = 4_096;

/// Remembers, for the start of a costly request, a window end that yields the same keys.
#[derive(Default)]
pub(crate) struct WindowHints(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl WindowHints {
    /// The end of a known window that contains `start`. So a folder's hint also serves its first
    /// subfolder.
    fn end_for(&self, start: &[u8]) -> Option<Vec<u8>> {
        let hints = self.0.lock();
        let (_, end) = hints.range(..=start.to_vec()).next_back()?;
        (start < end.as_slice()).then(|| end.clone())
    }

    fn add(&self, start: &[u8], end: Vec<u8>) {
        let mut hints = self.0.lock();
        if hints.len() >= MAX_HINTS {
            hints.clear();
        }
        if start < end.as_slice() && start.len().max(end.len()) <= MAX_LINK_KEY_BYTES {
            hints.insert(start.to_vec(), end);
        }
    }
}

/// A key or a subfolder.
pub(crate) struct Entry {
    /// The whole key, or the prefix of the subfolder with its slash.
    pub(crate) name: Vec<u8>,
    /// Version and revision of the last change; `None` for a subfolder.
    pub(crate) key: Option<(i64, i64)>,
}

/// Chooses the ranges to request, and collects the entries.
pub(crate) struct FolderScan<'a> {
    hints: &'a WindowHints,
    prefix_length: usize,
    is_flat: bool,
    /// The ranges that are still to be read, in order.
    spans: VecDeque<KeySpan>,
    /// If set, the next window ends after the keys with this prefix.
    window_prefix: Option<Vec<u8>>,
    empty_windows: usize,
    /// Whether a response has counted more than [`COSTLY_KEYS`].
    is_dense: bool,
    bytes: usize,
    pub(crate) entries: Vec<Entry>,
}

impl<'a> FolderScan<'a> {
    /// `spans` are sorted, and within the prefix. A flat scan lists keys instead of subfolders.
    pub(crate) fn new(
        hints: &'a WindowHints,
        prefix: &[u8],
        is_flat: bool,
        spans: Vec<KeySpan>,
    ) -> Self {
        Self {
            hints,
            prefix_length: prefix.len(),
            is_flat,
            spans: spans.into(),
            window_prefix: None,
            empty_windows: 0,
            is_dense: false,
            bytes: 0,
            entries: Vec::new(),
        }
    }

    /// Where the next page begins, if there may be one.
    pub(crate) fn next_start(&self) -> Option<&[u8]> {
        self.spans.front().map(|span| span.start.as_slice())
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= PAGE_ENTRIES || self.bytes >= PAGE_BYTES
    }

    /// The start of the unread keys, up to the nearest end that a hint or `window_prefix` gives.
    fn window(&self) -> Option<KeySpan> {
        let span = self.spans.front()?;
        let hint = self.hints.end_for(&span.start);
        let window_prefix_end = self.window_prefix.as_deref().and_then(prefix_end);
        let narrow = KeySpan {
            start: span.start.clone(),
            end: hint.into_iter().chain(window_prefix_end).min(),
        };
        Some(span.intersect(&narrow).unwrap_or_else(|| span.clone()))
    }

    /// Drops everything before `start`; `None` is the end of all keys.
    fn skip_to(&mut self, start: Option<Vec<u8>>) {
        let Some(start) = start else {
            return self.spans.clear();
        };
        while let Some(span) = self.spans.front_mut() {
            if span.end.as_ref().is_none_or(|end| start < *end) {
                span.start = start.max(std::mem::take(&mut span.start));
                return;
            }
            self.spans.pop_front();
        }
    }

    /// Adds a key, or the subfolder that contains it, and moves the scan past that entry.
    fn add(&mut self, found: &KeyValue) {
        let rest = found.key.get(self.prefix_length..).unwrap_or_default();
        let slash = rest.iter().position(|byte| *byte == b'/');
        let entry = match slash.filter(|_| !self.is_flat) {
            Some(at) => Entry {
                name: found.key[..=self.prefix_length + at].to_vec(),
                key: None,
            },
            None => Entry {
                name: found.key.to_vec(),
                key: Some((found.version, found.mod_revision)),
            },
        };
        self.skip_to(match entry.key {
            Some(_) => Some(successor(&entry.name)),
            None => prefix_end(&entry.name),
        });
        self.bytes += entry.name.len();
        self.entries.push(entry);
    }

    /// Adds the entries of the response for `window`, and adjusts the next window.
    fn add_response(&mut self, window: &KeySpan, response: &pb::RangeResponse) {
        let previous_count = self.entries.len();
        if let Some(last) = response.kvs.last().filter(|_| response.count > COSTLY_KEYS) {
            self.is_dense = true;
            self.hints.add(&window.start, successor(&last.key));
        }
        let mut is_all_used = true;
        for found in &response.kvs {
            // Skip the further keys of a subfolder that was just added.
            if !self.spans.front().is_some_and(|s| s.contains(&found.key)) {
                continue;
            }
            if self.is_full() {
                is_all_used = false;
                break;
            }
            self.add(found);
        }
        if self.entries.len() > previous_count {
            self.empty_windows = 0;
            self.narrow_window(previous_count);
        } else {
            self.empty_windows += 1;
        }
        if is_all_used && !response.more {
            self.skip_to(window.end.clone());
            self.widen_window();
        }
    }

    /// Limits the next window to the common prefix of the latest entries, which the next entries
    /// probably share.
    fn narrow_window(&mut self, first_new: usize) {
        let from = first_new.min(self.entries.len().saturating_sub(2));
        if let (Some(first), Some(last)) = (self.entries.get(from), self.entries.last())
            && self.is_dense
        {
            self.window_prefix = Some(common_prefix(&first.name, &last.name).to_vec());
        }
    }

    /// Shortens `window_prefix` until the window contains the next unread key.
    fn widen_window(&mut self) {
        let start = self.next_start().unwrap_or_default();
        self.window_prefix = (self.window_prefix.as_ref())
            .filter(|_| self.empty_windows < MAX_EMPTY_WINDOWS)
            .map(|window_prefix| common_prefix(window_prefix, start).to_vec());
    }

    /// Lets the next page begin with a window, too.
    fn hint_next_page(&mut self) {
        if let (Some(start), [first, .., last]) = (self.next_start(), &self.entries[..])
            && self.is_dense
            && self.hints.end_for(start).is_none()
            && let Some(end) =
                prefix_end(common_prefix(common_prefix(&first.name, &last.name), start))
        {
            self.hints.add(start, end);
        }
    }

    /// The next range to request, unless the page is complete.
    fn next_request(&mut self) -> Option<KeySpan> {
        if self.is_full() {
            return None;
        }
        let start = self.next_start()?;
        let has_hint = self.hints.end_for(start).is_some();
        self.is_dense |= has_hint;
        self.widen_window();
        self.window()
    }

    /// Reads one page.
    pub(crate) async fn run(&mut self, cluster: &Cluster) -> Result<(), Status> {
        let started_at = Instant::now();
        let mut limit = BATCH_KEYS;
        for _ in 0..PAGE_REQUESTS {
            let Some(window) = self.next_request() else {
                break;
            };
            let (key, range_end) = window.to_wire();
            let request = pb::RangeRequest {
                key,
                range_end,
                limit,
                keys_only: true,
                ..Default::default()
            };
            match call!(cluster, kv.range, request).await {
                Ok(response) => self.add_response(&window, &response),
                // The response was too large, so ask for fewer keys.
                Err(status) if status.code() == Code::OutOfRange && limit == BATCH_KEYS => {
                    limit = BATCH_LONG_KEYS;
                }
                Err(status) => return Err(status),
            }
            // The first costly request must not end a page that has hardly begun.
            if started_at.elapsed() > PAGE_TIME_LIMIT * if self.entries.len() < 10 { 4 } else { 1 }
            {
                break;
            }
        }
        self.hint_next_page();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists a page as etcd would answer. Returns the names, the next start, and the keys counted.
    fn page(
        keys: &[Vec<u8>],
        hints: &WindowHints,
        from: &[u8],
    ) -> (Vec<Vec<u8>>, Option<Vec<u8>>, usize) {
        let span = KeySpan {
            start: from.to_vec(),
            end: prefix_end(b"/"),
        };
        let mut scan = FolderScan::new(hints, b"/", false, vec![span]);
        let mut counted = 0;
        while let Some(window) = scan.next_request() {
            let rank = |bound: &Vec<u8>| keys.partition_point(|key| key < bound);
            let found = &keys[rank(&window.start)..rank(window.end.as_ref().unwrap())];
            counted += found.len();
            let batch = found.iter().take(BATCH_KEYS as usize).map(|key| KeyValue {
                key: key.clone().into(),
                ..Default::default()
            });
            let response = pb::RangeResponse {
                kvs: batch.collect(),
                more: found.len() > BATCH_KEYS as usize,
                count: found.len() as i64,
                header: None,
            };
            scan.add_response(&window, &response);
        }
        scan.hint_next_page();
        let next = scan.next_start().map(<[u8]>::to_vec);
        let names = scan.entries.into_iter().map(|entry| entry.name);
        (names.collect(), next, counted)
    }

    #[test]
    fn all_pages_show_each_entry_once_and_count_each_key_a_few_times() {
        let scattered = |number: u32| number.wrapping_mul(2_654_435_761);
        let shapes: [&dyn Fn(u32) -> String; 4] = [
            &|n| format!("/key-{n:07}"),
            &|n| format!("/{:08x}", scattered(n)),
            &|n| format!("/folder-{:04}/{n}", n / 200),
            &|n| format!("/{:08x}/{n}", scattered(n / 200)),
        ];
        for shape in shapes {
            let mut keys: Vec<_> = (0..100_000).map(|n| shape(n).into_bytes()).collect();
            keys.sort();
            let entry = |key: &Vec<u8>| match key[1..].iter().position(|byte| *byte == b'/') {
                Some(at) => key[..at + 2].to_vec(),
                None => key.clone(),
            };
            let mut expected: Vec<_> = keys.iter().map(entry).collect();
            expected.dedup();
            let hints = WindowHints::default();
            let (mut all, mut next, mut counted) = (Vec::new(), Some(b"/".to_vec()), 0);
            while let Some(from) = next {
                let (names, following, cost) = page(&keys, &hints, &from);
                all.extend(names);
                (next, counted) = (following, counted + cost);
            }
            assert!(all == expected, "{}", shape(1));
            // Without windows, each key would be counted 250 or 500 times.
            assert!(counted < 50 * keys.len(), "{}: {counted}", shape(1));
            let (names, _, again) = page(&keys, &hints, b"/");
            assert_eq!(names, expected[..PAGE_ENTRIES]);
            // A second visit costs in proportion to the keys on the page, and in its subfolders.
            let covered = keys.partition_point(|key| *key < expected[PAGE_ENTRIES]);
            assert!(again < 16 * covered, "{}: {again}", shape(1));
        }
    }
}
