//! The `txn` command, which reads a transaction from standard input and executes it.
//!
//! The input has three sections: the comparisons, the operations to run if all comparisons succeed,
//! and the operations to run otherwise. Each section has one item per line, and ends with a blank
//! line.

mod parser;

#[cfg(test)]
mod tests;

use std::io::{BufRead, stdin};

use client::{Operation, Txn};

use crate::call::CommandCall;
use crate::commands::kv;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::Printable;

pub(crate) use parser::split_words;

pub(crate) static FLAGS: [Flag; 1] =
    [Flag::new("interactive", FlagType::Bool, "print a prompt before each section of the input")
        .short('i')];

pub(crate) fn txn(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("txn command does not accept argument")?;
    let client = call.client()?;
    let mut lines = stdin().lock();
    let txn =
        read(&mut lines, kv::warn_and_pause, &|prompt| match call.flags.bool("interactive") {
            true => write_stdout(format!("{prompt}\n").as_bytes()),
            false => Ok(()),
        })?;
    let response = call.request(client.txn(txn))?;
    call.show(Printable::Txn(&response))
}

/// Reads a transaction. Calls `prompt` with the title of each section before reading it.
pub(crate) fn read(
    input: &mut impl BufRead,
    warn: kv::RangeWarning,
    prompt: &impl Fn(&str) -> Result<(), CliFailure>,
) -> Result<Txn, CliFailure> {
    prompt("compares:")?;
    let compares = read_section(input, parser::parse_compare)?;
    prompt("success requests (get, put, del):")?;
    let success: Vec<Operation> = read_section(input, |line| parser::parse_operation(line, warn))?;
    prompt("failure requests (get, put, del):")?;
    let failure = read_section(input, |line| parser::parse_operation(line, warn))?;
    Ok(Txn::new().when(compares).then(success).otherwise(failure))
}

/// Parses the lines of one section. Fails if the input ends before the terminating blank line.
fn read_section<T>(
    input: &mut impl BufRead,
    parse: impl Fn(&[u8]) -> Result<T, CliFailure>,
) -> Result<Vec<T>, CliFailure> {
    let mut items = Vec::new();
    loop {
        let mut line = Vec::new();
        input
            .read_until(b'\n', &mut line)
            .map_err(|error| CliFailure::new(ExitKind::InvalidInput, error.to_string()))?;
        if line.pop() != Some(b'\n') {
            return Err(CliFailure::invalid_input("EOF"));
        }
        match line.trim_ascii() {
            b"" => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
}
