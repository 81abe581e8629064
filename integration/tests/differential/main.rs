//! Differential tests: runs the same scripts of requests on etcd and on etcdd, and compares the
//! responses. They must be equal, except for values that always differ: IDs, addresses, terms,
//! sizes and times.
//!
//! ```text
//!   seed ──► Generator ──► Script ──► Session ──► etcd 3.7.5 ──► results ─┐
//!           saved scripts ──┘   ├───► Session ──► etcdd ───────► results ─┼─► equal, or known,
//!                               └───► Session ──► etcd 3.5.1 ──► results ─┘   or reported
//! ```
//!
//! A script is generated while it runs on etcd 3.7, so it can refer to existing revisions. Each
//! server is a single member that starts with no data, and is killed once in the middle of a
//! generated script. Where 3.5.1 and 3.7 differ, etcdd must behave like 3.7. `known.rs` lists these
//! differences with their reasons.
//!
//! `permissions.rs` has scripts that send every request as every kind of caller. `gateway.rs` sends
//! requests to the JSON gateways. `mixed.rs` runs generated scripts on clusters with both etcd and
//! etcdd members. `wire.rs` compares headers, trailers and compression.
//!
//! If there is a difference, the test shrinks the script and writes it to a file. Once the
//! difference is fixed, add this file to `scripts/`. Environment variables change what runs:
//!
//! - `ETCDD_DIFFERENTIAL_SEEDS=<first>..<end>` selects other seeds.
//! - `ETCDD_DIFFERENTIAL_STEPS` sets the length of the scripts.
//! - `ETCDD_DIFFERENTIAL_SCRIPTS=<directory>` runs the scripts in another directory.
//! - `ETCDD_DIFFERENTIAL_PROXY=1` sends all requests to etcdd through its gRPC proxy.
//! - `ETCDD_DIFFERENTIAL_JOURNAL=1` runs all scripts on a member whose log is in PostgreSQL (a
//!   journal).

mod callers;
mod calls;
mod careless;
mod certificates;
mod compare;
mod gateway;
mod generator;
mod known;
mod large;
mod mixed;
mod permissions;
mod route;
mod script;
mod session;
mod shrink;
mod step_result;
mod streams;
mod wire;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fs, thread};

use integration::{Server, WAIT_MAX, eventually};
use parking_lot::Mutex;

use crate::compare::{Difference, Reference};
use crate::generator::{Generator, TargetServers};
use crate::known::KnownDifference;
use crate::permissions::AuthMethod;
use crate::route::Route;
use crate::script::Script;
use crate::session::Session;
use crate::shrink::Shrinker;
use crate::step_result::StepResult;

/// The seeds that run by default. More of them would take too long for every test run.
const SEEDS: Range<u64> = 0..6;

/// The number of steps of a generated script. Steps that another step requires are not counted.
const STEPS: usize = 1_000;

/// The seeds of scripts with users, and the number of steps of each.
const SEEDS_WITH_ACCOUNTS: Range<u64> = 0..3;
const STEPS_WITH_ACCOUNTS: usize = 600;

/// The saved scripts that always run through the proxy too.
const SCRIPTS_FOR_PROXY: [&str; 4] =
    ["elections", "lease_keeps_keys", "locks_are_held_in_order", "permissions_of_roles"];

/// The saved scripts that always run on a journal too.
const SCRIPTS_FOR_JOURNAL: [&str; 6] = [
    "alarm_needs_no_name",
    "elections",
    "lease_keeps_keys",
    "locks_are_held_in_order",
    "member_learns",
    "permissions_of_roles",
];

/// The length of the generated script that always runs through the proxy and on a journal.
const STEPS_FOR_ROUTE: usize = 300;

/// A script with this line does not run on etcd 3.5.1, because of a known difference.
const NEWEST_ONLY: &str = "# 3.7 only";

/// A script with this line needs some steps to happen before a token or a lease expires. A stalled
/// server can break that, so the script is retried after a difference. A difference between its
/// `next` step and its last step is not retried: those steps must see the expiry, which no stall
/// can prevent.
const EXPIRING: &str = "# depends on expiry";

/// The number of scripts that run at the same time. A server gets one request at a time, and mostly
/// waits for its disk.
const WORKERS: usize = 2;

#[test]
fn generated_scripts_match_etcd() {
    let steps = steps_or(STEPS);
    for_each_parallel(seeds_or(SEEDS), |seed| check_seed(seed, steps));
    for reference in [Reference::Etcd37, Reference::Etcd35] {
        for KnownDifference { what, reason, .. } in reference.known_differences() {
            println!("not compared with {reference:?}: {what}: {reason}");
        }
    }
}

