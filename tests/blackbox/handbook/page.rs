//! Reads a Markdown page: its commands, the output that it shows, and the directives for the test.

/// Languages of blocks that hold no commands.
const OTHER_LANGUAGES: [&str; 11] = [
    "go", "haproxy", "ini", "json", "nginx", "promql", "python", "rust", "text", "toml", "yaml",
];
/// A line that begins with one of these is a command, whatever language its block claims.
const COMMAND_STARTS: [&str; 11] = [
    "$ ",
    "cargo ",
    "curl ",
    "docker ",
    "etcdctl ",
    "export ",
    "helm ",
    "holdfast -",
    "holdfastctl ",
    "kubectl ",
    "sudo ",
];
/// The machines of a site. Commands are typed on the first, unless the page names another.
pub(crate) const MACHINES: [&str; 6] = ["admin", "n1", "n2", "n3", "n4", "n5"];

/// Commands that run together, and their expected output.
#[derive(Clone, Debug, Default)]
pub(crate) struct Step {
    /// Its line in the page, from 1.
    pub(crate) line: usize,
    pub(crate) machines: Vec<String>,
    pub(crate) commands: String,
    /// The output that the page shows. If there is none, any output passes.
    pub(crate) shown: Vec<String>,
    /// The step keeps running, and the page goes on when it has printed this text.
    pub(crate) background_until: Option<String>,
    pub(crate) is_retried: bool,
    /// It runs only with `HOLDFAST_FULL=1`, even if the rest of its page always runs.
    pub(crate) is_long: bool,
}

/// Who runs a block of commands.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum Runner {
    #[default]
    Handbook,
    /// Another test or a drill, by its path.
    Other(String),
    /// No test runs the block, for this reason.
    Nobody(String),
}

/// A block of commands that a reader sees.
#[derive(Debug)]
pub(crate) struct Block {
    pub(crate) line: usize,
    pub(crate) runner: Runner,
    pub(crate) is_long: bool,
    pub(crate) commands: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Page {
    /// The path from the root of the repository.
    pub(crate) name: String,
    pub(crate) blocks: Vec<Block>,
    /// What this test types, with the hidden steps.
    pub(crate) steps: Vec<Step>,
    /// Programs that the page needs beyond those that all pages may use.
    pub(crate) needs: Vec<String>,
    /// Programs that only its long steps need.
    pub(crate) long_needs: Vec<String>,
    pub(crate) is_long: bool,
    /// The runner of blocks without a directive of their own.
    runner: Runner,
}

/// The directives for the next block.
#[derive(Debug, Default, PartialEq)]
struct Directives {
    machines: Vec<String>,
    background_until: Option<String>,
    is_retried: bool,
    is_long: bool,
    /// The path to which the block's text is written, instead of being run.
    file: Option<String>,
    runner: Option<Runner>,
}

impl Directives {
    fn step(&self, line: usize, commands: String) -> Step {
        let mut machines = self.machines.clone();
        if machines.is_empty() {
            machines.push(MACHINES[0].to_owned());
        }
        Step {
            line,
            machines,
            commands,
            shown: Vec::new(),
            background_until: self.background_until.clone(),
            is_retried: self.is_retried,
            is_long: self.is_long,
        }
    }
}

impl Page {
    /// Parses the page `name`. An error message begins with that name and the line number.
    pub(crate) fn read(name: &str, text: &str) -> Result<Page, String> {
        let mut page = Page {
            name: name.to_owned(),
            ..Page::default()
        };
        let mut directives = Directives::default();
        let mut lines = (1..).zip(text.lines());
        while let Some((number, line)) = lines.next() {
            let result = page.read_line(number, line, &mut lines, &mut directives);
            result.map_err(|error| format!("{name}:{number}: {error}"))?;
        }
        Ok(page)
    }

    /// Handles one line. If the line opens a block, this also takes the block's lines from `rest`.
    fn read_line<'a>(
        &mut self,
        number: usize,
        line: &str,
        rest: &mut impl Iterator<Item = (usize, &'a str)>,
        directives: &mut Directives,
    ) -> Result<(), String> {
        let text = line.trim();
        let indent = &line[..line.len() - line.trim_start().len()];
        if let Some(language) = text.strip_prefix("```") {
            let body = body_until("```", indent, rest)?;
            self.add_block(number, language, &body, &std::mem::take(directives))
        } else if text == "<!-- test: hidden" {
            let body = body_until("-->", indent, rest)?;
            let step = std::mem::take(directives).step(number, body.join("\n"));
            self.steps.push(step);
            Ok(())
        } else if let Some(directive) = text.strip_prefix("<!-- test:") {
            let directive = directive.strip_suffix("-->");
            self.add_directive(directive.ok_or("no `-->` ends it")?.trim(), directives)
        } else if text.starts_with("~~~")
            || text.starts_with("> ```")
            || indent.len() >= 4 && is_command(text)
        {
            Err("fence the block with backticks, outside of a quotation".to_owned())
        } else if text.is_empty() || *directives == Directives::default() {
            Ok(())
        } else {
            Err("the directive above belongs directly before a block".to_owned())
        }
    }

