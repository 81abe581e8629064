//! The `top` command, which shows the prefixes and clients with the most traffic across all
//! endpoints.

use std::io::{IsTerminal, stdout};
use std::time::Duration;

use bytes::Bytes;
use go::{format_duration, format_size};
use proto::inspectpb::{TopRequest, Traffic};
use tools::inspect::{Cell, RankBy, TopError, TopOptions, TrafficMonitor, TrafficReport, escape};

use super::{DEPTH_MAX, SEPARATOR, int_flag, limit, separator, with_context};
use crate::call::{CommandCall, timeout_cause};
use crate::commands::report::RowPrinter;
use crate::commands::{endpoint, text};
use crate::failure::{CliFailure, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::print::OutputFormat;

pub(crate) static FLAGS: [Flag; 7] = [
    Flag::new("by-host", FlagType::Bool, "count all connections from an IP address as one client"),
    Flag::new("count", FlagType::Int, "exit after this many reports; 0 means never"),
    Flag::new("depth", FlagType::Int, "number of levels in a prefix").default("2"),
    Flag::new("interval", FlagType::Duration, "time between reports, from 100ms to 1h")
        .default("2s"),
    Flag::new("limit", FlagType::Int, "prefixes and clients to show; 0 means all").default("8"),
    SEPARATOR,
    Flag::new("sort-by", FlagType::String, "sort by requests, bytes or watchers")
        .default("requests"),
];

const COLUMNS: [&str; 8] = [
    "report",
    "elapsed_ms",
    "type",
    "name",
    "requests",
    "received_bytes",
    "sent_bytes",
    "watchers",
];

/// Moves the cursor to the top of the terminal, and erases the screen.
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

pub(crate) fn top(call: &CommandCall) -> Result<(), CliFailure> {
    let mut options = TopOptions::new(build_request(call)?);
    let report_count = limit(call, "count")?;
    options.rank_by = match &*call.flags.string("sort-by").to_lowercase() {
        "bytes" => RankBy::Bytes,
        "requests" => RankBy::Requests,
        "watchers" => RankBy::Watchers,
        _ => {
            return Err(CliFailure::bad_arguments("--sort-by must be requests, bytes or watchers"));
        }
    };
    options.limit = limit(call, "limit")?;
    let mut printer =
        TopPrinter { rows: RowPrinter::new(call, COLUMNS)?, report_number: 0, elapsed_ms: 0 };
    let is_human_readable =
        matches!(call.settings()?.format, OutputFormat::Simple | OutputFormat::Table);
    let mut monitor = TrafficMonitor::new(options);
    for endpoint in endpoint::endpoints(call)? {
        let client =
            call.client_at(&endpoint).map_err(|failure| with_context(&endpoint, failure))?;
        call.block_on(monitor.add(&endpoint, client))?.map_err(top_failure)?;
    }
    for _ in 0..report_count {
        let report = call.block_on(monitor.next())?.map_err(top_failure)?;
        if is_human_readable && report_count > 1 && stdout().is_terminal() {
            write_stdout(CLEAR_SCREEN)?;
        }
        printer.show(report)?;
    }
    Ok(())
}

fn build_request(call: &CommandCall) -> Result<TopRequest, CliFailure> {
    let [] = call.exact_arguments("top accepts no arguments")?;
    let Ok(interval_ms @ 100..=3_600_000) = call.flags.duration("interval").as_millis().try_into()
    else {
        return Err(CliFailure::bad_arguments("--interval must be 100ms to 1h"));
    };
    Ok(TopRequest {
        interval_ms,
        separator: vec![separator(call)?].into(),
        depth: int_flag(call, "depth", 1..=DEPTH_MAX)?,
        by_host: call.flags.bool("by-host"),
    })
}

fn top_failure(error: TopError) -> CliFailure {
    match &error {
        TopError::Request { source, .. } => {
            let cause = timeout_cause(source);
            CliFailure { log_lines: cause, ..CliFailure::from(error) }
        }
        _ => CliFailure::bad_feature(error.to_string()),
    }
}

struct TopPrinter {
    rows: RowPrinter<8>,
    /// The sequence number of the current report.
    report_number: u64,
    elapsed_ms: u64,
}

impl TopPrinter {
    fn show(&mut self, report: TrafficReport) -> Result<(), CliFailure> {
        self.report_number += 1;
        self.elapsed_ms = report.elapsed_ms;
        let elapsed = format_duration(Duration::from_millis(self.elapsed_ms));
        self.rows.heading(&format!("Members: {}, period: {elapsed}", report.members))?;
        self.print_section("prefix", report.prefixes)?;
        self.print_section("client", report.clients)?;
        self.rows.finish()
    }

    fn print_section(
        &mut self,
        kind: &str,
        sources: Vec<(Bytes, Traffic)>,
    ) -> Result<(), CliFailure> {
        let titles = ["REQUESTS/S", "RECEIVED/S", "SENT/S", "WATCHERS"].map(str::to_owned);
        self.rows.heading(&format_line(titles, &kind.to_uppercase()))?;
        for (name, traffic) in sources {
            let Traffic { requests, received_bytes, sent_bytes, watchers } = traffic;
            let client = text(&name);
            let (label, name) = match kind {
                _ if name.is_empty() => ("(others)".to_owned(), Cell::Absent),
                "client" => (escape(&name), Cell::Text(&client)),
                _ => (self.rows.format_key(&name), Cell::Bytes(&name)),
            };
            let rate = |count: u64| count as f64 * 1000.0 / self.elapsed_ms as f64;
            let [received, sent] =
                [received_bytes, sent_bytes].map(|bytes| format_size(rate(bytes).ceil() as u64));
            let columns = [format!("{:.1}", rate(requests)), received, sent, watchers.to_string()];
            let cells = [
                Cell::Number(self.report_number),
                Cell::Number(self.elapsed_ms),
                Cell::Text(kind),
                name,
                Cell::Number(requests),
                Cell::Number(received_bytes),
                Cell::Number(sent_bytes),
                Cell::Number(watchers),
            ];
            self.rows.row(&format_line(columns, &label), cells)?;
        }
        self.rows.heading("")
    }
}

fn format_line(columns: [String; 4], label: &str) -> String {
    columns.map(|column| format!("{column:>10}  ")).concat() + label
}