/// Users, roles and permissions keep changing, while these users send requests.
#[test]
fn generated_scripts_with_accounts_match_etcd() {
    let steps = steps_or(STEPS_WITH_ACCOUNTS);
    for_each_parallel(seeds_or(SEEDS_WITH_ACCOUNTS), |seed| check_accounts(seed, steps));
}

#[test]
fn callers_with_simple_tokens_have_the_same_permissions() {
    check_permissions(AuthMethod::SimpleTokens);
}

#[test]
fn callers_with_json_web_tokens_have_the_same_permissions() {
    check_permissions(AuthMethod::JsonWebTokens);
}

#[test]
fn callers_with_certificates_have_the_same_permissions() {
    check_permissions(AuthMethod::Certificates);
}

/// Requests that exceed a limit, and data that is sent in several chunks or responses.
#[test]
fn large_requests_and_responses_match_etcd() {
    let script = large::script();
    let ours = Session::run(Server::under_test(), &script);
    for reference in [Reference::Etcd37, Reference::Etcd35] {
        let theirs = reference.run_after(&script, &ours);
        if let Err(difference) = reference.compare_results(&script, &ours, &theirs) {
            panic!("{reference:?}, {difference}");
        }
    }
}

/// Runs the scripts in `scripts/`. Some are regression tests for a difference, and some are written
/// by hand.
#[test]
fn saved_scripts_match_etcd() {
    let dir =
        env::var_os("ETCDD_DIFFERENTIAL_SCRIPTS").map_or_else(saved_scripts_dir, PathBuf::from);
    let entries = fs::read_dir(dir).expect("the folder of the scripts can be read");
    let mut paths: Vec<_> =
        entries.map(|entry| entry.expect("the folder can be read").path()).collect();
    paths.sort();
    for_each_parallel(paths, |path| check_script_file(&path));
}

#[test]
fn scripts_match_etcd_through_the_proxy() {
    check_route(Route::Proxy, &SCRIPTS_FOR_PROXY);
}

#[test]
fn scripts_match_etcd_on_a_journal() {
    let _for_all_scripts = route::database();
    check_route(Route::Journal, &SCRIPTS_FOR_JOURNAL);
}

/// Runs these saved scripts and a generated one via `route`.
fn check_route(route: Route, saved: &[&str]) {
    let reference = Reference::Etcd37;
    let check = |name: &str, script: &Script, theirs: &[StepResult]| {
        let ours = Session::run_via(route, Server::under_test(), script);
        let compared = reference.compare_results_via(route, script, &ours, theirs);
        compared.map_err(|difference| format!("{name}, {route:?}: {difference}"))
    };
    for_each_parallel(saved.iter().copied(), |name| {
        let text = fs::read_to_string(saved_scripts_dir().join(name)).expect("scripts are text");
        let script = Script::parse(&text).unwrap_or_else(|why| panic!("{name}: {why}"));
        check(name, &script, &Session::run(&reference.server(), &script))
    });
    let generator = Generator::new(SEEDS.start, STEPS_FOR_ROUTE, TargetServers::Newest);
    let (script, theirs) = generate_script(generator, Vec::new());
    check("the generated script", &script, &theirs).unwrap_or_else(|why| panic!("{why}"));
    for KnownDifference { what, reason, .. } in route.known_differences(&[script::Step::Restart]) {
        println!("not compared by the route {route:?}: {what}: {reason}");
    }
}

fn saved_scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/differential/scripts")
}

/// Processes the items on a few threads. After an error, some of the others may be skipped.
fn for_each_parallel<T: Send>(
    items: impl IntoIterator<Item = T, IntoIter: Send>,
    process: impl Fn(T) -> Result<(), String> + Sync,
) {
    let items = Mutex::new(items.into_iter());
    let next = || items.lock().next();
    let work = || {
        while let Some(item) = next() {
            process(item)?;
        }
        Ok(())
    };
    let errors: Vec<String> = thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        let outcomes = workers.into_iter().map(|worker| worker.join());
        outcomes
            .filter_map(|outcome| outcome.expect("the servers answer the script").err())
            .collect()
    });
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}

/// Returns the seeds from `ETCDD_DIFFERENTIAL_SEEDS`, or `default`.
fn seeds_or(default: Range<u64>) -> Range<u64> {
    env::var("ETCDD_DIFFERENTIAL_SEEDS").map_or(default, |text| {
        let (first, end) = text.split_once("..").expect("seeds are <first>..<end>");
        number(first)..number(end)
    })
}

