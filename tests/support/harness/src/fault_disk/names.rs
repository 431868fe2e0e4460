//! The file names on the disk, from the recorded changes
//! (`tests/support/harness/fault_disk/names.c`).

use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    /// A file, with the id of its contents.
    File(u64),
}

/// Paths relative to the root. Directories come before their contents.
pub(super) type Names = BTreeMap<String, Node>;

/// Applies the changes in order.
pub(super) fn replay<'a>(changes: impl IntoIterator<Item = &'a str>) -> Names {
    let mut names = Names::new();
    for change in changes {
        let fields: Vec<_> = change.trim_end_matches('\n').split('\t').collect();
        let [state, kind, id, path, target] = fields[..] else {
            panic!("a change of a name has five fields: {change:?}");
        };
        // The state `+` means that the operation succeeded. The kinds are: create, mkdir, unlink,
        // remove a directory, link and rename.
        match (state, kind) {
            ("-", _) => {}
            ("+", "c") => drop(names.insert(path.to_owned(), Node::File(id.parse().unwrap()))),
            ("+", "m") => drop(names.insert(path.to_owned(), Node::Directory)),
            ("+", "u" | "d") => drop(names.remove(path).expect("what is removed was there")),
            ("+", "l") => drop(names.insert(target.to_owned(), names[path])),
            ("+", "r") => rename(&mut names, path, target),
            _ => panic!("not a change of a name: {change:?}"),
        }
    }
    names
}

fn rename(names: &mut Names, from: &str, to: &str) {
    let node = names.remove(from).expect("what is renamed was there");
    names.insert(to.to_owned(), node);
    let inside = format!("{from}/");
    let moved: Vec<_> = names
        .range(inside.clone()..)
        .map(|(path, _)| path.clone())
        .take_while(|path| path.starts_with(&inside))
        .collect();
    for path in moved {
        let node = names.remove(&path).unwrap();
        names.insert(format!("{to}/{}", &path[inside.len()..]), node);
    }
}
