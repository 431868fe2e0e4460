//! The revision at which a tenant continues after a part of its history was lost: in a restore, a
//! reset, or the forced abort of a move.
//!
//! Clients may have seen revisions of the lost part. If those were assigned again, a resumed watch
//! would silently miss writes. Nothing records the lost revisions, so the tenant jumps to the
//! *clock's revision*, which rises faster than any tenant writes, and is compacted there.

/// The start of 2026, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// One revision for each 10 µs. So the clock's revision has at most 14 digits until 2057, and Lua's
/// cjson, which rounds longer numbers, can send it.
const REVISIONS_PER_MS: i64 = 100;

/// Format level 2 raises revisions to the microseconds since 1970, which have 16 digits.
const MICROSECOND_REVISION_MIN: i64 = 1_000_000_000_000_000;

/// How far a revision rises that is already above the clock's.
/// This covers over 100 days of 100,000 writes a second.
pub const REVISION_STEP: i64 = 1_000_000_000_000;

/// The revision that follows the last known one, at a time in milliseconds since 1970.
///
/// For example, a tenant at revision 5,000 continues at 3,153,600,000,000 at the start of 2027.
pub fn raised_revision(last: i64, unix_ms: u64) -> i64 {
    // These follow that clock, ahead of the steps that later restores may have added.
    let micros = i64::try_from(unix_ms.saturating_mul(1_000)).unwrap_or(i64::MAX);
    let of_clock = micros.saturating_add(100 * REVISION_STEP);
    if (MICROSECOND_REVISION_MIN..of_clock).contains(&last) && of_clock < 1 << 52 {
        return of_clock;
    }
    raised_by_command(last, unix_ms)
}

/// The result of a command that has a time. It is part of the format of the log.
pub(crate) fn raised_by_command(last: i64, unix_ms: u64) -> i64 {
    let elapsed_ms = i64::try_from(unix_ms.saturating_sub(EPOCH_MS)).unwrap_or(i64::MAX);
    let of_clock = elapsed_ms.saturating_mul(REVISIONS_PER_MS);
    // The upper bound keeps an absurd clock from using up a tenant's revisions.
    if last < of_clock && of_clock < 1 << 52 {
        of_clock
    } else {
        last.saturating_add(REVISION_STEP)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: u64 = 365 * 86_400_000;

    #[test]
    fn a_later_restore_of_any_backup_exceeds_what_an_earlier_one_has_written() {
        let first = raised_revision(5_000, EPOCH_MS + YEAR_MS);
        assert_eq!(first, 3_153_600_000_000);
        let written = first + 60 * 99_000;
        for last in [1, 5_000, first, written] {
            assert!(raised_revision(last, EPOCH_MS + YEAR_MS + 60_000) > written);
        }
    }

    #[test]
    fn raised_revisions_have_at_most_14_digits_for_31_years() {
        assert!(raised_revision(1, EPOCH_MS + 31 * YEAR_MS) < 10_i64.pow(14));
    }

    #[test]
    fn two_restores_of_a_state_with_the_revisions_of_release_0_2_do_not_repeat_revisions() {
        let last = 1_799_081_264_876_800;
        let now_ms = 1_799_500_000_000;
        let written = raised_revision(last, now_ms) + 60 * 99_000;
        assert!(written > last + 3 * REVISION_STEP);
        for last in [last, written] {
            assert!(raised_revision(last, now_ms + 60_000) > written);
        }
    }

    #[test]
    fn a_revision_above_the_clock_or_with_an_absurd_clock_rises_by_the_step() {
        for (last, unix_ms) in [
            (9 * REVISION_STEP, EPOCH_MS + YEAR_MS),
            (9, 0),
            (9, u64::MAX),
        ] {
            assert_eq!(raised_revision(last, unix_ms), last + REVISION_STEP);
        }
    }
}
