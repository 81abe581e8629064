//! The command tree. Finds the subcommand that the command-line arguments select, as the Go library
//! `cobra` does, and runs it.

use crate::complete;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagError, FlagType, ParsedArgs};
use crate::help;

#[cfg(test)]
mod tests;

/// A command or subcommand. Its function takes a context `C`, which is built from the parsed
/// arguments.
pub struct CliCommand<C: 'static> {
    /// The name of the command.
    pub name: &'static str,
    /// A reserved prefix of the name. This prefix and all shorter ones select this command even if
    /// other names start with them, so that adding a command does not break existing abbreviations.
    pub abbreviation: &'static str,
    /// Like `abbreviation`, but only this exact prefix is reserved. Shorter ones stay ambiguous.
    pub alias: Option<&'static str>,
    /// The positional arguments, as shown in the usage line.
    pub arguments: &'static str,
    /// The description. The first line is a summary, which is all that command lists show. Details
    /// may follow after a blank line.
    pub about: &'static str,
    /// Example command lines for the help.
    pub examples: &'static [&'static str],
    /// The flags that apply only to this command.
    pub flags: &'static [Flag],
    /// The flags that apply to this command and all its subcommands.
    pub persistent_flags: &'static [Flag],
    /// What happens when the command is called.
    pub action: CommandAction<C>,
}

/// Groups of commands, each with its heading in the help.
pub type CommandGroups<C> = &'static [(&'static str, &'static [CliCommand<C>])];

/// The function of a command.
pub type CommandFn<C> = fn(&C) -> Result<(), CliFailure>;

/// What happens when a command is called.
pub enum CommandAction<C: 'static> {
    /// The command only has subcommands. Called without one, it prints its help.
    Group(CommandGroups<C>),
    /// The command prints the help of another command, which its arguments select.
    Help,
    /// The command calls this function.
    Run(CommandFn<C>),
}

impl<C> CliCommand<C> {
    /// Creates a command that calls a function. It has no flags until [`Self::flags()`] adds them.
    #[must_use]
    pub const fn new(
        name: &'static str,
        arguments: &'static str,
        about: &'static str,
        run: CommandFn<C>,
    ) -> Self {
        Self { arguments, ..Self::with_action(name, about, CommandAction::Run(run)) }
    }

    /// Creates a command that only has subcommands.
    #[must_use]
    pub const fn group(
        name: &'static str,
        about: &'static str,
        children: CommandGroups<C>,
    ) -> Self {
        Self::with_action(name, about, CommandAction::Group(children))
    }

    /// Creates the `help` command, which prints the help of other commands.
    #[must_use]
    pub const fn help() -> Self {
        let about = "Shows the help of a command.";
        Self { arguments: "[command]", ..Self::with_action("help", about, CommandAction::Help) }
    }

    const fn with_action(
        name: &'static str,
        about: &'static str,
        action: CommandAction<C>,
    ) -> Self {
        Self {
            name,
            arguments: "",
            about,
            examples: &[],
            flags: &[],
            persistent_flags: &[],
            abbreviation: "",
            alias: None,
            action,
        }
    }

    /// Reserves a prefix of the name, and all shorter ones, for this command.
    #[must_use]
    pub const fn abbreviation(mut self, abbreviation: &'static str) -> Self {
        self.abbreviation = abbreviation;
        self
    }

    /// Reserves exactly this prefix for this command.
    #[must_use]
    pub const fn alias(mut self, alias: &'static str) -> Self {
        self.alias = Some(alias);
        self
    }

