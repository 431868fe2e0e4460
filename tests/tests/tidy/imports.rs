//! Limits cyclic imports between the files of a crate, because such files can only be understood
//! together.

use super::{none, root, tracked_files};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Maximum number of a crate's files that import each other, directly or indirectly.
const TIED_MAX: usize = 4;

#[test]
fn few_files_of_the_server_import_each_other() {
    for folder in ["server/node/src", "server/src"] {
        let modules = Modules::of(folder);
        assert!(modules.texts.len() > 25, "the files were not found");
        none(
            &format!("files of {folder} that import each other"),
            &modules.tied(),
        );
    }
}

/// The source of each module of a crate by its path, such as `grpc::kv`, without comments and unit
/// tests.
struct Modules {
    texts: BTreeMap<String, String>,
}

impl Modules {
    fn of(folder: &str) -> Self {
        let files = tracked_files().into_iter();
        let files = files.filter(|file| file.starts_with(folder) && !is_test(file));
        let texts = files.filter_map(|file| {
            let module = file.strip_prefix(folder).ok()?.to_str()?;
            let module = module.strip_suffix(".rs")?.replace('/', "::");
            let module = module.strip_suffix("::mod").unwrap_or(&module).to_owned();
            let text = fs::read_to_string(root().join(&file)).ok()?;
            let text = text.split("#[cfg(test)]").next()?;
            let lines = text.lines().map(|line| line.split("//").next());
            Some((module, lines.flatten().collect::<Vec<_>>().join("\n")))
        });
        Self {
            texts: texts.collect(),
        }
    }

    /// The groups of more than [`TIED_MAX`] modules that import each other.
    fn tied(&self) -> Vec<String> {
        let imports: BTreeMap<&str, BTreeSet<String>> = self
            .texts
            .keys()
            .map(|module| (&**module, self.imports(module)))
            .collect();
        let reached = |from: &str| {
            let mut seen = BTreeSet::new();
            let mut next = vec![from];
            while let Some(module) = next.pop() {
                for other in &imports[module] {
                    if seen.insert(&**other) {
                        next.push(other);
                    }
                }
            }
            seen
        };
        let reached: BTreeMap<&str, BTreeSet<&str>> = imports
            .keys()
            .map(|module| (*module, reached(module)))
            .collect();
        let tied: BTreeSet<String> = reached
            .iter()
            .map(|(module, others)| {
                others
                    .iter()
                    .filter(|other| reached[*other].contains(module))
            })
            .map(|tied| tied.copied().collect::<Vec<_>>())
            .filter(|tied| tied.len() > TIED_MAX)
            .map(|tied| tied.join(", "))
            .collect();
        tied.into_iter().collect()
    }

    /// The modules whose items a module uses, through `use` or with their path.
    fn imports(&self, module: &str) -> BTreeSet<String> {
        let text = &self.texts[module];
        let used = uses(text).into_iter().filter(|(_, is_export)| !is_export);
        let mut paths: Vec<String> = used.map(|(path, _)| path).collect();
        for start in ["super::", "super::"] {
            let found = text.match_indices(start).map(|(at, _)| &text[at..]);
            let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
            paths.extend(found.map(|rest| {
                let end = rest.find(|c| !is_path(c)).unwrap_or(rest.len());
                rest[..end].to_owned()
            }));
        }
        let resolved = paths.iter().filter_map(|path| self.resolve(module, path));
        resolved.filter(|other| other != module).collect()
    }

    /// The module that defines the item with this path. Follows re-exports.
    fn resolve(&self, from: &str, path: &str) -> Option<String> {
        let mut parts: Vec<&str> = path.split("::").filter(|part| !part.is_empty()).collect();
        let mut base: Vec<&str> = from.split("::").collect();
        match *parts.first()? {
            "crate" => base.clear(),
            "super" => {
                base.pop();
            }
            "self" => {}
            first => {
                let child = format!("{from}::{first}");
                self.texts.contains_key(&child).then_some(())?;
                parts.insert(0, "self");
            }
        }
        base.extend(&parts[1..]);
        let Some(length) = (1..=base.len())
            .rev()
            .find(|length| self.texts.contains_key(&base[..*length].join("::")))
        else {
            // An item of the crate's root file.
            return (parts[0] == "crate" && self.texts.contains_key("lib"))
                .then(|| "lib".to_owned());
        };
        let module = base[..length].join("::");
        let name = base.get(length)?;
        let exports = uses(&self.texts[&module]).into_iter();
        let exported = exports
            .filter(|(_, is_export)| *is_export)
            .find(|(path, _)| path.ends_with(&format!("::{name}")));
        match exported {
            Some((path, _)) => self.resolve(&module, &path).or(Some(module)),
            None => Some(module),
        }
    }
}

fn is_test(file: &Path) -> bool {
    file.iter()
        .any(|part| part == "tests" || part == "tests.rs")
}

/// All paths in `use` declarations, and whether they are re-exported.
fn uses(text: &str) -> Vec<(String, bool)> {
    let mut found = Vec::new();
    for statement in text.split(';') {
        let Some((before, tree)) = statement.rsplit_once("use ") else {
            continue;
        };
        let before = before.lines().last().unwrap_or_default().trim();
        if before.is_empty() || before.starts_with("pub") {
            let tree: String = tree.split_whitespace().collect();
            expand("", &tree, &mut |path| {
                found.push((path, !before.is_empty()));
            });
        }
    }
    found
}

/// Calls `take` with each path of a `use` tree such as `a::{b, c::d}`.
fn expand(prefix: &str, tree: &str, take: &mut dyn FnMut(String)) {
    let Some((start, rest)) = tree.split_once('{') else {
        return take(format!("{prefix}{tree}"));
    };
    let prefix = format!("{prefix}{start}");
    let (mut depth, mut begin) = (0, 0);
    for (at, c) in rest.char_indices() {
        match c {
            '{' => depth += 1,
            '}' | ',' if depth == 0 => {
                if at > begin {
                    expand(&prefix, &rest[begin..at], take);
                }
                begin = at + 1;
            }
            '}' => depth -= 1,
            _ => {}
        }
    }
}
