//! Lists of permitted origins and host names.

use crate::settings::Settings;
use crate::table::Key;

/// A list of permitted names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Allowed {
    /// All names are permitted.
    Any,
    /// Only these names are permitted.
    Only(Vec<String>),
}

impl Allowed {
    /// Whether `name` is permitted. ASCII case is ignored.
    #[must_use]
    pub fn permits(&self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Only(names) => names.iter().any(|known| known.eq_ignore_ascii_case(name)),
        }
    }
}

pub(crate) fn allowed(settings: &Settings, key: Key) -> Allowed {
    let names = settings.list(key);
    if names.is_empty() || names.iter().any(|name| name == "*") {
        Allowed::Any
    } else {
        Allowed::Only(names)
    }
}