    /// Sets the examples in the help.
    #[must_use]
    pub const fn examples(mut self, examples: &'static [&'static str]) -> Self {
        self.examples = examples;
        self
    }

    /// Sets the flags that apply only to this command.
    #[must_use]
    pub const fn flags(mut self, flags: &'static [Flag]) -> Self {
        self.flags = flags;
        self
    }

    /// Sets the flags that apply to this command and all its subcommands.
    #[must_use]
    pub const fn persistent_flags(mut self, persistent_flags: &'static [Flag]) -> Self {
        self.persistent_flags = persistent_flags;
        self
    }

    /// Returns the subcommands of all groups.
    pub(crate) fn children(&self) -> impl Iterator<Item = &'static Self> {
        let groups: CommandGroups<C> = match self.action {
            CommandAction::Group(groups) => groups,
            CommandAction::Help | CommandAction::Run(_) => &[],
        };
        groups.iter().flat_map(|(_, commands)| commands.iter())
    }

    /// Looks up a subcommand by its name, its alias or a reserved abbreviation. Otherwise returns
    /// the only subcommand whose name starts with `name`, if there is exactly one.
    fn child(&self, name: &[u8]) -> Option<&'static Self> {
        let is_abbreviation =
            |child: &Self| !name.is_empty() && child.abbreviation.as_bytes().starts_with(name);
        let is_match = |child: &&Self| {
            child.name.as_bytes() == name
                || child.alias.map(str::as_bytes) == Some(name)
                || is_abbreviation(child)
        };
        if let Some(child) = self.children().find(is_match) {
            return Some(child);
        }
        // etcd's tools also accept any unambiguous prefix of a name.
        let mut candidates =
            self.children().filter(|child| child.name.as_bytes().starts_with(name));
        let child = candidates.next()?;
        candidates.next().is_none().then_some(child)
    }
}

/// The chain of commands from the root to a subcommand.
pub type CommandPath<C> = Vec<&'static CliCommand<C>>;

/// Returns the flags that the last command in `path` accepts: its own flags, and the persistent
/// flags of every command in the path.
pub(crate) fn accepted_flags<C>(path: &CommandPath<C>) -> impl Iterator<Item = &'static Flag> {
    let own_flags = path.last().map_or(&[][..], |command| command.flags);
    own_flags.iter().chain(path.iter().flat_map(|command| command.persistent_flags))
}

/// Finds the command that the arguments select, parses its flags and runs it.
///
/// # Errors
///
/// Fails if the command is unknown, its flags are invalid, or the command itself fails.
pub fn run<C: From<ParsedArgs>>(
    root: &'static CliCommand<C>,
    arguments: &[Vec<u8>],
) -> Result<(), CliFailure> {
    if let [first, words @ ..] = arguments
        && first == complete::COMPLETE_COMMAND
    {
        return write_stdout(complete::candidates(root, words).as_bytes());
    }
    let (path, rest) = find_command(root, arguments);
    let command = path.last().expect("a path has at least the root command");
    // As in `cobra`, the root rejects an unknown subcommand before it parses the flags.
    if path.len() == 1
        && let Some(position) = first_positional(&path, &rest)
    {
        return Err(CliFailure::new(
            ExitKind::Error,
            unknown_command_message(root, &rest[position]),
        ));
    }
    let flags = match parse_flags(&path, &rest) {
        Ok(flags) => flags,
        Err(FlagError::Help) => {
            return write_stdout(help::help(&path).as_bytes());
        }
        Err(error) => return Err(CliFailure::bad_flags(error, help::usage(&path))),
    };
    match command.action {
        CommandAction::Group(_) => match flags.arguments.first() {
            None => write_stdout(help::help(&path).as_bytes()),
            // `cobra` prints the help and exits with 0, so that a script takes a misspelled or
            // removed command, such as `etcdctl snapshot restore`, for a success.
            Some(name) => {
                let group = Vec::from_iter(path.iter().map(|command| command.name)).join(" ");
                let message = format!("unknown command {} for \"{group}\"", go::quote(name));
                let failure = CliFailure::new(ExitKind::Error, message);
                Err(CliFailure { usage: Some(help::help(&path)), ..failure })
            }
        },
        CommandAction::Help => run_help_command(root, &flags.arguments),
        CommandAction::Run(run) => run(&C::from(flags)),
    }
}

