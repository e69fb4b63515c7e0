//! The commands in a `console` block of a document.
//!
//! A line such as `node01$ docker info` is a command on that host, and the following lines are its
//! output. In the output, `…` stands for any text.

/// A command with its printed output.
#[derive(Debug)]
pub struct DocumentedCommand<'a> {
    /// Empty if the prompt names no host.
    pub host: &'a str,
    pub line: &'a str,
    pub output: String,
}

/// The commands of a block in which `prompt` follows the name of the host.
pub fn documented_commands<'a>(block: &'a str, prompt: &str) -> Vec<DocumentedCommand<'a>> {
    let mut commands: Vec<DocumentedCommand<'_>> = Vec::new();
    for line in block.lines() {
        match line.split_once(prompt) {
            Some((host, line)) if !host.contains(' ') => commands.push(DocumentedCommand {
                host,
                line,
                output: String::new(),
            }),
            _ => commands.last_mut().unwrap().output += &format!("{line}\n"),
        }
    }
    commands
}

impl DocumentedCommand<'_> {
    /// Whether the printed output is part of the actual one, without regard to the width of blanks.
    pub fn matches(&self, actual: &str) -> bool {
        let actual = with_single_blanks(actual);
        let mut rest = actual.as_str();

        for part in with_single_blanks(&self.output).split('…') {
            match rest.split_once(part.trim()) {
                Some((_, after)) => rest = after,
                None => return false,
            }
        }
        true
    }
}

fn with_single_blanks(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
