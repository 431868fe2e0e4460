//! The steps in which all CAs are replaced.
//!
//! Members and clients load new files at different times. So neighbouring steps accept each other's
//! certificates, and the fleet takes a step only when all members have loaded the one before it.
//!
//! | step | phase | issues | also trusted |
//! | --- | --- | --- | --- |
//! | 0 | `Settled` | generation 1 | |
//! | 1 | `Announced` | generation 1 | generation 2 |
//! | 2 | `Switched` | generation 2 | generation 1 |
//! | 3 | `Settled` | generation 2 | |

use crate::objects::{set_text, text};
use crate::sealing::derive;
use k8s_openapi::api::core::v1::Secret;

const ENTRY: &str = "ca-step";
const STEPS_PER_GENERATION: u32 = 3;

/// How far the CAs of a Secret have been replaced. It only rises, so it also shows a stale Secret.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CaStep(pub(crate) u32);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CaPhase {
    Settled,
    Announced,
    Switched,
}

impl CaStep {
    /// The step at which only this generation exists.
    pub(crate) fn settled(generation: u32) -> CaStep {
        CaStep(generation.saturating_sub(1) * STEPS_PER_GENERATION)
    }

    /// A Secret without the entry is at the first step. `kubectl apply` of such a Secret keeps a
    /// newer entry, so the entry counts only for the keys with which it was written.
    pub(crate) fn of(secret: &Secret) -> CaStep {
        let entry = text(secret, ENTRY).unwrap_or_default();
        let number = entry.strip_suffix(&keys_suffix(secret));
        CaStep(
            number
                .and_then(|it| it.parse::<u16>().ok())
                .map_or(0, u32::from),
        )
    }

    /// Records the step, after all keys were written.
    pub(crate) fn write(self, secret: &mut Secret) {
        let entry = format!("{}{}", self.0, keys_suffix(secret));
        set_text(secret, ENTRY, &entry);
    }

    pub(crate) fn phase(self) -> CaPhase {
        match self.0 % STEPS_PER_GENERATION {
            0 => CaPhase::Settled,
            1 => CaPhase::Announced,
            _ => CaPhase::Switched,
        }
    }

    /// The newest generation that exists, from 1.
    pub(crate) fn generation(self) -> u32 {
        self.0.div_ceil(STEPS_PER_GENERATION) + 1
    }

    /// The next step, if the administrator permits it. No generation can be skipped or confirmed
    /// in advance, because the confirmation would cover CAs that no client has seen.
    pub(crate) fn next(self, wanted: u32, loaded_by_clients: u32) -> Option<CaStep> {
        let is_permitted = match self.phase() {
            CaPhase::Settled => wanted == self.generation() + 1 && loaded_by_clients < wanted,
            CaPhase::Announced => loaded_by_clients == self.generation(),
            CaPhase::Switched => true,
        };
        is_permitted.then_some(CaStep(self.0 + 1))
    }
}

fn keys_suffix(secret: &Secret) -> String {
    let keys = ["server.key", "peer.key"].map(|name| text(secret, name).unwrap_or_default().trim());
    format!(
        " {:.16}",
        derive("holdfast CA step", keys.concat().as_bytes())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_waits_for_the_clients_and_is_neither_repeated_nor_undone() {
        // The first step, the wanted and the loaded generation, and the last step.
        for (from, wanted, loaded, to) in [
            (0, 1, 1, 0),
            (0, 2, 1, 1),
            (0, 2, 2, 0),
            (1, 1, 1, 1),
            (1, 2, 2, 3),
            (3, 2, 2, 3),
            (3, 1, 1, 3),
            (3, 3, 2, 4),
            (0, 3, 3, 0),
            (1, 3, 3, 1),
        ] {
            let steps = std::iter::successors(Some(CaStep(from)), |it| it.next(wanted, loaded));
            assert_eq!(steps.last(), Some(CaStep(to)));
        }
    }
}
