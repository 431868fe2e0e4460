//! Decides the next step of a move from the states that source and target report.

use holdfast_proto::admin::MovePhase;

/// The state of one move, as one cluster reports it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ObservedMove {
    /// The cluster did not respond, or was not asked.
    Unknown,
    /// The cluster does not have the tenant.
    Missing,
    /// The cluster has the tenant, but does not know this move.
    NotInMove,
    In(MovePhase),
}

/// What the TenantMove asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Goal {
    Finish,
    Hold,
    Abort,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Wait,
    Start,
    /// Routes clients to both clusters, and then lets the source fence the tenant and hand it over.
    Finish,
    /// Keeps the routes to both clusters up to date, because either may open.
    RouteToBoth,
    Abort,
    /// The move is aborted: routes clients only to the source.
    EndOnSource,
    /// The tenant has moved: routes clients only to the target.
    EndOnTarget,
}

/// The next step. `is_switched` says that [`Step::Finish`] has begun, so the target may have
/// opened.
pub(super) fn next(
    source: ObservedMove,
    target: ObservedMove,
    goal: Goal,
    is_switched: bool,
) -> Step {
    use MovePhase::{Aborted, Aborting, Copying, Fenced, Following, Moved, Received};
    match (source, goal) {
        (ObservedMove::In(Moved), _) => Step::EndOnTarget,
        (ObservedMove::In(Aborted), _) => Step::EndOnSource,
        (ObservedMove::In(Copying | Following | Fenced), Goal::Abort) => Step::Abort,
        (ObservedMove::In(Following), Goal::Finish) => Step::Finish,
        (ObservedMove::In(Fenced | Aborting), _) => Step::RouteToBoth,
        (ObservedMove::In(_), _) => Step::Wait,
        // From here on, the source does not report the move.
        _ if target == ObservedMove::In(Received) => Step::EndOnTarget,
        (ObservedMove::Unknown, _) => Step::Wait,
        // The source has purged its copy, or was restored from a backup.
        _ if target == ObservedMove::Unknown && is_switched => Step::Wait,
        (ObservedMove::NotInMove, Goal::Finish | Goal::Hold) if !is_switched => Step::Start,
        (ObservedMove::Missing | ObservedMove::NotInMove, _) => Step::EndOnSource,
    }
}

#[cfg(test)]
mod tests {
    use super::ObservedMove::{In, Missing, NotInMove, Unknown};
    use super::Step::{Abort, EndOnSource, EndOnTarget, Finish, RouteToBoth, Start, Wait};
    use super::*;

    /// The steps for the goals `Finish`, `Hold` and `Abort`.
    fn steps(source: ObservedMove, target: ObservedMove, is_switched: bool) -> [Step; 3] {
        [Goal::Finish, Goal::Hold, Goal::Abort].map(|goal| next(source, target, goal, is_switched))
    }

    #[test]
    fn the_phase_on_the_source_and_the_order_decide() {
        for (source, expected) in [
            (NotInMove, [Start, Start, EndOnSource]),
            (In(MovePhase::Copying), [Wait, Wait, Abort]),
            (In(MovePhase::Following), [Finish, Wait, Abort]),
            (In(MovePhase::Fenced), [RouteToBoth, RouteToBoth, Abort]),
            (In(MovePhase::Aborting), [RouteToBoth; 3]),
            (In(MovePhase::Aborted), [EndOnSource; 3]),
            (In(MovePhase::Moved), [EndOnTarget; 3]),
        ] {
            assert_eq!(steps(source, Unknown, false), expected, "{source:?}");
        }
    }

    #[test]
    fn the_target_decides_if_the_source_does_not_know() {
        for source in [Unknown, Missing, NotInMove] {
            assert_eq!(
                steps(source, In(MovePhase::Received), true),
                [EndOnTarget; 3]
            );
            assert_eq!(steps(source, Unknown, true), [Wait; 3]);
        }
        assert_eq!(steps(Missing, Missing, true), [EndOnSource; 3]);
    }

    #[test]
    fn a_move_is_not_given_up_while_the_source_may_continue_it() {
        for target in [Missing, In(MovePhase::Receiving)] {
            assert_eq!(steps(Unknown, target, true), [Wait; 3]);
        }
    }
}
