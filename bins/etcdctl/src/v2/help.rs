//! Formats the help of the v2 commands in the layout of etcd 3.4.

use proto::ETCD_VERSION;

use super::flags::{HELP, V2Flag, V2FlagType};
use super::table::{ROOT, V2Action, V2Command};

/// Returns a command's help. `path` is the full command name, such as `etcdctl member add`.
pub(super) fn text(command: &V2Command, path: &str) -> String {
    let mut sections = vec![("NAME", format!("   {path} - {}\n", command.summary))];
    let mut flags: Vec<_> = command.flags.iter().map(flag_row).collect();
    let is_root = path == ROOT.name;
    match command.action {
        V2Action::Run(_) => {
            let options = if flags.is_empty() { "" } else { " [command options]" };
            sections.push(("USAGE", format!("   {path}{options} {}\n", command.arguments)));
            if !command.description.is_empty() {
                sections.push(("DESCRIPTION", command.description.to_owned()));
            }
        }
        V2Action::Subcommands(commands) => {
            let options = if is_root { " [global options]" } else { "" };
            let usage = format!("   {path}{options} command [command options] [arguments...]\n");
            sections.push(("USAGE", usage));
            let mut rows: Vec<_> = commands
                .iter()
                .map(|subcommand| (subcommand.name.to_owned(), subcommand.summary.to_owned()))
                .collect();
            if is_root {
                sections.push(("VERSION", format!("   {ETCD_VERSION}\n")));
                let summary = "Shows a list of commands or help for one command";
                rows.push(("help, h".to_owned(), summary.to_owned()));
            }
            sections.push(("COMMANDS", format_columns(&rows)));
            // List `--help` second to last, just before `--version`.
            flags.insert(flags.len().saturating_sub(1), flag_row(&HELP));
        }
    }
    if is_root {
        sections.push(("GLOBAL OPTIONS", format_columns(&flags)));
    } else if !flags.is_empty() {
        sections.push(("OPTIONS", format_columns(&flags) + "   \n"));
    }
    sections.iter().map(|(title, body)| format!("{title}:\n{body}")).collect::<Vec<_>>().join("\n")
}

fn flag_row(flag: &V2Flag) -> (String, String) {
    let value = match flag.kind {
        V2FlagType::Switch => "",
        _ if flag.names[0] == "output" => " simple",
        _ => " value",
    };
    let dashes = |name: &str| if name.len() == 1 { "-" } else { "--" };
    let forms: Vec<_> =
        flag.names.iter().map(|name| format!("{}{name}{value}", dashes(name))).collect();
    let default = if flag.kind == V2FlagType::Number { " (default: 0)" } else { "" };
    (forms.join(", "), format!("{}{default}", flag.help))
}

fn format_columns(rows: &[(String, String)]) -> String {
    let width = rows.iter().map(|(left, _)| left.len()).max().unwrap_or(0);
    let lines = rows.iter().map(|(left, right)| format!("   {left:width$}  {right}\n"));
    lines.collect::<Vec<_>>().concat()
}
