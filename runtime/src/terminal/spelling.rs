//! Finds the known name that is most similar to a misspelt one.

/// Only the start of longer input is compared, because the cost grows with the product of the
/// lengths. No known name is longer.
const COMPARED_CHARS: usize = 64;

/// Returns the candidate with the smallest edit distance to `given`, or the first of several. Empty
/// only if there are no candidates.
pub fn nearest<'a>(given: &str, candidates: impl IntoIterator<Item = &'a str>) -> &'a str {
    let given: String = given.chars().take(COMPARED_CHARS).collect();
    candidates
        .into_iter()
        .min_by_key(|candidate| strsim::osa_distance(&given, candidate))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_candidate_with_the_smallest_edit_distance_is_suggested() {
        let known = ["name", "data-dir", "wal-dir", "max-wals"];
        for (given, expected) in [
            ("nmae", "name"),
            ("datadir", "data-dir"),
            ("wal_dir", "wal-dir"),
            ("max-wal", "max-wals"),
        ] {
            assert_eq!(nearest(given, known), expected, "{given}");
        }
        assert_eq!(nearest(&"q".repeat(1 << 20), known), "name");
        // Swapping two characters is one edit.
        assert_eq!(nearest("ab", ["xy", "ba"]), "ba");
    }
}
