//! Compares what a command has printed with what a page shows.

/// Whether `printed` is what the page shows. `…` stands for any text within a line, and a line `…`
/// for any lines. Runs of spaces count as one, and empty lines at the end do not count.
pub(crate) fn is_as_shown(shown: &[String], printed: &str) -> bool {
    lines_match(&normal_lines(&shown.join("\n")), &normal_lines(printed))
}

fn normal_lines(text: &str) -> Vec<String> {
    let normal = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    text.trim_end().lines().map(normal).collect()
}

fn lines_match(shown: &[String], printed: &[String]) -> bool {
    match (shown, printed) {
        ([], _) => printed.is_empty(),
        ([any, rest @ ..], _) if any == "…" => {
            (0..=printed.len()).any(|skipped| lines_match(rest, &printed[skipped..]))
        }
        ([pattern, rest @ ..], [line, others @ ..]) => {
            line_matches(pattern, line) && lines_match(rest, others)
        }
        (_, []) => false,
    }
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('…') else {
        return pattern == line;
    };
    line.strip_prefix(start).is_some_and(|tail| {
        let mut offsets = (0..=tail.len()).filter(|at| tail.is_char_boundary(*at));
        offsets.any(|at| line_matches(rest, &tail[at..]))
    })
}

#[test]
fn only_an_ellipsis_matches_other_output() {
    for (shown, printed, expected) in [
        ("a  b", "a b\n\n", true),
        ("a", "a\nb", false),
        ("a\nb", "a", false),
        ("a", "ab", false),
        ("a…c", "abcbc", true),
        ("a…c", "abcb", false),
        ("…\nb\n…", "a\nb", true),
        ("…\nb\n…", "a\nc", false),
    ] {
        let lines: Vec<_> = shown.lines().map(str::to_owned).collect();
        assert_eq!(is_as_shown(&lines, printed), expected, "{shown:?}");
    }
}
