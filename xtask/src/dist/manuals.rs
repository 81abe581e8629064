//! Generates man pages and shell completion scripts from the output of the built binaries.

use harness::help;

use super::binaries::BuiltBinaries;
use super::options::VERSION;

const SHELLS: [&str; 4] = ["bash", "fish", "powershell", "zsh"];

/// Returns the completion script for each shell. The server has none.
pub(crate) fn completions(
    binaries: &BuiltBinaries,
    binary: &str,
) -> Result<Vec<(&'static str, String)>, String> {
    let shells = SHELLS.into_iter().filter(|_| binary != "etcdd");
    let script = |shell| Ok((shell, binaries.output(binary, &format!("completion {shell}"))?));
    shells.map(script).collect()
}

/// Returns a man page with the help text of each command.
pub(crate) fn manual_page(binaries: &BuiltBinaries, binary: &str) -> Result<String, String> {
    let purpose = match binary {
        "etcdctl" => "the client of etcd and etcdd",
        "etcdutl" => "manages the data directories of stopped members of etcdd",
        _ => "a distributed key-value store that speaks etcd's API",
    };
    let mut page = format!(
        ".TH {} 1 \"\" \"etcdd {VERSION}\"\n.SH NAME\n{binary} \\- {purpose}\n.SH DESCRIPTION\n",
        binary.to_uppercase()
    );
    page += &verbatim(&binaries.output(binary, "--help")?);
    page += ".SH COMMANDS\n";
    let mut pending: Vec<String> = match binary {
        "etcdd" => ["grpc-proxy start", "gateway start", "verify", "move", "join", "init"]
            .map(str::to_owned)
            .into(),
        _ => help::subcommands(&binaries.output(binary, "--help")?, "").rev().collect(),
    };
    while let Some(command) = pending.pop() {
        // The `options` command itself prints the help for the global flags.
        let help_flag = if command == "options" { "" } else { " --help" };
        let text = binaries.output(binary, &format!("{command}{help_flag}"))?;
        pending.extend(help::subcommands(&text, &command).rev());
        let (text, _) = text.split_once("\nRun '").unwrap_or((&text, ""));
        page += &format!(".SS \"{binary} {command}\"\n{}", verbatim(text));
    }
    Ok(page + ".SH SEE ALSO\nThe manual is in /usr/share/doc/etcdd, or beside the programs.\n")
}

/// Escapes text so that `man` displays it unchanged.
fn verbatim(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq");
    // Without `\&`, roff would treat a line that starts with a dot as a request.
    let lines = escaped.trim_end().lines().map(|line| format!("\\&{line}\n"));
    format!(".nf\n{}.fi\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::verbatim;

    #[test]
    fn verbatim_text_is_never_interpreted_as_roff() {
        assert_eq!(verbatim(".so x\n'a\\n --b\n"), ".nf\n\\&.so x\n\\&\\(aqa\\en \\-\\-b\n.fi\n");
    }
}
