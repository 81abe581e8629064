//! Breaks down the CPU time of running servers into the kernel, groups of libraries, and all other
//! code.
//!
//! `perf` (Debian package `linux-perf`) samples the running function. Inlined code is attributed to
//! the function that contains it, so the breakdown is an estimate.

use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::metric::{Goal, Metric};
use crate::wire::BenchError;

/// Samples per second for each running thread. A prime number avoids sampling in lockstep with
/// timers.
const FREQUENCY: u32 = 997;

const KERNEL: &str = "· in the kernel";
const OTHER: &str = "· in all other code";

/// The library categories, each with the name prefixes of its functions.
const LIBRARIES: [(&str, &[&str]); 3] = [
    ("· copying and allocating", &["__memcpy", "__memmove", "__memset", "mi_", "_mi_", "bytes::"]),
    ("· in HTTP/2 and Tokio", &["h2::", "http::", "hyper", "mio::", "slab::", "tokio", "tonic"]),
    (
        "· in the libraries for storage",
        &["byteview::", "crc32c::", "lsm_tree::", "lz4_flex::", "quick_cache::", "xxhash_rust::"],
    ),
];

/// A CPU profile, stored as the category of each sample.
#[derive(Debug)]
pub(super) struct CpuProfile(Vec<&'static str>);

impl CpuProfile {
    /// Samples the processes for `duration`. This needs permission to trace them and the kernel.
    pub(super) fn record(pids: &[u32], duration: Duration) -> Result<Self, BenchError> {
        let directory = TempDir::with_prefix("etcdd-profile-")?;
        let file = directory.path().join("samples").display().to_string();
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        perf(&[
            "record",
            // Without this explicit event, `perf` would silently omit the kernel if it is not
            // allowed to trace it.
            "--event=cpu-clock:uk",
            "--no-buildid",
            &format!("--freq={FREQUENCY}"),
            &format!("--pid={}", pids.join(",")),
            &format!("--output={file}"),
            "--",
            "sleep",
            &duration.as_secs_f64().to_string(),
        ])?;
        Self::parse(&perf(&["script", "--fields=ip,sym,dso", &format!("--input={file}")])?)
    }

    /// Splits a CPU time among the categories, in proportion to their samples. Categories without
    /// samples are omitted.
    pub(super) fn break_down(&self, time: f64) -> Vec<Metric> {
        let Self(samples) = self;
        let metric = |category: &'static str| {
            let count = samples.iter().filter(|sample| **sample == category).count();
            let share = count as f64 / samples.len() as f64;
            (count > 0).then_some(Metric(category, time * share, Goal::Cost))
        };
        let libraries = LIBRARIES.iter().map(|(category, _)| *category);
        [KERNEL].into_iter().chain(libraries).chain([OTHER]).filter_map(metric).collect()
    }

    /// Parses the output of `perf script`. Each line has an address, a function, and its binary in
    /// parentheses.
    fn parse(lines: &str) -> Result<Self, BenchError> {
        let samples = lines.lines().filter_map(|line| line.trim().split_once(' '));
        let samples: Vec<_> = samples.map(|(_, function)| category_of(function)).collect();
        if samples.is_empty() {
            return Err(BenchError("perf has taken no samples".to_owned()));
        }
        Ok(Self(samples))
    }
}

fn category_of(function: &str) -> &'static str {
    if function.ends_with("([kernel.kallsyms])") {
        return KERNEL;
    }
    // A trait method, `<type as trait>::method`, is attributed to the crate of its type.
    let function = function.trim_start_matches('<');
    let contains = |prefixes: &[&str]| prefixes.iter().any(|name| function.starts_with(name));
    LIBRARIES
        .iter()
        .find(|(_, prefixes)| contains(prefixes))
        .map_or(OTHER, |(category, _)| category)
}

/// Runs `perf`, and returns its output.
fn perf(arguments: &[&str]) -> Result<String, BenchError> {
    let done = Command::new("perf").args(arguments).output();
    let done =
        done.map_err(|error| BenchError(format!("perf (linux-perf) cannot be run: {error}")))?;
    if !done.status.success() {
        return Err(BenchError(format!("perf: {}", String::from_utf8_lossy(&done.stderr))));
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_attributed_to_the_crates_of_the_sampled_functions() {
        let lines = "\
            ffffffff821e6e37 tcp_ack ([kernel.kallsyms])
            ffffffff821e6e38 __memcpy ([kernel.kallsyms])
                7ff9508e6d8a __memmove_avx_unaligned_erms (/usr/lib/libc.so.6)
                55f4dcd92892 h2::server::SendResponse<B>::send_response (/bin/etcdd)
                55f4dcd92893 <h2::hpack::Header<T> as core::clone::Clone>::clone (/bin/etcdd)
                55f4dcd92894 <listen::Metered<S> as tokio::io::AsyncRead>::poll_read (/bin/etcdd)
                55f4dcd92895 mvcc::record::write_bytes (/bin/etcdd)
                55f4dcd92896 [unknown] ([unknown])\n";
        let metrics = CpuProfile::parse(lines).unwrap().break_down(80.0);
        let times: Vec<_> =
            metrics.iter().map(|Metric(category, time, _)| (*category, *time)).collect();
        let [(copying, _), (http, _), _] = LIBRARIES;
        assert_eq!(times, [(KERNEL, 20.0), (copying, 10.0), (http, 20.0), (OTHER, 30.0)]);
    }

    #[test]
    fn a_profile_without_samples_is_an_error() {
        assert!(CpuProfile::parse("\n").is_err());
    }
}
