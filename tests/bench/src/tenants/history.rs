//! Checks that a watch receives every event once, in order and with the right values.

use super::{
    mix::{EVENT_TTL_SECONDS, LEASE_REUSE_SECONDS},
    values::{Keys, Listed},
};
use crate::grpc::CallError;
use holdfast_proto::mvccpb::{Event, event::EventType};
use std::{collections::BTreeMap, time::Duration};

/// How much earlier or later than expected a key may expire. The time of a lease begins before the
/// client knows its id, which can take long on a busy machine.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(15);

/// What a watch of one resource has received.
pub(super) struct History {
    keys: Keys,
    /// Whether objects are deleted only by their leases.
    expires: bool,
    /// The objects as the last events showed them.
    objects: BTreeMap<u64, Listed>,
    /// The smallest revision that the next event can have.
    next: i64,
    /// Number of events about writes, without expired leases.
    pub(super) writes: u64,
}

impl History {
    /// Begins after a list of the resource at `revision`.
    pub(super) fn new(keys: Keys, expires: bool, list: Vec<Listed>, revision: i64) -> Self {
        let objects = list.into_iter().map(|listed| (listed.number, listed));
        Self {
            keys,
            expires,
            objects: objects.collect(),
            next: revision + 1,
            writes: 0,
        }
    }

    /// Records a progress notification: all events up to `revision` must have been received.
    pub(super) fn progress(&mut self, revision: i64) {
        self.next = self.next.max(revision + 1);
    }

    /// Checks an event that is received at the time `now`, in nanoseconds. Returns the age of the
    /// value of a put.
    pub(super) fn event(&mut self, event: &Event, now: u64) -> Result<Option<Duration>, CallError> {
        let wrong = |what| Err(CallError::Wrong(what));
        let Some(kv) = &event.kv else {
            return wrong("an event without a key");
        };
        let number = self.keys.number(&kv.key)?;
        let before = self.objects.remove(&number);
        let is_put = event.r#type() == EventType::Put;
        let put = if is_put {
            Some(self.keys.read(kv)?)
        } else {
            None
        };
        if let Some(put) = put {
            self.objects.insert(number, put);
        }
        let is_write = is_put || !self.expires;
        self.writes += u64::from(is_write);
        let earliest = self.next;
        // Only an expired lease deletes several keys in one revision.
        self.next = kv.mod_revision + i64::from(is_write);
        if kv.mod_revision < earliest {
            return wrong("an event after newer ones or after a progress notification");
        }
        let previous = match &event.prev_kv {
            Some(previous) => Some(self.keys.read(previous)?.state),
            None => None,
        };
        if previous != before.map(|before| before.state) {
            return wrong("an event that does not follow the last one of its key");
        }
        let age = |listed: Listed| Duration::from_nanos(now.saturating_sub(listed.created_at));
        let Some(put) = put else {
            let ttl = Duration::from_secs(EVENT_TTL_SECONDS.unsigned_abs());
            if !is_write && before.is_some_and(|before| age(before) + EXPIRY_TOLERANCE < ttl) {
                return wrong("a key that expired before its lease");
            }
            return Ok(None);
        };
        let (version, created_at) =
            before.map_or((0, 0), |before| (before.state.version, before.created_at));
        if put.state.version != version + 1 || put.created_at <= created_at {
            return wrong("an event with an old value or a wrong version");
        }
        Ok(Some(age(put)))
    }

    /// Checks that the oldest object has not outlived its lease.
    pub(super) fn check_expiry(&self, now: u64) -> Result<(), CallError> {
        let ttl = (EVENT_TTL_SECONDS + LEASE_REUSE_SECONDS).unsigned_abs();
        let limit = Duration::from_secs(ttl) + EXPIRY_TOLERANCE;
        match self.objects.first_key_value() {
            Some((_, oldest))
                if self.expires
                    && Duration::from_nanos(now.saturating_sub(oldest.created_at)) > limit =>
            {
                Err(CallError::Wrong("a key that did not expire with its lease"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::values::new_value, *};
    use crate::load::now_nanoseconds;
    use holdfast_proto::mvccpb::KeyValue;
    use rand::{SeedableRng, rngs::StdRng};

    fn keys() -> Keys {
        Keys::new("pods")
    }

    fn kv(number: u64, revision: i64, version: i64) -> KeyValue {
        let key = keys().key(number);
        KeyValue {
            value: new_value(&key, &(50..60), &mut StdRng::seed_from_u64(1)),
            key,
            mod_revision: revision,
            version,
            ..KeyValue::default()
        }
    }

    fn put(kv: &KeyValue, previous: Option<&KeyValue>) -> Event {
        Event {
            r#type: EventType::Put as i32,
            kv: Some(kv.clone()),
            prev_kv: previous.cloned(),
        }
    }

    fn deletion(previous: &KeyValue, revision: i64) -> Event {
        Event {
            r#type: EventType::Delete as i32,
            kv: Some(KeyValue {
                key: previous.key.clone(),
                mod_revision: revision,
                ..KeyValue::default()
            }),
            prev_kv: Some(previous.clone()),
        }
    }

    /// A history of a resource with the object 1, listed at revision 10.
    fn history(expires: bool) -> Result<(History, KeyValue), CallError> {
        let first = kv(1, 5, 1);
        let list = vec![keys().read(&first)?];
        Ok((History::new(keys(), expires, list, 10), first))
    }

    #[test]
    fn complete_events_are_accepted() -> Result<(), CallError> {
        let (mut history, first) = history(false)?;
        let second = kv(1, 11, 2);
        let other = kv(2, 13, 1);
        let mut accept = |event| history.event(&event, now_nanoseconds());
        assert!(accept(put(&second, Some(&first)))?.is_some());
        assert!(accept(put(&other, None))?.is_some());
        assert!(accept(deletion(&second, 14))?.is_none());
        assert!(accept(put(&kv(1, 15, 1), None))?.is_some());
        assert_eq!(history.writes, 4);
        Ok(())
    }

    #[test]
    fn lost_repeated_late_and_wrong_events_are_errors() -> Result<(), CallError> {
        let (mut lost, first) = history(false)?;
        let (second, third) = (kv(1, 11, 2), kv(1, 12, 3));
        let now = now_nanoseconds();
        assert!(lost.event(&put(&third, Some(&second)), now).is_err());

        let list = vec![keys().read(&first)?];
        let new = || History::new(keys(), false, list.clone(), 10);
        let event = put(&second, Some(&first));
        let mut repeated = new();
        repeated.event(&event, now)?;
        assert!(repeated.event(&event, now).is_err());

        let mut late = new();
        late.progress(11);
        assert!(late.event(&event, now).is_err());

        let old_value = KeyValue {
            value: first.value.clone(),
            ..second
        };
        assert!(new().event(&put(&old_value, Some(&first)), now).is_err());
        Ok(())
    }

    #[test]
    fn keys_expire_with_their_lease() -> Result<(), CallError> {
        let second = Duration::from_secs(1).as_nanos() as u64;
        let (mut early, first) = history(true)?;
        let created = early.objects[&1].created_at;
        assert!(
            early
                .event(&deletion(&first, 11), created + 40 * second)
                .is_err()
        );
        let (mut history, first) = history(true)?;
        assert!(history.check_expiry(created + 70 * second).is_ok());
        assert!(history.check_expiry(created + 90 * second).is_err());
        history.event(&deletion(&first, 11), created + 70 * second)?;
        assert_eq!(history.writes, 0);
        assert_eq!(history.objects.len(), 0);
        Ok(())
    }
}
