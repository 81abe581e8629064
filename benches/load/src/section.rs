//! The `section` command: reruns the benchmarks behind a table in the documentation, and writes the
//! new results into the Markdown page.
//!
//! The page itself defines each table, so the documented commands always match the published
//! results:
//!
//! ```text
//! cargo xtask bench neighbours --seconds=3            the last commands before the table
//! <!-- columns of neighbours: p99 ms; peak MiB -->    the layout, the name, and the metrics
//! | … |
//! <!-- end -->
//! ```
//!
//! With `rows` instead of `columns`, each metric gets a row, and each server a column. A `summary`
//! shows only the medians and the ratio.

mod layout;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use clap::Args;
use tempfile::TempDir;

use self::layout::{Layout, ParsedReports};
use crate::wire::BenchError;

const PAGES: [&str; 4] = [
    "benches/PROFILE.md",
    "benches/README.md",
    "benches/SCALE.md",
    "docs/reference/performance.md",
];

const COMMAND: &str = "cargo xtask bench ";
const END_MARKER: &str = "<!-- end -->";

/// The benchmarks that get a new temporary directory as `--output`. `matrix` would reuse the cells
/// in an old directory. The others draw a plot that is named after the benchmark.
const WITH_OUTPUT: [&str; 3] = ["failover", "growth", "matrix"];

/// The table that is also drawn as a chart, in an SVG file of the same name.
const CHARTED_TABLE: &str = "etcd";

/// Measures a table of the documentation with the commands above it, and writes it into its page.
#[derive(Args, Debug)]
pub struct SectionUpdate {
    /// The root of the repository.
    #[arg(long, default_value = ".")]
    root: PathBuf,
    /// The table. Without it, all tables are listed.
    name: Option<String>,
    /// Options for each of its commands, such as --bin and --reference.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

impl SectionUpdate {
    /// Updates the named table, or lists all tables. Returns whether all commands succeeded. Failed
    /// measurements are listed in the page.
    pub fn run(&self) -> Result<bool, BenchError> {
        let mut tables = BTreeMap::new();
        for page in PAGES {
            for slot in find_tables(&read(&self.root.join(page))?)? {
                if let Some((_, duplicate)) = tables.insert(slot.name.clone(), (page, slot)) {
                    return Err(BenchError(format!("two tables are named {}", duplicate.name)));
                }
            }
        }
        let Some(name) = &self.name else {
            for (name, (page, slot)) in tables {
                println!("{name:<12} {page}: {}", slot.commands.join("; "));
            }
            return Ok(true);
        };
        let unknown = || BenchError(format!("no table is named {name}"));
        let (page, slot) = tables.get(name).ok_or_else(unknown)?;
        self.update_table(&self.root.join(page), slot)
    }

    fn update_table(&self, page: &Path, slot: &TableSlot) -> Result<bool, BenchError> {
        let mut printed = ParsedReports::default();
        let mut has_passed = true;
        let plots = self.root.join("benches");
        for line in &slot.commands {
            let benchmark = line.split(' ').next().unwrap_or_default();
            let directory = TempDir::new()?;
            let mut command = Command::new(env::current_exe()?);
            command.args(line.split_whitespace());
            if WITH_OUTPUT.contains(&benchmark) {
                command.arg("--output").arg(directory.path());
            }
            let ended = command.args(&self.options).stderr(Stdio::inherit()).output()?;
            let text = String::from_utf8_lossy(&ended.stdout);
            print!("{text}");
            if !printed.add(&text, &slot.metrics) {
                return Err(BenchError(format!("`{line}` has no figure for this table")));
            }
            has_passed &= ended.status.success();
            let plot = format!("{benchmark}.svg");
            if directory.path().join(&plot).exists() {
                fs::copy(directory.path().join(&plot), plots.join(&plot))?;
            }
        }
        // Read the page again, because it may have been edited during the measurement.
        let mut text = read(page)?;
        let current = find_tables(&text)?.into_iter().find(|current| current.name == slot.name);
        let current = current.ok_or_else(|| BenchError(format!("{} was removed", slot.name)))?;
        text.replace_range(current.content, &printed.markdown(slot.layout, &slot.metrics));
        fs::write(page, text)?;
        if let Some(chart) = printed.chart().filter(|_| slot.name == CHARTED_TABLE) {
            fs::write(plots.join(format!("{CHARTED_TABLE}.svg")), chart)?;
        }
        eprintln!("wrote {} to {}; check the text around it", slot.name, page.display());
        Ok(has_passed)
    }
}

/// The definition of a table, and its location in a page.
#[derive(Debug)]
struct TableSlot {
    name: String,
    layout: Layout,
    metrics: Vec<String>,
    /// The `etcdd-load` arguments for each benchmark run.
    commands: Vec<String>,
    /// The byte range between the two marker comments.
    content: Range<usize>,
}

fn read(page: &Path) -> Result<String, BenchError> {
    fs::read_to_string(page).map_err(|error| BenchError(format!("{}: {error}", page.display())))
}

fn find_tables(page: &str) -> Result<Vec<TableSlot>, BenchError> {
    let mut tables = Vec::new();
    let mut offset = 0;
    for line in page.split_inclusive('\n') {
        offset += line.len();
        let (layout, rest) = match line.trim_end().trim_end_matches(" -->").split_once(" of ") {
            Some(("<!-- rows", rest)) => (Layout::Rows, rest),
            Some(("<!-- columns", rest)) => (Layout::Columns, rest),
            Some(("<!-- summary", rest)) => (Layout::Summary, rest),
            _ => continue,
        };
        let (name, metrics) = rest.split_once(": ").unwrap_or((rest, ""));
        let (before, after) = page.split_at(offset);
        let block = before.rsplit("\n\n").find(|block| block.contains(COMMAND));
        let len = after.find("<!--").filter(|&at| after[at..].starts_with(END_MARKER));
        let incomplete =
            || BenchError(format!("the table {name} lacks its command or {END_MARKER}"));
        let (block, len) = block.zip(len).ok_or_else(incomplete)?;
        let block = block.replace("\\\n", "");
        let commands = block.lines().filter_map(|line| line.strip_prefix(COMMAND));
        tables.push(TableSlot {
            name: name.to_owned(),
            layout,
            metrics: metrics.split_terminator("; ").map(str::to_owned).collect(),
            commands: commands.map(str::to_owned).collect(),
            content: offset..offset + len,
        });
    }
    Ok(tables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_uses_the_commands_before_it_and_needs_an_end_marker() {
        let page = format!(
            "{COMMAND}old\n\n{COMMAND}a \\\n--b\n{COMMAND}c\n\nText.\n\n\
             <!-- rows of x: p99 of puts, ms; MiB -->\n| 1 |\n{END_MARKER}\n"
        );
        let [slot] = find_tables(&page).unwrap().try_into().unwrap();
        assert_eq!(slot.commands, ["a --b", "c"]);
        assert_eq!(slot.metrics, ["p99 of puts, ms", "MiB"]);
        assert_eq!(&page[slot.content], "| 1 |\n");
        assert!(find_tables(&(page.replace(END_MARKER, "") + &page)).is_err());
    }
}
