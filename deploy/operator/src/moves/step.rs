//! Decides the next step of a move from what the two clusters say.

use holdfast_proto::admin::MovePhase;

/// What a cluster says about one move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Side {
    /// It did not answer, or was not asked.
    Unknown,
    /// It does not have the tenant.
    Missing,
    /// It has the tenant, but does not know this move.
    Unaware,
    In(MovePhase),
}

/// What the TenantMove asks for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Order {
    Finish,
    Hold,
    Abort,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Step {
    Wait,
    Start,
    /// Routes clients to both clusters, and then ends the hold.
    Finish,
    /// Keeps the routes to both clusters up to date, because either may open.
    RouteToBoth,
    Abort,
    EndOnSource,
    EndOnTarget,
}

/// `is_switched` says that the hold may have been ended, so that the target may have opened.
pub(super) fn next(source: Side, target: Side, order: Order, is_switched: bool) -> Step {
    use MovePhase::{Aborted, Aborting, Copying, Fenced, Following, Moved, Received};
    match (source, order) {
        (Side::In(Moved), _) => Step::EndOnTarget,
        (Side::In(Aborted), _) => Step::EndOnSource,
        (Side::In(Copying | Following | Fenced), Order::Abort) => Step::Abort,
        (Side::In(Following), Order::Finish) => Step::Finish,
        (Side::In(Fenced | Aborting), _) => Step::RouteToBoth,
        (Side::In(_), _) => Step::Wait,
        _ if target == Side::In(Received) => Step::EndOnTarget,
        (Side::Unknown, _) => Step::Wait,
        // The source has purged its copy, or was restored from a backup.
        _ if target == Side::Unknown && is_switched => Step::Wait,
        (Side::Unaware, Order::Finish | Order::Hold) if !is_switched => Step::Start,
        (Side::Missing | Side::Unaware, _) => Step::EndOnSource,
    }
}

#[cfg(test)]
mod tests {
    use super::Side::{In, Missing, Unaware, Unknown};
    use super::Step::{Abort, EndOnSource, EndOnTarget, Finish, RouteToBoth, Start, Wait};
    use super::*;

    fn steps(source: Side, target: Side, is_switched: bool) -> [Step; 3] {
        [Order::Finish, Order::Hold, Order::Abort]
            .map(|order| next(source, target, order, is_switched))
    }

    #[test]
    fn the_phase_on_the_source_and_the_order_decide() {
        for (source, expected) in [
            (Unaware, [Start, Start, EndOnSource]),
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
        for source in [Unknown, Missing, Unaware] {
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
