//! Checks that comments and documents refer only to existing documents and sections.
//!
//! A document is named by its path, relative to the root of the repository or to the referring
//! file. Its section follows as a title (`docs/operations/audit.md, "Rules"`) or as a number
//! (`docs/internals/etcd-behaviour.md §3.6`), or precedes it
//! (`"Rules" of docs/operations/audit.md`, also with `in`).

use super::{none, root, tracked_files};
use std::{
    collections::BTreeSet,
    fs,
    path::{Component, Path, PathBuf},
};

/// This file, whose tests contain invalid references on purpose.
const SELF: &str = "tests/tidy/references.rs";

/// Standards with numbered sections. A section number after one of these words is not checked.
const STANDARDS: &[&str] = &["RFC", "SPIFFE", "SVID"];

#[test]
fn references_lead_to_documents_and_sections_that_exist() {
    let files: BTreeSet<PathBuf> = tracked_files().into_iter().collect();
    let mut wrong = Vec::new();
    for file in files.iter().filter(|file| *file != Path::new(SELF)) {
        // Skip binary files.
        if let Ok(content) = fs::read_to_string(root().join(file)) {
            wrong.extend(wrong_references(&files, file, &content));
        }
    }
    none("references that lead nowhere", &wrong);
}

#[test]
fn a_reference_that_leads_nowhere_is_found() {
    let files: BTreeSet<PathBuf> = tracked_files().into_iter().collect();
    let check = |file: &str, text: &str, expected: usize| {
        let found = wrong_references(&files, Path::new(file), text);
        assert_eq!(found.len(), expected, "{text}: {found:?}");
    };
    for (comment, expected) in [
        (
            "// See docs/operations/audit.md, \"Rules\", and `docs/operations/audit.md`.",
            0,
        ),
        (
            "// (docs/operations/audit.md, \"What it proves, and\n// what it does not\")",
            0,
        ),
        ("\"see \\\"Rules\\\" in docs/operations/audit.md\"", 0),
        ("// docs/internals/etcd-behaviour.md §3.6, §1.2 and §2.", 0),
        (
            "// RFC 5280 §4.1, https://example.com/missing.md, docs/*.md",
            0,
        ),
        ("// docs/missing.md", 1),
        ("// DESIGN.md", 1),
        ("// SECURITY-CASES.md, \"Ours\"", 1),
        ("// docs/operations/audit.md,\n// \"Missing\"", 1),
        ("// \"Missing\" of docs/operations/audit.md", 1),
        ("// docs/internals/etcd-behaviour.md §3.99", 1),
        ("// docs/internals/etcd-behaviour.md §3.6, §3.99", 1),
        ("// (behaviour §3.6)", 1),
    ] {
        check("server/src/main.rs", comment, expected);
    }
    for (text, expected) in [
        ("[a](audit.md#rules) [b](../../deploy) [c](#2-two) §2", 0),
        ("[a](audit.md), \"Rules\"; \"Rules\" of [b](audit.md)", 0),
        ("[a](audit.md#missing)", 1),
        ("[a](audit.md), \"Missing\"", 1),
        ("[a](missing.md)", 1),
        ("[a](docs/operations/audit.md)", 1),
        ("[a](#no-title) [b](../missing) §3", 3),
    ] {
        let page = format!("# One\n## 2. Two\n```\n# no title\n```\n{text}");
        check("docs/operations/page.md", &page, expected);
    }
}

/// The invalid references in one file, with their lines.
fn wrong_references(files: &BTreeSet<PathBuf>, file: &Path, content: &str) -> Vec<String> {
    let (text, line_starts) = on_one_line(content);
    let page = Page {
        files,
        file,
        content,
        text: &text,
    };
    let mut wrong = page.wrong_documents_and_titles();
    wrong.extend(page.wrong_numbers());
    if page.is_document() {
        wrong.extend(page.wrong_links());
    }
    let with_line = |(at, what): (usize, String)| {
        let line = line_starts.partition_point(|start| *start <= at);
        format!("{}:{line}: {what}", file.display())
    };
    wrong.into_iter().map(with_line).collect()
}

/// A file whose references are checked. Errors are returned with their offset in `text`.
struct Page<'a> {
    /// All files of the repository.
    files: &'a BTreeSet<PathBuf>,
    file: &'a Path,
    content: &'a str,
    /// The content joined into one line.
    text: &'a str,
}