/// Returns the number of steps from `ETCDD_DIFFERENTIAL_STEPS`, or `default`.
fn steps_or(default: usize) -> usize {
    env::var("ETCDD_DIFFERENTIAL_STEPS")
        .map_or(default, |text| usize::try_from(number(&text)).expect("a script fits into memory"))
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| panic!("{text:?} is not a number"))
}

fn check_permissions(auth_method: AuthMethod) {
    let script = permissions::script(auth_method);
    if let Err(difference) = Reference::Etcd37.compare(&script) {
        panic!("{}", report(&format!("{auth_method:?}"), Reference::Etcd37, &script, difference));
    }
    println!("{auth_method:?}: {} steps, the same answers", script.steps.len());
}

fn check_seed(seed: u64, steps: usize) -> Result<(), String> {
    let targets = if seed.is_multiple_of(2) { TargetServers::All } else { TargetServers::Newest };
    let (script, newest) = generate_script(Generator::new(seed, steps, targets), Vec::new());
    let ours = Session::run(Server::under_test(), &script);
    let name = format!("seed-{seed}");
    let check = |reference: Reference, theirs: &[StepResult]| {
        let compared = reference.compare_results(&script, &ours, theirs);
        compared.map_err(|difference| report(&name, reference, &script, difference))
    };
    check(Reference::Etcd37, &newest)?;
    if targets == TargetServers::All {
        check(Reference::Etcd35, &Reference::Etcd35.run_after(&script, &ours))?;
    }
    println!("seed {seed}: {} steps, the same answers", script.steps.len());
    Ok(())
}

fn check_accounts(seed: u64, steps: usize) -> Result<(), String> {
    let auth_method =
        if seed.is_multiple_of(2) { AuthMethod::SimpleTokens } else { AuthMethod::JsonWebTokens };
    let generator = Generator::with_accounts(seed, steps, TargetServers::Newest);
    let (script, theirs) = generate_script(generator, auth_method.flags());
    let ours = Session::run(Server::under_test(), &script);
    let reference = Reference::Etcd37;
    let compared = reference.compare_results(&script, &ours, &theirs);
    compared.map_err(|difference| {
        report(&format!("accounts-{seed}"), reference, &script, difference)
    })?;
    println!("seed {seed}, {auth_method:?}: {} steps, the same answers", script.steps.len());
    Ok(())
}

fn check_script_file(path: &Path) -> Result<(), String> {
    let text = fs::read_to_string(path).expect("scripts are text");
    let script = Script::parse(&text).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
    if text.lines().any(|line| line == EXPIRING) {
        let waited = script.steps.iter().position(|step| step.to_string().starts_with("next"));
        let expired = waited.expect("the script waits for the expiry") + 1..script.steps.len() - 1;
        return eventually(WAIT_MAX, EXPIRING, || match Reference::Etcd37.compare(&script) {
            Err(difference) if !expired.contains(&difference.at) => Err(difference),
            result => Ok(result.map_err(|difference| format!("{}: {difference}", path.display()))),
        });
    }
    let newest_only = text.lines().any(|line| line == NEWEST_ONLY);
    let older = (!newest_only).then_some(Reference::Etcd35);
    let ours = Session::run(Server::under_test(), &script);
    for reference in [Reference::Etcd37].into_iter().chain(older) {
        let theirs = reference.run_after(&script, &ours);
        reference.compare_results(&script, &ours, &theirs).map_err(|difference| {
            let name = path.file_name().expect("a script has a name").to_string_lossy();
            report(&name, reference, &script, difference)
        })?;
    }
    Ok(())
}

/// Generates a script for a server with these flags. Returns it with the results from etcd 3.7.
fn generate_script(mut generator: Generator, flags: Vec<String>) -> (Script, Vec<StepResult>) {
    let mut session = Session::start(&Reference::Etcd37.server(), &flags);
    let mut script = Script { flags, steps: Vec::new() };
    let mut results = Vec::new();
    while let Some(step) = generator.next_step() {
        let result = session.run_step(&step, None);
        generator.observe(&step, &result);
        script.steps.push(step);
        results.push(result);
    }
    results.push(session.finish());
    (script, results)
}

/// Shrinks a script that has shown a difference, and writes it to a file. Returns a report.
fn report(
    name: &str,
    reference: Reference,
    script: &Script,
    difference: Box<Difference>,
) -> String {
    eprintln!("{name}, {reference:?}, shortening the script of this difference: {difference}");
    let (script, difference) = Shrinker::run(reference, script, difference);
    let path = shrink::save(&format!("{name}-{reference:?}"), &script, &difference);
    format!("{name}, {reference:?}, {}:\n{script}\n{difference}", path.display())
}
