//! The limits of users and roles.

use crate::{AuthError, bounds};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A limit of a user or role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserLimit {
    /// See [`UserLimits::weight`].
    Weight,
    /// See [`UserLimits::units_per_second`].
    UnitsPerSecond,
    /// See [`UserLimits::quota_bytes`].
    QuotaBytes,
}

impl UserLimit {
    /// All limits, in the order of their numbers.
    pub const ALL: [UserLimit; 3] = [
        UserLimit::Weight,
        UserLimit::UnitsPerSecond,
        UserLimit::QuotaBytes,
    ];

    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            UserLimit::Weight => "weight",
            UserLimit::UnitsPerSecond => "units-per-second",
            UserLimit::QuotaBytes => "quota-bytes",
        }
    }

    /// The limit with this name.
    pub fn from_name(name: &str) -> Option<UserLimit> {
        UserLimit::ALL
            .into_iter()
            .find(|limit| limit.name() == name)
    }

    /// The limit's number in stored records and commands. A number must never be reused.
    pub fn code(self) -> u8 {
        self as u8 + 1
    }

    /// The limit with this number.
    pub fn from_code(code: u8) -> Option<UserLimit> {
        UserLimit::ALL
            .into_iter()
            .find(|limit| limit.code() == code)
    }

    /// Its valid values. The API sends them as signed numbers.
    pub fn values(self) -> RangeInclusive<u64> {
        match self {
            UserLimit::Weight => 1..=bounds::WEIGHT,
            UserLimit::UnitsPerSecond => 1..=i64::MAX as u64,
            UserLimit::QuotaBytes => 0..=i64::MAX as u64,
        }
    }
}

/// New values of limits. `None` removes a limit; those that are not named stay.
pub type LimitChanges = BTreeMap<UserLimit, Option<u64>>;

/// The limits of a user or role; `None` where none is set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UserLimits {
    /// The user's share under overload, relative to the other users of its tenant.
    pub weight: Option<u64>,
    /// Request units per second on each member.
    pub units_per_second: Option<u64>,
    /// Bytes of the revisions that the user wrote and that are not compacted.
    pub quota_bytes: Option<u64>,
}

impl UserLimits {
    /// The limits that are set, in the order of their numbers.
    pub fn values(self) -> impl Iterator<Item = (UserLimit, u64)> {
        let values = [self.weight, self.units_per_second, self.quota_bytes];
        let all = UserLimit::ALL.into_iter().zip(values);
        all.filter_map(|(limit, value)| Some((limit, value?)))
    }

    /// These limits after the changes.
    ///
    /// # Errors
    /// [`AuthError::InvalidLimit`]
    pub fn changed(mut self, changes: &LimitChanges) -> Result<UserLimits, AuthError> {
        for (&limit, &value) in changes {
            if value.is_some_and(|value| !limit.values().contains(&value)) {
                return Err(AuthError::InvalidLimit(limit));
            }
            match limit {
                UserLimit::Weight => self.weight = value,
                UserLimit::UnitsPerSecond => self.units_per_second = value,
                UserLimit::QuotaBytes => self.quota_bytes = value,
            }
        }
        Ok(self)
    }
}
