//! A tenant's roles, users and issuers as YAML: docs/reference/access-file.md.
//!
//! Only the form is checked here. The server checks names, ranges and limits.

mod read;
#[cfg(test)]
mod tests;
pub(crate) mod write;
mod yaml;

use holdfast_proto::admin::AccessSpec;
use holdfast_runtime::input::without_long_words;

/// A file with a valid form.
pub(crate) struct AccessFile<'a> {
    name: &'a str,
    text: &'a str,
    root: yaml::Node,
    /// Its lists have the order of the file.
    pub(crate) spec: AccessSpec,
}

impl<'a> AccessFile<'a> {
    /// An error begins with `name:line: `.
    pub(crate) fn parse(name: &'a str, text: &'a str) -> Result<Self, String> {
        let located = |line, reason: &str| format!("{name}:{line}: {}", without_long_words(reason));
        let root = yaml::parse(text).map_err(|(line, reason)| located(line, &reason))?;
        let spec = read::spec(&root)
            .map_err(|error| located(yaml::line(text, error.node), &error.reason))?;
        Ok(AccessFile {
            name,
            text,
            root,
            spec,
        })
    }

    /// Returns `name:line` for a path in the spec, such as `users[3].roles[1]`. If the file omits
    /// the field, it is the line of its parent.
    pub(crate) fn locate(&self, path: &str) -> String {
        let mut node = &self.root;
        for step in path.split(['.', '[', ']']).filter(|step| !step.is_empty()) {
            let child = match step.parse::<usize>() {
                Ok(index) => node.children().get(index),
                Err(_) => node.field(&step.replace('_', "-")),
            };
            let Some(child) = child else { break };
            node = child;
        }
        format!("{}:{}", self.name, yaml::line(self.text, node.number))
    }
}
