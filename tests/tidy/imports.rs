//! Limits cyclic imports between the files of a crate, because such files can only be understood
//! together.

use super::{none, root, tracked_files};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// Crates, and the maximum number of their files that import each other, directly or indirectly.
/// With 1 there is no cycle.
const CYCLE_SIZE_MAX: &[(&str, usize)] = &[
    ("auth", 2),
    ("auth/audit", 1),
    ("certs", 1),
    ("cluster/consensus", 4),
    ("cluster/peer", 1),
    ("config", 1),
    ("client", 1),
    ("ctl", 1),
    ("server", 4),
    ("server/node", 1),
    ("storage/backup", 1),
    ("storage/state", 1),
    ("tests/endurance", 1),
];

#[test]
fn few_files_of_a_crate_import_each_other() {
    for (folder, max) in CYCLE_SIZE_MAX {
        none(
            &format!("files of {folder} that import each other"),
            &Modules::of(folder).cycles_above(*max),
        );
    }
}

#[test]
fn commands_and_state_do_not_import_the_machine_that_applies_them() {
    let modules = Modules::of("storage/state");
    assert!(modules.imports("crate::machine").contains("crate::command"));
    let is_machine = |module: &String| module.starts_with("crate::machine");
    let others = modules.texts.keys().filter(|module| !is_machine(module));
    let wrong = others.filter(|module| modules.imports(module).iter().any(is_machine));
    none(
        "modules that import `machine`",
        &wrong.cloned().collect::<Vec<_>>(),
    );
}

/// The source of each module of a crate by its path, such as `crate::grpc::kv`, without comments
/// and unit tests.
struct Modules {
    texts: BTreeMap<String, String>,
}

impl Modules {
    fn of(folder: &str) -> Self {
        let folder = &Path::new(folder).join("src");
        let files = tracked_files().into_iter();
        let files = files.filter(|file| file.strip_prefix(folder).is_ok_and(|it| !is_test(it)));
        // Beside a library, `main.rs` is a separate crate, and must not hide the re-exports of
        // `lib.rs`.
        let has_library = root().join(folder).join("lib.rs").exists();
        let files = files.filter(|file| !has_library || *file != folder.join("main.rs"));
        let texts = files.filter_map(|file| {
            let module = file.strip_prefix(folder).ok()?.to_str()?;
            let module = module.strip_suffix(".rs")?.replace('/', "::");
            let module = match module.trim_end_matches("::mod") {
                "lib" | "main" => "crate".to_owned(),
                module => format!("crate::{module}"),
            };
            let text = fs::read_to_string(root().join(&file)).ok()?;
            let text = text.split("#[cfg(test)]").next()?;
            let lines = text.lines().map(|line| line.split("//").next());
            Some((module, lines.flatten().collect::<Vec<_>>().join("\n")))
        });
        let texts: BTreeMap<_, _> = texts.collect();
        assert!(texts.contains_key("crate"), "no crate in {folder:?}");
        Self { texts }
    }

    /// The groups of more than `max` modules that import each other.
    fn cycles_above(&self, max: usize) -> Vec<String> {
        let imports: BTreeMap<&str, BTreeSet<String>> = self
            .texts
            .keys()
            .map(|module| (&**module, self.imports(module)))
            .collect();
        // The modules that `from` imports, directly or indirectly.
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
        // Two modules are in one group if each reaches the other.
        let tied: BTreeSet<String> = reached
            .iter()
            .map(|(module, others)| {
                others
                    .iter()
                    .filter(|other| reached[*other].contains(module))
            })
            .map(|tied| tied.copied().collect::<Vec<_>>())
            .filter(|tied| tied.len() > max)
            .map(|tied| tied.join(", "))
            .collect();
        tied.into_iter().collect()
    }

    /// The modules whose items a module uses, through `use` or with their path.
    fn imports(&self, module: &str) -> BTreeSet<String> {
        let text = &self.texts[module];
        let used = uses(text).into_iter().filter(|(_, is_export)| !is_export);
        let mut paths: Vec<String> = used.map(|(path, _)| path).collect();
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        let inline =
            words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
        // A path that ends with `::` begins a tree in a `use` declaration, which `uses` has
        // expanded.
        paths.extend(
            inline
                .filter(|path| !path.ends_with("::"))
                .map(str::to_owned),
        );
        let resolved = paths.iter().filter_map(|path| self.resolve(module, path));
        resolved.filter(|other| other != module).collect()
    }

    /// The module that defines the item with this path. Follows re-exports.
    fn resolve(&self, from: &str, path: &str) -> Option<String> {
        let mut module = from.to_owned();
        for (position, part) in path.split("::").enumerate() {
            let child = format!("{module}::{part}");
            match part {
                "self" => {}
                "crate" => module = part.to_owned(),
                "super" => module.truncate(module.rfind("::")?),
                _ if self.texts.contains_key(&child) => module = child,
                // Another crate.
                _ if position == 0 => return None,
                item => {
                    let mut used = uses(&self.texts[&module]).into_iter();
                    return match used.find(|(path, _)| path.ends_with(&format!("::{item}"))) {
                        Some((path, _)) => self.resolve(&module, &path),
                        None => Some(module),
                    };
                }
            }
        }
        Some(module)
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
