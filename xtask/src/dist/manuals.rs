//! Manual pages and completion scripts. The programs themselves supply their texts.

use harness::help;

use super::options::VERSION;
use super::programs::Programs;

const SHELLS: [&str; 4] = ["bash", "fish", "powershell", "zsh"];

/// Each shell with its script. The server has none.
pub(crate) fn completions(
    programs: &Programs,
    program: &str,
) -> Result<Vec<(&'static str, String)>, String> {
    let shells = SHELLS.into_iter().filter(|_| program != "etcdd");
    let script = |shell| Ok((shell, programs.output(program, &format!("completion {shell}"))?));
    shells.map(script).collect()
}

/// A page for `man`, with the help of each command.
pub(crate) fn manual_page(programs: &Programs, program: &str) -> Result<String, String> {
    let purpose = match program {
        "etcdctl" => "the client of etcd and etcdd",
        "etcdutl" => "manages the data directories of stopped members of etcdd",
        _ => "a distributed key-value store that speaks etcd's API",
    };
    let mut page = format!(
        ".TH {} 1 \"\" \"etcdd {VERSION}\"\n.SH NAME\n{program} \\- {purpose}\n.SH DESCRIPTION\n",
        program.to_uppercase()
    );
    page += &verbatim(&programs.output(program, "--help")?);
    page += ".SH COMMANDS\n";
    let mut open: Vec<String> = match program {
        "etcdd" => ["grpc-proxy start", "gateway start", "verify", "move", "join", "init"]
            .map(str::to_owned)
            .into(),
        _ => help::subcommands(&programs.output(program, "--help")?, "").rev().collect(),
    };
    while let Some(command) = open.pop() {
        // The command `options` is the help of the flags that all commands accept.
        let ending = if command == "options" { "" } else { " --help" };
        let text = programs.output(program, &format!("{command}{ending}"))?;
        open.extend(help::subcommands(&text, &command).rev());
        let (text, _) = text.split_once("\nRun '").unwrap_or((&text, ""));
        page += &format!(".SS \"{program} {command}\"\n{}", verbatim(text));
    }
    Ok(page + ".SH SEE ALSO\nThe manual is in /usr/share/doc/etcdd, or beside the programs.\n")
}

/// A text that `man` shows as it is.
fn verbatim(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq");
    // A line that begins with a dot would be a request.
    let lines = escaped.trim_end().lines().map(|line| format!("\\&{line}\n"));
    format!(".nf\n{}.fi\n", lines.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::verbatim;

    #[test]
    fn no_text_becomes_a_request() {
        assert_eq!(verbatim(".so x\n'a\\n --b\n"), ".nf\n\\&.so x\n\\&\\(aqa\\en \\-\\-b\n.fi\n");
    }
}
