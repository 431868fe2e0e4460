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

    /// Secrets of 0.1.0 have no entry, and are at the first step.
    pub(crate) fn of(secret: &Secret) -> CaStep {
        let number = text(secret, ENTRY)
            .ok()
            .and_then(|it| it.parse::<u16>().ok());
        CaStep(number.map_or(0, u32::from))
    }

    pub(crate) fn write(self, secret: &mut Secret) {
        set_text(secret, ENTRY, &self.0.to_string());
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

    /// Whether certificates of the generation before the newest must still be accepted.
    pub(crate) fn is_overlap(self) -> bool {
        self.phase() != CaPhase::Settled
    }

    /// The next step, if the administrator permits it. No generation can be skipped, because one
    /// confirmation would then cover CAs that no client has seen.
    pub(crate) fn next(self, wanted: u32, loaded_by_clients: u32) -> Option<CaStep> {
        let is_permitted = match self.phase() {
            CaPhase::Settled => wanted == self.generation() + 1,
            CaPhase::Announced => loaded_by_clients == self.generation(),
            CaPhase::Switched => true,
        };
        is_permitted.then_some(CaStep(self.0 + 1))
    }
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
