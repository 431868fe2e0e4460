//! How much of a request is recorded, and how its record is delivered.

/// Level of detail of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Nothing is recorded.
    None,
    /// All fields except keys.
    Metadata,
    /// All fields.
    Keys,
}

impl Level {
    pub(crate) fn has_keys(self) -> bool {
        self == Self::Keys
    }
}

/// What happens to a request if no sink writes its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Delivery {
    /// The request proceeds. The lost record is counted.
    BestEffort,
    /// The default: best effort, except for requests that use [`crate::Writer::begin_change`].
    ChangesFirst,
    /// The request is refused.
    Strict,
}