impl Page<'_> {
    fn is_document(&self) -> bool {
        self.file.extension().is_some_and(|name| name == "md")
    }

    /// Resolves a path relative to this file.
    fn beside(&self, path: &str) -> PathBuf {
        resolve(&self.file.parent().unwrap().join(path))
    }

    /// The existing file that `path` names, relative to this file or to the repository's root.
    fn find(&self, path: &str) -> Option<PathBuf> {
        let candidates = [self.beside(path), resolve(Path::new(path))];
        candidates
            .into_iter()
            .find(|resolved| self.files.contains(resolved))
    }

    fn titles_of(&self, document: &Path) -> Vec<String> {
        if document == self.file {
            return titles(self.content);
        }
        titles(&fs::read_to_string(root().join(document)).unwrap_or_default())
    }

    fn wrong_documents_and_titles(&self) -> Vec<(usize, String)> {
        let mut wrong = Vec::new();
        for (at, ending) in self.text.match_indices(".md") {
            let (before, behind) = self.text.split_at(at + ending.len());
            let path = path_at_end(before);
            let goes_on = behind.starts_with(|next: char| next.is_alphanumeric() || next == '_');
            // Skip web addresses and patterns with a `*`.
            if goes_on || path.starts_with("//") || path == ending {
                continue;
            }
            let Some(document) = self.find(path) else {
                wrong.push((at, format!("there is no {path}")));
                continue;
            };
            let known = self.titles_of(&document);
            for title in titles_beside(before.strip_suffix(path).unwrap(), behind) {
                if !known.iter().any(|known| known == title) {
                    wrong.push((at, format!("{path} has no section \"{title}\"")));
                }
            }
        }
        wrong
    }

    /// Section numbers that do not exist. A number belongs to the document or standard that is
    /// named before it, or else to the document in which it stands.
    fn wrong_numbers(&self) -> Vec<(usize, String)> {
        let mut wrong = Vec::new();
        for (at, sign) in self.text.match_indices('§') {
            let behind = &self.text[at + sign.len()..];
            let length = behind.find(|next: char| !next.is_ascii_digit() && next != '.');
            let number = behind[..length.unwrap_or(behind.len())].trim_end_matches('.');
            let owner = owner_of_section(&self.text[..at]);
            let path = path_at_end(owner);
            let document = if path.ends_with(".md") {
                // A missing document is reported elsewhere.
                let Some(document) = self.find(path) else {
                    continue;
                };
                document
            } else if is_standard(owner) {
                continue;
            } else if self.is_document() {
                self.file.to_owned()
            } else {
                wrong.push((at, format!("§{number} of which document?")));
                continue;
            };
            let has_number = |title: &String| {
                let first = title.split(' ').next().unwrap_or_default();
                first.trim_end_matches('.') == number
            };
            if !self.titles_of(&document).iter().any(has_number) {
                wrong.push((at, format!("{} has no §{number}", document.display())));
            }
        }
        wrong
    }

    /// Invalid relative links of a document, to any file or directory.
    fn wrong_links(&self) -> Vec<(usize, String)> {
        let mut wrong = Vec::new();
        for (at, opening) in self.text.match_indices("](") {
            let behind = &self.text[at + opening.len()..];
            let Some((target, _)) = behind.split_once(')') else {
                continue;
            };
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            // Skip web addresses, and missing documents, which are reported elsewhere.
            if target.contains(':') || path.ends_with(".md") && self.find(path).is_none() {
                continue;
            }
            let resolved = match path {
                "" => self.file.to_owned(),
                path => self.beside(path),
            };
            if resolved != self.file && !self.files.iter().any(|known| known.starts_with(&resolved))
            {
                wrong.push((at, format!("there is no {path} beside this document")));
            } else if !anchor.is_empty() && !anchors(&self.titles_of(&resolved)).contains(anchor) {
                wrong.push((at, format!("{} has no #{anchor}", resolved.display())));
            }
        }
        wrong
    }
}

/// The text of a file without line breaks and comment markers, because a reference can continue in
/// the next line. Also returns the offset of each line.
fn on_one_line(content: &str) -> (String, Vec<usize>) {
    let mut text = String::new();
    let mut line_starts = Vec::new();
    for line in content.lines() {
        line_starts.push(text.len());
        let line = line.trim().trim_start_matches(['/', '!', '#', '*', '>']);
        // Quotes in string literals are escaped, and a string can continue in the next line.
        let line = line.trim_end_matches('\\').replace("\\\"", "\"");
        text.push_str(line.trim());
        text.push(' ');
    }
    (text, line_starts)
}

/// The path at the end of `text`.
fn path_at_end(text: &str) -> &str {
    let is_of_path = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    &text[text.trim_end_matches(is_of_path).len()..]
}

/// Removes `.` and `..` from a path.
fn resolve(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => {
                resolved.pop();
            }
            Component::CurDir => {}
            part => resolved.push(part),
        }
    }
    resolved
}

/// The section titles named directly before or after a document.
fn titles_beside<'a>(before: &'a str, behind: &'a str) -> Vec<&'a str> {
    let behind = match before.ends_with("](") {
        true => behind.trim_start_matches(')'),
        false => behind.trim_start_matches('`'),
    };
    let after = behind
        .strip_prefix(", \"")
        .and_then(|title| title.split_once('"'));
    let before = before.trim_end_matches(['[', '`']);
    let first = ["\" of ", "\" in "]
        .iter()
        .find_map(|joint| before.strip_suffix(joint))
        .and_then(|title| title.rsplit_once('"'));
    let titles = [after.map(|(title, _)| title), first.map(|(_, title)| title)];
    titles.into_iter().flatten().collect()
}

/// The text before a section number, or before the first of several.
fn owner_of_section(before: &str) -> &str {
    let before = before.trim_end().trim_end_matches(['`', ')']);
    let others = before.trim_end_matches(',').trim_end_matches(" and");
    match others.rsplit_once(' ') {
        Some((owner, last)) if last.starts_with('§') => owner_of_section(owner),
        _ => before,
    }
}

fn is_standard(owner: &str) -> bool {
    let mut words = owner.split_whitespace().rev().take(3);
    words.any(|word| STANDARDS.iter().any(|standard| word.contains(standard)))
}

/// The section titles of a document, without comments in code blocks.
fn titles(content: &str) -> Vec<String> {
    let mut is_code = false;
    let mut titles = Vec::new();
    for line in content.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        }
        let title = line.trim_start_matches('#');
        if !is_code && title.len() < line.len() && title.starts_with(' ') {
            titles.push(title.trim().to_owned());
        }
    }
    titles
}

/// The anchors that GitHub generates from titles.
fn anchors(titles: &[String]) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for title in titles {
        let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        let kept: String = title.to_lowercase().chars().filter(is_kept).collect();
        let name = kept.replace(' ', "-");
        let mut anchor = name.clone();
        for number in 1.. {
            if anchors.insert(anchor) {
                break;
            }
            anchor = format!("{name}-{number}");
        }
    }
    anchors
}
