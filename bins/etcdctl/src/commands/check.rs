//! The `check perf` and `check datascale` commands, which write test keys, measure the cluster, and
//! delete the keys again.

use go::quote;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Runtime;
use tokio::time::interval;
use tools::checks::{self, CheckError, Load, LoadResults, LoadSize, LoadTest, MEMORY_METRIC};

use crate::bar::ProgressBar;
use crate::call::{CommandCall, request_failure};
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};
use crate::global::GlobalSettings;
use crate::progress;
use crate::signals::{ShutdownSignals, canceled, until_signal};

pub(crate) static PERF_FLAGS: [Flag; 4] = check_flags("/etcdctl-check-perf/");
pub(crate) static DATASCALE_FLAGS: [Flag; 4] = check_flags("/etcdctl-check-datascale/");

pub(crate) fn perf(call: &CommandCall) -> Result<(), CliFailure> {
    let size = load_size(call)?;
    let load_test = prepare(call, "'")?;
    let results = Runtime::new()?.block_on(run_load(&load_test, size.perf()))?;
    let is_clean = call.block_on(until_signal(async {
        let deleted = load_test.delete().await;
        match &deleted {
            Ok(revision) => compact(call, &load_test, *revision).await?,
            Err(error) => {
                print(&format!("FAIL: Cleanup failed during key deletion: ERROR({error})"))?
            }
        }
        defragment(call, &load_test).await.map(|()| deleted.is_ok())
    }))??;
    let evaluation = results.evaluate(size.rate());
    let report = evaluation.to_string();
    if evaluation.has_passed() && is_clean { print(&report) } else { Err(report_failure(&report)) }
}

pub(crate) fn datascale(call: &CommandCall) -> Result<(), CliFailure> {
    let size = load_size(call)?;
    let load_test = prepare(call, "")?;
    let before = resident_bytes(call, "before")?;
    let load = size.datascale();
    print(&format!(
        "Start data scale check for work load [{} key-value pairs, {} bytes per key-value, \
         {} concurrent clients].",
        size.keys(),
        load.key_bytes + load.value_bytes,
        load.clients
    ))?;
    let results = Runtime::new()?.block_on(run_load(&load_test, load))?;
    let after = match results.is_interrupted() {
        true => Err(canceled()),
        false => resident_bytes(call, "after"),
    };
    // The keys are deleted even if the measurement has failed.
    call.block_on(until_signal(async {
        compact(call, &load_test, load_test.delete().await?).await?;
        defragment(call, &load_test).await
    }))??;
    let used_mib = (after? - before) / f64::from(1 << 20);
    match results.failed() {
        Some(failures) => Err(report_failure(&failures.to_string())),
        None => print(&format!("PASS: Approximate system memory used : {used_mib:.2} MB.")),
    }
}

const fn check_flags(prefix: &'static str) -> [Flag; 4] {
    [
        Flag::new("auto-compact", FlagType::Bool, "discard the history of all keys afterwards"),
        Flag::new("auto-defrag", FlagType::Bool, "defragment each endpoint afterwards"),
        Flag::new("load", FlagType::String, "size of the load: s, m, l or xl").default("s"),
        Flag::new("prefix", FlagType::String, "unused prefix for the keys to write")
            .default(prefix),
    ]
}

fn load_size(call: &CommandCall) -> Result<LoadSize, CliFailure> {
    let name = call.flags.string("load");
    let unknown = || CliFailure::bad_feature(format!("unknown load option {}", go::escape(name)));
    LoadSize::from_name(name).ok_or_else(unknown)
}

/// Prepares a load test, and fails if `--prefix` already contains keys. The error message suggests
/// a command, which it wraps in `quote_mark`.
fn prepare(call: &CommandCall, quote_mark: &str) -> Result<LoadTest, CliFailure> {
    let client = call.client()?;
    let prefix = call.flags.string("prefix");
    let timeout = call.settings()?.command_timeout;
    call.block_on(LoadTest::prepare(&client, prefix, timeout))?.map_err(|error| match error {
        CheckError::PrefixInUse(_) => CliFailure::invalid_input(format!(
            "{error}. Delete with {quote_mark}etcdctl del --prefix {}{quote_mark} first",
            go::escape(prefix)
        )),
        CheckError::Request(error) => request_failure(error),
        error => error.into(),
    })
}

/// Runs `load` with a progress bar. After the first signal, it still waits for in-flight puts. A
/// second signal makes it fail immediately.
async fn run_load(load_test: &LoadTest, load: Load) -> Result<LoadResults, CliFailure> {
    // Large loads need more than the usual soft limit of 1,024 open files.
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        eprintln!("Warning: cannot raise the limit of open files: {error}");
    }
    let mut running = load_test.start(load).await?;
    let mut signals = ShutdownSignals::new()?;
    let mut bar = ProgressBar::new(running.total());
    let mut redraw = interval(progress::INTERVAL);
    loop {
        let tick = tokio::select! {
            result = running.finish() => {
                bar.set(running.done());
                result?;
                return Ok(running.results().clone());
            }
            tick = signals.run_until_signal(redraw.tick()) => tick,
        };
        bar.set(running.done());
        match tick {
            Some(_) => bar.draw(),
            None if running.results().is_interrupted() => return Err(canceled()),
            None => running.interrupt(),
        }
    }
}

async fn compact(
    call: &CommandCall,
    load_test: &LoadTest,
    revision: i64,
) -> Result<(), CliFailure> {
    if call.flags.bool("auto-compact") {
        print(&format!("Compacting with revision {revision}"))?;
        load_test.compact(revision).await?;
        print(&format!("Compacted with revision {revision}"))?;
    }
    Ok(())
}

async fn defragment(call: &CommandCall, load_test: &LoadTest) -> Result<(), CliFailure> {
    if call.flags.bool("auto-defrag") {
        for endpoint in &call.settings()?.endpoints {
            let name = quote(endpoint.as_bytes());
            print(&format!("Defragmenting {name}"))?;
            load_test.defragment(endpoint).await?;
            print(&format!("Defragmented {name}"))?;
        }
    }
    Ok(())
}

/// Returns the resident memory of the member at the first endpoint. `stage` is "before" or "after",
/// for the error message.
fn resident_bytes(call: &CommandCall, stage: &str) -> Result<f64, CliFailure> {
    let GlobalSettings { endpoints, tls, command_timeout, .. } = call.settings()?;
    let bytes = checks::resident_bytes(&endpoints[0], tls.as_ref(), *command_timeout);
    call.block_on(bytes)?.map_err(|error| {
        report_failure(&format!(
            "{error}\nFAIL: Could not read {MEMORY_METRIC} {stage} the put operations."
        ))
    })
}

fn print(lines: &str) -> Result<(), CliFailure> {
    write_stdout(format!("{lines}\n").as_bytes())
}

/// Prints the report of a failed check to standard output, as etcd does, and returns the failure to
/// exit with.
fn report_failure(report: &str) -> CliFailure {
    print(report).err().unwrap_or(CliFailure::silent(ExitKind::Error))
}
