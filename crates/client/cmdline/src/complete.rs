//! Shell completion for commands and flags.
//!
//! The scripts contain no list of commands. Each script runs the binary with the words typed so
//! far, and the binary prints the candidates, so they always match the installed version.

use crate::command::{CliCommand, CommandFn, accepted_flags, find_command, first_positional};
use crate::failure::CliFailure;

/// The hidden subcommand that the scripts call, followed by the words typed so far. The last word,
/// which is being completed, is prefixed with `=` because some shells drop empty arguments.
pub const COMPLETE_COMMAND: &[u8] = b"__complete";

/// The Bash script. Bash splits `COMP_WORDS` at `=` and `:`, so the script splits the line itself.
/// The appended dot preserves an empty last word. In all scripts, `NAME` stands for the binary's
/// name.
const BASH: &str = r#"_NAME() {
    local -a words
    IFS=$' \t' read -a words <<<"${COMP_LINE:0:COMP_POINT}."
    local IFS=$'\n' last=$((${#words[@]} - 1))
    COMPREPLY=($("$1" __complete "${words[@]:1:last-1}" "=${words[last]%.}" 2>/dev/null))
}
complete -o default -F _NAME NAME
"#;

const FISH: &str = r#"function __NAME_complete
    set -l words (commandline -opc)
    $words[1] __complete $words[2..-1] "="(commandline -ct) 2>/dev/null
end
complete -c NAME -a '(__NAME_complete)'
"#;

const POWERSHELL: &str = r#"Register-ArgumentCompleter -Native -CommandName NAME -ScriptBlock {
    param($word, $line, $cursor)
    $before = @($line.CommandElements | Select-Object -Skip 1 |
        Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { "$_" })
    & NAME __complete @before "=$word" 2>$null | Where-Object { $_ -like "$word*" }
}
"#;

const ZSH: &str = r#"#compdef NAME
_NAME() {
    local -a found
    found=(${(f)"$(${words[1]} __complete "${(@)words[2,CURRENT-1]}" "=${words[CURRENT]}" \
        2>/dev/null)"})
    (( $#found )) && compadd -a found || _files
}
if [ "$funcstack[1]" = _NAME ]; then _NAME "$@"; else compdef _NAME NAME; fi
"#;

/// Creates the `completion` command. `run` is expected to print a [`script`].
#[must_use]
pub const fn command<C>(run: CommandFn<C>) -> CliCommand<C> {
    let about = "Prints a completion script for a shell.";
    CliCommand::new("completion", "<bash|fish|powershell|zsh>", about, run)
}

/// Returns the completion script of `binary`. `arguments` must contain only the name of the shell.
///
/// # Errors
///
/// Fails unless there is exactly one argument, and it is a supported shell.
pub fn script(binary: &str, arguments: &[Vec<u8>]) -> Result<String, CliFailure> {
    let script = match arguments {
        [shell] => match shell.as_slice() {
            b"bash" => BASH,
            b"fish" => FISH,
            b"powershell" => POWERSHELL,
            b"zsh" => ZSH,
            _ => return Err(unknown_shell(binary)),
        },
        _ => return Err(unknown_shell(binary)),
    };
    Ok(script.replace("NAME", binary))
}

fn unknown_shell(binary: &str) -> CliFailure {
    CliFailure::bad_arguments(format!(
        "{binary} completion needs the name of a shell: bash, fish, powershell or zsh"
    ))
}

/// Returns the candidates for the last word, one per line: flags if the word starts with a dash,
/// and subcommands otherwise.
pub(crate) fn candidates<C>(root: &'static CliCommand<C>, words: &[Vec<u8>]) -> String {
    let Some(([b'=', word @ ..], preceding_words)) =
        words.split_last().map(|(word, preceding_words)| (word.as_slice(), preceding_words))
    else {
        return String::new();
    };
    let (path, rest) = find_command(root, preceding_words);
    let mut matches: Vec<String> = if word.starts_with(b"-") {
        accepted_flags(&path)
            .map(|flag| format!("--{}", flag.name))
            .chain(["--help".into()])
            .collect()
    } else if first_positional(&path, &rest).is_none() {
        let children = path.last().into_iter().flat_map(|command| command.children());
        children.map(|command| command.name.to_owned()).collect()
    } else {
        Vec::new()
    };
    matches.retain(|name| name.as_bytes().starts_with(word));
    matches.sort();
    matches.into_iter().map(|name| name + "\n").collect()
}

#[cfg(test)]
mod tests;
