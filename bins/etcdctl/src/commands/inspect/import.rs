//! `import`: writes the keys in a file of JSON lines.

use std::fs::File;
use std::io::{BufReader, Read, stdin};

use go::{quote, system_words};
use tools::inspect::{
    self, Cell, CheckedInput, ImportError, ImportOptions, Imported, LineError, LineProblem,
};

use super::{announce_objects, explained};
use crate::call::{Call, cause};
use crate::commands::path;
use crate::commands::report::Report;
use crate::failure::{Exit, Failure};
use crate::flags::{Flag, FlagType};

pub(crate) static FLAGS: [Flag; 3] = [
    Flag::new("dry-run", FlagType::Bool, "check the file and count the changes, but write nothing"),
    Flag::new("ignore-leases", FlagType::Bool, "write all keys without leases"),
    Flag::new("keep-existing", FlagType::Bool, "write only keys that do not exist"),
];

pub(crate) fn import(call: &Call) -> Result<(), Failure> {
    let [file] = call.exactly("import expects one argument <filename>, or - for stdin")?;
    let mut report = Report::new(call, ["created", "updated", "unchanged", "expired", "dry_run"])?;
    let bytes_max = call.settings()?.send_bytes_max;
    let input = CheckedInput::read(BufReader::new(open(file)?), bytes_max);
    let input = input.map_err(|error| explained("nothing was imported", failure_of(error)))?;
    if input.is_empty() {
        eprintln!("Warning: the input contains no keys");
    }
    let client = call.client()?;
    announce_objects(call, &client, input.kubernetes_objects(), input.encryption_keys())?;
    let is_dry = call.flags.bool("dry-run");
    let mut options = ImportOptions::default();
    options.is_dry_run = is_dry;
    options.ignores_leases = call.flags.bool("ignore-leases");
    options.keeps_existing = call.flags.bool("keep-existing");
    let Imported { created, updated, unchanged, expired, .. } =
        call.wait(inspect::import(&client, input, options))?.map_err(failure_of)?;
    let simple = format!(
        "{}: {created} created, {updated} updated, {unchanged} unchanged, {expired} expired",
        if is_dry { "Dry run" } else { "Imported" }
    );
    let [created, updated, unchanged, expired] =
        [created, updated, unchanged, expired].map(Cell::Number);
    report.row(&simple, [created, updated, unchanged, expired, Cell::Bool(is_dry)])?;
    report.finish()
}

fn open(file: &[u8]) -> Result<Box<dyn Read>, Failure> {
    if file == b"-" {
        return Ok(Box::new(stdin()));
    }
    let failure =
        |error| Failure::new(Exit::Io, format!("open {}: {}", quote(file), system_words(&error)));
    Ok(Box::new(File::open(path(file)).map_err(failure)?))
}

fn failure_of(error: ImportError) -> Failure {
    match &error {
        ImportError::Copy(_)
        | ImportError::Line(LineError { problem: LineProblem::Unreadable(_), .. }) => {
            Failure::new(Exit::Io, error.to_string())
        }
        ImportError::Invalid(lines) => {
            let lines = lines.iter().map(|line| format!("\n  {}", in_words(line)));
            Failure::input(format!("{error}{}", String::from_iter(lines)))
        }
        ImportError::Line(line) => Failure::input(in_words(line)),
        ImportError::Stopped { source, .. } => {
            Failure { logged: cause(source), ..Failure::new(Exit::Error, error.to_string()) }
        }
        _ => Failure::new(Exit::Error, error.to_string()),
    }
}

/// The error of a line, with the flag that sets the limit.
fn in_words(line: &LineError) -> String {
    match line.problem {
        LineProblem::TooLarge(max) => {
            format!("line {}: larger than --max-request-bytes={max}", line.number)
        }
        _ => line.to_string(),
    }
}
