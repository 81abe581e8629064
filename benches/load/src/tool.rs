//! Measures the duration and the peak memory of one run of a command-line tool.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use integration::{Process, WAIT_MAX};

use crate::usage::{MIB, Usage, peak_resident};
use crate::wire::BenchError;

/// How often memory is sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(50);

/// The duration and the memory usage of one run of a tool.
pub(crate) struct ToolCost {
    pub(crate) seconds: f64,
    /// The tool's peak resident memory.
    pub(crate) tool_mib: f64,
    /// The peak increase in the servers' resident memory.
    pub(crate) server_mib: f64,
}

pub(crate) fn run(command: &mut Command, servers: &[u32]) -> Result<ToolCost, BenchError> {
    let resident = |pids: &[u32]| Usage::of(pids).map(|usage| usage.resident_bytes as f64 / MIB);
    let began = Instant::now();
    let before = resident(servers)?;
    let mut process = Process::spawn(command, None);
    let mut tool_mib = 0.0_f64;
    let mut server_mib = 0.0_f64;
    while !process.has_exited() {
        // The tool may exit at any moment, and then its memory cannot be read.
        tool_mib = tool_mib.max(peak_resident(process.pid()).unwrap_or_default() as f64 / MIB);
        server_mib = server_mib.max(resident(servers)? - before);
        thread::sleep(SAMPLE_EVERY);
    }
    if !process.wait(WAIT_MAX).map_err(BenchError)?.success() {
        return Err(BenchError(format!("{command:?}: {}", process.tail(5))));
    }
    Ok(ToolCost { seconds: began.elapsed().as_secs_f64(), tool_mib, server_mib })
}
