//! The `import` command, which reads a file of JSON lines and writes its keys to the cluster.

use std::fs::File;
use std::io::{BufReader, Read, stdin};

use client::{Client, Get};
use go::{os_error_message, quote};
use tools::inspect::{
    self, Cell, CheckedInput, ImportError, ImportOptions, ImportStats, LineError, LineProblem,
};

use super::{SKIP_ENCRYPTION_CHECK, check_objects, with_context};
use crate::call::{CommandCall, timeout_cause};
use crate::commands::path;
use crate::commands::report::RowPrinter;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};

pub(crate) static FLAGS: [Flag; 5] = [
    Flag::new(
        "allow-lower-revision",
        FlagType::Bool,
        "write Kubernetes objects from a higher revision",
    ),
    Flag::new("dry-run", FlagType::Bool, "check the file and count the changes, but write nothing"),
    Flag::new("ignore-leases", FlagType::Bool, "write all keys without leases"),
    Flag::new("keep-existing", FlagType::Bool, "write only keys that do not exist"),
    SKIP_ENCRYPTION_CHECK,
];

pub(crate) fn import(call: &CommandCall) -> Result<(), CliFailure> {
    let [file] = call.exact_arguments("import expects one argument <filename>, or - for stdin")?;
    let mut printer =
        RowPrinter::new(call, ["created", "updated", "unchanged", "expired", "dry_run"])?;
    let bytes_max = call.settings()?.send_bytes_max;
    let input = CheckedInput::read(BufReader::new(open(file)?), bytes_max);
    let input =
        input.map_err(|error| with_context("nothing was imported", import_failure(error)))?;
    if input.is_empty() {
        eprintln!("Warning: the input contains no keys");
    }
    let client = call.client()?;
    check_revision(call, &client, &input)?;
    check_objects(call, &client, input.kubernetes_objects(), input.encryption_keys())?;
    let is_dry_run = call.flags.bool("dry-run");
    let mut options = ImportOptions::default();
    options.is_dry_run = is_dry_run;
    options.ignores_leases = call.flags.bool("ignore-leases");
    options.keeps_existing = call.flags.bool("keep-existing");
    let ImportStats { created, updated, unchanged, expired, .. } =
        call.block_on(inspect::import(&client, input, options))?.map_err(import_failure)?;
    let simple = format!(
        "{}: {created} created, {updated} updated, {unchanged} unchanged, {expired} expired",
        if is_dry_run { "Dry run" } else { "Imported" }
    );
    let [created, updated, unchanged, expired] =
        [created, updated, unchanged, expired].map(Cell::Number);
    printer.row(&simple, [created, updated, unchanged, expired, Cell::Bool(is_dry_run)])?;
    printer.finish()
}

/// Fails if Kubernetes objects would move to a cluster with a lower revision. A watcher resumes at
/// the last revision that it has seen, and would silently miss all changes up to that.
fn check_revision(
    call: &CommandCall,
    client: &Client,
    input: &CheckedInput,
) -> Result<(), CliFailure> {
    let export = input.newest_export().filter(|_| !call.flags.bool("allow-lower-revision"));
    let Some((exported, key)) = export else { return Ok(()) };
    let response =
        call.request(client.waiting_at_rate_limit().get(Get::new(key.clone()).count_only()))?;
    let current = response.header.unwrap_or_default().revision;
    if current >= *exported {
        return Ok(());
    }
    let message = format!(
        "nothing was imported: the Kubernetes objects come from revision {exported}, but this \
         cluster is at revision {current}, so their watchers would miss changes; move them with \
         `etcdctl snapshot save` and `etcdutl snapshot restore`, which keep the revision, or pass \
         --allow-lower-revision if no client of the old cluster will resume a watch here"
    );
    Err(CliFailure::new(ExitKind::Error, message))
}

fn open(file: &[u8]) -> Result<Box<dyn Read>, CliFailure> {
    if file == b"-" {
        return Ok(Box::new(stdin()));
    }
    let failure = |error| {
        CliFailure::new(ExitKind::Io, format!("open {}: {}", quote(file), os_error_message(&error)))
    };
    Ok(Box::new(File::open(path(file)).map_err(failure)?))
}

fn import_failure(error: ImportError) -> CliFailure {
    match &error {
        ImportError::Copy(_)
        | ImportError::Line(LineError { problem: LineProblem::Unreadable(_), .. }) => {
            CliFailure::new(ExitKind::Io, error.to_string())
        }
        ImportError::Invalid(lines) => {
            let lines = lines.iter().map(|line| format!("\n  {}", describe_line_error(line)));
            CliFailure::invalid_input(format!("{error}{}", String::from_iter(lines)))
        }
        ImportError::Line(line) => CliFailure::invalid_input(describe_line_error(line)),
        ImportError::Stopped { source, .. } => CliFailure {
            log_lines: timeout_cause(source),
            ..CliFailure::new(ExitKind::Error, error.to_string())
        },
        _ => CliFailure::new(ExitKind::Error, error.to_string()),
    }
}

/// Formats the error for one input line. If the line is too large, names the flag that sets the
/// limit.
fn describe_line_error(line: &LineError) -> String {
    match line.problem {
        LineProblem::TooLarge(max) => {
            format!("line {}: larger than --max-request-bytes={max}", line.number)
        }
        _ => line.to_string(),
    }
}
