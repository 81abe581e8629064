//! Help and usage texts, generated from the command tree.

use go::quote;

use crate::command::{CliCommand, CommandAction, CommandPath};
use crate::failure::{CliFailure, write_stdout};
use crate::flags::{Flag, FlagType};

/// Returns the output of the `version` command: the etcd version that the binary is compatible
/// with, and the API version, which is the same without the patch number.
#[must_use]
pub fn version(binary: &str, etcd_version: &str) -> String {
    let api = etcd_version.rsplit_once('.').map_or(etcd_version, |(api, _)| api);
    format!("{binary} version: {etcd_version}\nAPI version: {api}\n")
}

/// Prints [`version`], and then etcdd's own release number. The release goes to standard error,
/// because scripts written for etcd parse standard output.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn print_version(binary: &str, etcd_version: &str, release: &str) -> Result<(), CliFailure> {
    write_stdout(version(binary, etcd_version).as_bytes())?;
    eprintln!("etcdd release: {release}");
    Ok(())
}

static HELP: Flag = Flag::new("help", FlagType::Bool, "print help").short('h');

/// Returns the command names in `path` as a user types them, such as `etcdctl user get`.
#[must_use]
pub fn title<C>(path: &CommandPath<C>) -> String {
    let names: Vec<&str> = path.iter().map(|command| command.name).collect();
    names.join(" ")
}

/// Returns the [`description`] of a command, followed by a hint on how to list the global flags.
///
/// # Panics
///
/// Panics if the path is empty.
#[must_use]
pub fn help<C>(path: &CommandPath<C>) -> String {
    let root = path[0].name;
    description(path)
        + &format!("Run '{root} options' to list the flags that all commands accept.\n")
}

/// Returns a command's description, usage and examples.
///
/// # Panics
///
/// Panics if the path is empty.
#[must_use]
pub fn description<C>(path: &CommandPath<C>) -> String {
    let command = path.last().expect("a path has at least the root command");
    let mut text = format!("{}\n\n{}", command.about, usage(path));
    if !command.examples.is_empty() {
        text += &format!("Examples:\n  {}\n\n", command.examples.join("\n  "));
    }
    text
}

/// Returns the usage text of a command: its arguments, subcommands and flags.
///
/// # Panics
///
/// Panics if the path is empty.
#[must_use]
pub fn usage<C>(path: &CommandPath<C>) -> String {
    let command = path.last().expect("a path has at least the root command");
    let title = title(path);
    let arguments = command.arguments;
    let mut text = match command.action {
        CommandAction::Group(_) => format!("Usage:\n  {title} [command]\n\n"),
        _ => format!("Usage:\n  {title} [options] {arguments}").trim_end().to_owned() + "\n\n",
    };
    if let CommandAction::Group(groups) = command.action {
        for (heading, commands) in groups {
            list_commands(&mut text, heading, commands);
        }
    }
    // Skip the root's persistent flags, because the `options` command lists them.
    let inherited = path.iter().skip(1).flat_map(|command| command.persistent_flags);
    let mut flags: Vec<&Flag> = command.flags.iter().chain(inherited).chain([&HELP]).collect();
    flags.sort_by_key(|flag| flag.name);
    text.push_str("Flags:\n");
    text.push_str(&list_flags(&flags));
    text.push('\n');
    text
}

/// Returns the output of the `options` command: the global flags, which all commands accept.
#[must_use]
pub fn options<C>(root: &CliCommand<C>) -> String {
    let flags: Vec<&Flag> = root.persistent_flags.iter().collect();
    format!("All commands accept these flags:\n\n{}", list_flags(&flags))
}

/// The minimum width of the name column in command lists, so that most groups line up.
const NAME_COLUMNS_MIN: usize = 11;

fn list_commands<C>(text: &mut String, heading: &str, commands: &[CliCommand<C>]) {
    let names = commands.iter().map(|command| command.name.len());
    let width = names.max().unwrap_or_default().max(NAME_COLUMNS_MIN);
    text.push_str(&format!("{heading}\n"));
    for command in commands {
        let summary = command.about.lines().next().unwrap_or_default();
        text.push_str(&format!("  {:width$} {summary}\n", command.name));
    }
    text.push('\n');
}

fn list_flags(flags: &[&Flag]) -> String {
    let names: Vec<String> = flags.iter().map(|flag| name_column(flag)).collect();
    let width = names.iter().map(String::len).max().unwrap_or_default();
    let lines = flags
        .iter()
        .zip(names)
        .map(|(flag, name)| format!("{name:width$}   {}{}\n", flag.about, default_suffix(flag)));
    lines.collect()
}

fn name_column(flag: &Flag) -> String {
    let short = flag.short.map_or("    ".to_owned(), |short| format!("-{short}, "));
    let kind = match flag.kind {
        FlagType::Bool => "",
        FlagType::Duration | FlagType::Period => " duration",
        FlagType::Int => " int",
        FlagType::String => " string",
        FlagType::Strings => " strings",
    };
    format!("  {short}--{}{kind}", flag.name)
}

fn default_suffix(flag: &Flag) -> String {
    match (flag.default, flag.kind) {
        ("", _) => String::new(),
        (default, FlagType::String) => format!(" (default {})", quote(default.as_bytes())),
        (default, FlagType::Strings) => format!(" (default [{default}])"),
        (default, _) => format!(" (default {default})"),
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{CliCommand, CommandPath};
    use crate::flags::{Flag, FlagType, ParsedArgs};
    use crate::help::{help, usage};

    static FLAGS: [Flag; 3] = [
        Flag::new("prefix", FlagType::Bool, "match a prefix"),
        Flag::new("interactive", FlagType::Bool, "print prompts").short('i'),
        Flag::new("lease", FlagType::String, "lease ID").default("0"),
    ];
    static CHILDREN: [CliCommand<ParsedArgs>; 1] =
        [CliCommand::new("open", "<file>", "Opens a file.\n\nThe file must exist.", |_| Ok(()))
            .flags(&FLAGS)];
    static ROOT: CliCommand<ParsedArgs> =
        CliCommand::group("tool", "A tool.", &[("Commands:", &CHILDREN)]);

    #[test]
    fn a_command_shows_its_details_and_flags() {
        let path: CommandPath<ParsedArgs> = vec![&ROOT, &CHILDREN[0]];
        let usage_text = usage(&path);
        assert_eq!(
            usage_text,
            "Usage:\n  tool open [options] <file>\n\nFlags:\n  \
         -h, --help           print help\n  \
         -i, --interactive    print prompts\n      \
         --lease string   lease ID (default \"0\")\n      \
         --prefix         match a prefix\n\n"
        );
        assert_eq!(
            help(&path),
            format!(
                "Opens a file.\n\nThe file must exist.\n\n{usage_text}Run 'tool options' to list \
                 the flags that all commands accept.\n"
            )
        );
    }

    #[test]
    fn a_group_lists_its_commands_with_their_summaries() {
        let path: CommandPath<ParsedArgs> = vec![&ROOT];
        assert_eq!(
            help(&path),
            "A tool.\n\nUsage:\n  tool [command]\n\nCommands:\n  open        Opens a file.\n\n\
             Flags:\n  -h, --help   print help\n\n\
             Run 'tool options' to list the flags that all commands accept.\n"
        );
    }
}