/// Parses the flags of the command that [`run`] would call. Returns `None` if [`run`] would print
/// help or a usage error instead.
#[must_use]
pub fn parse<C>(root: &'static CliCommand<C>, arguments: &[Vec<u8>]) -> Option<ParsedArgs> {
    let (path, rest) = find_command(root, arguments);
    let CommandAction::Run(_) = path.last()?.action else { return None };
    parse_flags(&path, &rest).ok()
}

fn parse_flags<C>(path: &CommandPath<C>, arguments: &[Vec<u8>]) -> Result<ParsedArgs, FlagError> {
    let mut flags = ParsedArgs::new(accepted_flags(path)).parse(arguments)?;
    flags.command = path[1..].iter().map(|command| command.name).collect();
    Ok(flags)
}

/// Follows the arguments from the root to a subcommand. Returns the command path and the remaining
/// arguments.
pub(crate) fn find_command<C>(
    root: &'static CliCommand<C>,
    arguments: &[Vec<u8>],
) -> (CommandPath<C>, Vec<Vec<u8>>) {
    let mut path = vec![root];
    let mut rest = arguments.to_vec();
    while let Some(position) = first_positional(&path, &rest) {
        let command = path.last().expect("a path has at least the root command");
        let Some(child) = command.child(&rest[position]) else { break };
        path.push(child);
        rest.remove(position);
    }
    (path, rest)
}

/// Returns the position of the first argument that is neither a flag nor a flag's value. As in
/// `cobra`, an unknown flag is assumed to take the next argument as its value.
pub(crate) fn first_positional<C>(path: &CommandPath<C>, arguments: &[Vec<u8>]) -> Option<usize> {
    let takes_value = |argument: &[u8]| match argument {
        [b'-', b'-', name @ ..] if !name.contains(&b'=') => {
            !accepted_flags(path)
                .any(|flag| flag.kind == FlagType::Bool && flag.name.as_bytes() == name)
                && name != b"help"
        }
        [b'-', letter] => {
            let letter = Some(char::from(*letter));
            !accepted_flags(path).any(|flag| flag.kind == FlagType::Bool && flag.short == letter)
                && letter != Some('h')
        }
        _ => false,
    };
    let mut position = 0;
    while let Some(argument) = arguments.get(position) {
        if argument == b"--" {
            return None;
        }
        if !argument.starts_with(b"-") && !argument.is_empty() {
            return Some(position);
        }
        position += if takes_value(argument) { 2 } else { 1 };
    }
    None
}

fn unknown_command_message<C>(root: &CliCommand<C>, name: &[u8]) -> String {
    let name = String::from_utf8_lossy(name);
    let mut text = format!("unknown command \"{name}\" for \"{}\"\n", root.name);
    let suggestions: Vec<&str> = root
        .children()
        .map(|child| child.name)
        .filter(|child| edit_distance(&name, child) <= 2 || child.starts_with(&*name))
        .collect();
    if !suggestions.is_empty() {
        text.push_str("\nDid you mean this?\n");
        suggestions.iter().for_each(|name| text.push_str(&format!("\t{name}\n")));
        text.push('\n');
    }
    text.push_str(&format!("Run '{} --help' for usage.", root.name));
    text
}

/// Returns the Levenshtein distance between two words.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, letter) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for j in 0..b.len() {
            let substitution = diagonal + usize::from(letter != b[j]);
            diagonal = row[j + 1];
            row[j + 1] = substitution.min(row[j] + 1).min(row[j + 1] + 1);
        }
    }
    row[b.len()]
}

/// Prints the help of the command that `words` selects. An unknown command is not a failure,
/// because etcd's tools also exit with 0 in that case.
fn run_help_command<C>(root: &'static CliCommand<C>, words: &[Vec<u8>]) -> Result<(), CliFailure> {
    let (path, rest) = find_command(root, words);
    if path.len() == 1 && !rest.is_empty() {
        let words: Vec<_> = words.iter().map(|word| String::from_utf8_lossy(word)).collect();
        eprintln!("Unknown help topic [`{}`]", words.join("` `"));
        eprintln!("{}", help::usage(&path));
        Ok(())
    } else {
        write_stdout(help::help(&path).as_bytes())
    }
}
