//! A move as each side records it (`docs/internals/moves.md`).
//!
//! A move takes a tenant from a *source* cluster to a *target* cluster. The source is *fenced* when
//! it has stopped serving the tenant, and the target *opens* when it begins to serve.

use MovePhase::{Aborted, Aborting, Copying, Fenced, Following, Moved, Received, Receiving};

/// Maximum length in bytes of each text of a [`Move`], and of a tenant's address.
pub const MOVE_TEXT_BYTES_MAX: usize = 1_024;

/// Maximum [`Move::target_urls`]: one for each member.
pub const MOVE_URLS_MAX: usize = 9;

/// How far a move is. The position of a variant is its number on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MovePhase {
    /// The source serves, and sends its history.
    #[default]
    Copying,
    /// The source serves, and sends each change.
    Following,
    /// The source does not serve, and its state is final. The target may open.
    Fenced,
    /// Like `Fenced`, but the source asks the target to discard its copy.
    Aborting,
    /// The source serves. The target never will, unless the abort was forced.
    Aborted,
    /// The target has opened. The source's copy counts as deleted.
    Moved,
    /// The target does not serve. If its copy is deleted, it never will.
    Receiving,
    /// The target serves.
    Received,
}

impl MovePhase {
    pub(crate) const ALL: [MovePhase; 8] = [
        Copying, Following, Fenced, Aborting, Aborted, Moved, Receiving, Received,
    ];

    /// Whether the source's leader has work to do.
    pub fn is_sending(self) -> bool {
        matches!(self, Copying | Following | Fenced | Aborting)
    }
}

/// The current or latest move of a tenant, as one side knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Move {
    /// Identifies one copy on both sides. It begins with the time, so that a later one is greater.
    pub id: u128,
    /// The id of the cluster that began it. A restored copy of that cluster must not continue it.
    pub source_cluster: u64,
    /// On the source: the id of the only cluster whose responses count, wherever the URLs lead.
    pub target_cluster: u64,
    /// The id of the earlier move that brought the tenant here, or 0. The source of that move may
    /// still ask about it.
    pub arrived_by: u128,
    /// How far it is.
    pub phase: MovePhase,
    /// Whether the fence waits for [`MoveStep::Finish`].
    pub hold: bool,
    /// The administrator's name for it.
    pub reference: String,
    /// The fleet listeners of the target's members.
    pub target_urls: Vec<String>,
    /// The progress or the present obstacle.
    pub message: String,
    /// Why it is aborted.
    pub reason: String,
    /// On the source: one bit for each risk that the administrator has accepted. `None`, which a
    /// record of format level 1 has, accepts none.
    pub accepted_risks: Option<u32>,
}