    fn add_directive(&mut self, text: &str, next: &mut Directives) -> Result<(), String> {
        let words = |list: &str| list.split_whitespace().map(str::to_owned).collect();
        if text == "long" {
            self.is_long = true;
        } else if text == "retry" {
            next.is_retried = true;
        } else if let Some(programs) = text.strip_prefix("needs ") {
            self.needs.extend::<Vec<_>>(words(programs));
        } else if let Some(programs) = text.strip_prefix("long block, needs ") {
            next.is_long = true;
            self.long_needs.extend::<Vec<_>>(words(programs));
        } else if let Some(path) = text.strip_prefix("page run by ") {
            self.runner = Runner::Other(path.to_owned());
        } else if let Some(path) = text.strip_prefix("run by ") {
            next.runner = Some(Runner::Other(path.to_owned()));
        } else if let Some(reason) = text.strip_prefix("not run: ") {
            next.runner = Some(Runner::Nobody(reason.to_owned()));
        } else if let Some(path) = text.strip_prefix("file ") {
            next.file = Some(path.to_owned());
        } else if let Some(quoted) = text.strip_prefix("background until ") {
            next.background_until = Some(quoted.trim_matches('"').to_owned());
        } else if let Some(machines) = text.strip_prefix("on ")
            && machines.split(' ').all(|name| MACHINES.contains(&name))
        {
            next.machines = words(machines);
        } else {
            return Err(format!("unknown directive `{text}`"));
        }
        Ok(())
    }

    fn add_block(
        &mut self,
        line: usize,
        language: &str,
        body: &[&str],
        directives: &Directives,
    ) -> Result<(), String> {
        let steps = match language {
            "sh" => vec![directives.step(line, body.join("\n"))],
            "console" => session(line, body, directives)?,
            _ => {
                self.check_other(language, body)?;
                Vec::new()
            }
        };
        let runner = directives.runner.as_ref().unwrap_or(&self.runner).clone();
        let typed = steps.iter().flat_map(|step| step.commands.lines());
        let commands: Vec<String> = typed.map(str::to_owned).collect();
        if let Some(path) = &directives.file {
            let text = body.join("\n");
            let save = format!(
                "mkdir -p \"$(dirname {path})\"\ncat > {path} <<'END OF FILE'\n{text}\nEND OF FILE"
            );
            self.steps.push(directives.step(line, save));
        } else if runner == Runner::Handbook {
            self.steps.extend(steps);
        }
        if !commands.is_empty() {
            self.blocks.push(Block {
                line,
                runner,
                is_long: directives.is_long,
                commands,
            });
        }
        Ok(())
    }

    /// No command may escape the test in a block of another language.
    fn check_other(&self, language: &str, body: &[&str]) -> Result<(), String> {
        if !OTHER_LANGUAGES.contains(&language) {
            let others = OTHER_LANGUAGES.join(", ");
            return Err(format!("name the block's language: sh, console, {others}"));
        }
        // This page is made from the code, and shows the syntax of commands.
        let is_reference = self.name == "docs/reference/commands.md";
        match body.iter().find(|line| is_command(line)) {
            Some(line) if !is_reference => Err(format!("a command in a {language} block: {line}")),
            _ => Ok(()),
        }
    }
}

fn is_command(line: &str) -> bool {
    COMMAND_STARTS.iter().any(|start| line.starts_with(start))
}

fn body_until<'a>(
    end: &str,
    indent: &str,
    lines: &mut impl Iterator<Item = (usize, &'a str)>,
) -> Result<Vec<&'a str>, String> {
    let mut body = Vec::new();
    for (_, line) in lines {
        if line.trim() == end {
            return Ok(body);
        }
        body.push(line.strip_prefix(indent).unwrap_or(line));
    }
    Err(format!("no line `{end}` ends the block"))
}

/// The steps of a `console` block: one for each prompt.
fn session(first: usize, body: &[&str], directives: &Directives) -> Result<Vec<Step>, String> {
    let mut steps: Vec<Step> = Vec::new();
    for (number, line) in (first + 1..).zip(body) {
        if let Some((machine, command)) = line.split_once("$ ")
            && (machine.is_empty() || MACHINES.contains(&machine))
        {
            let mut step = directives.step(number, command.to_owned());
            if !machine.is_empty() {
                step.machines = vec![machine.to_owned()];
            }
            // Only the last command of a block can keep running.
            if let Some(earlier) = steps.last_mut() {
                earlier.background_until = None;
            }
            steps.push(step);
            continue;
        }
        let step = steps.last_mut().ok_or("the block must begin with `$ `")?;
        // A line with the prompt `> ` continues the command. Other lines are expected output.
        match line.strip_prefix("> ") {
            Some(more) if step.shown.is_empty() => step.commands += &format!("\n{more}"),
            _ => step.shown.push((*line).to_owned()),
        }
    }
    Ok(steps)
}
