//! The command line of the load generator: comparisons of servers, and single loads.

mod options;

use std::env;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use integration::{Server, Tools};
use load::failover::{Fault, Schedule};
use load::journal::{Journal, JournalRow};
use load::kubernetes::{Scenario, UPDATES_PER_SECOND_MIN};
use load::matrix::{Extent, Matrix};
use load::neighbours::{Kind, Neighbours};
use load::targets::{FloorRole, Programs, Row, Targets};
use load::training::Training;
use load::versus::{Side, compare};
use load::{
    Amount, Generator, Load, Outcome, Plan, Pool, Recorder, Steady, Trial, Upkeep, Watching, fill,
    keep_alives, run, upkeep, watch,
};
use mimalloc::MiMalloc;

use options::Options;

/// With the allocator of glibc, the generator spends a quarter of its CPU time on allocations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

const USAGE: &str = "\
usage: etcdd-load versus [OPTION]…
           Compares servers that accept etcd's flags. They run one after the other, with new data in
           TMPDIR. On two cores this takes about USUAL minutes, with --quick QUICK, with --full
           FULL. Progress is printed to stderr. The files in the output folder are updated after
           each step, so that an aborted run has results too.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --reference=R,…          the servers to compare it with: [NAME=]PATH, or a version of
                                      etcd that integration/setup installs; default: 3.7
             --authenticated          enable authentication on the server to test, and send all
                                      requests as a user with a role; by default, the reference is
                                      then the same server without it, and the loads are get,put
             --loads=LOAD,…           idle page range get serializable-get put put-1k mix txn watch
                                      fan-out fan-out-10k lease maintenance million restart; all;
                                      usual, the default: idle,page,get,put,million,restart
             --quick                  one short round, with 200,000 keys instead of a million
             --full                   all loads, longer, also with 100 clients
             --generator=G            tonic, the default: an ordinary gRPC client; or wire, which
                                      needs less CPU time and always sends watches, keep-alives and
                                      the puts during maintenance
             --members=1,3            sizes of clusters
             --rounds=N               runs of each server; the report contains medians
             --seconds=N              duration of each measurement
             --clients=1,1000         numbers of concurrent clients
             --connections=N          connections that the clients share
             --keys=N                 keys for most loads
             --keys-max=N             keys for the loads million and restart
             --output=FOLDER          folder for versus.md, versus.json and *.svg
       etcdd-load targets [OPTION]…
           Compares two servers with the goals for speed, with an ordinary gRPC client, and prints
           each row when it is known. A round takes about six minutes, and 5 GiB in TMPDIR. Fails
           if a measurement fails, not if a target is missed. Rows of puts, gets and transactions
           also have the floor: a server that only receives, replicates, syncs and answers.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --reference=R            a server as for versus; default: 3.7
             --etcdctl=PATH           the tools that save and restore a snapshot of the server to
             --etcdutl=PATH           test; default: those beside it
             --reference-etcdctl=PATH the same for the reference
             --reference-etcdutl=PATH
             --rows=ROW,…             snapshot compact restore single-1 puts-1 pages single-3
                                      sixteen steady gets puts-3 txn; default: all
             --rounds=N               runs of each server; the table contains medians; default: 1
             --seconds=N              duration of each load; default: 4
             --no-floor               leave out the floor
             --profile                divide the servers' CPU time for puts, gets and transactions
                                      into its parts, with perf
       etcdd-load neighbours [OPTION]…
           Measures a quiet client beside each kind of greedy one, in about three minutes. etcdd has
           512 MiB. Fails if the quiet client has errors, a p99 above that of the reference, or one
           above 50 ms beside a single kind, or if a member exceeds its memory.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --reference=R            a server as for versus; default: 3.7
             --alone                  leave out the reference
             --kinds=KIND,…           none ranges sorted watchers progress puts logins unread
                                      together; default: all
             --seconds=N              duration of each kind; default: 5
             --members=N              size of the cluster; default: 1
       etcdd-load journal [OPTION]…
           Compares etcdd with kine on one PostgreSQL with a synchronous standby, and measures what
           etcdd costs the database. Needs integration/setup kine, and 10 GiB in TMPDIR. Takes about
           five minutes, plus the row long. Fails if a measurement or a request to etcdd fails, not
           if a target is missed.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --kine=PATH              default: the one that integration/setup installs
             --kine-connections=N     the size of kine's pool, at most 100; default: 20
             --rows=ROW,…             pages gets put updates events members idle long; default: all
             --seconds=N              duration of each load; default: 8
             --minutes=N              duration of the row long; default: 30
       etcdd-load matrix [OPTION]…
           Compares etcdd with different parts: each log, engine, transport and consensus in place
           of the default one, and some combinations. This takes about MATRIX minutes, with --quick
           about LOOK. The output folder contains a file for each combination, a table, all numbers,
           and a page with plots. Run it again to continue after an abort.
             --bin=PATH               an etcdd with all parts; default: the one beside this program
             --only=WORD,…            only combinations with one of these words in their names
             --quick                  fewer loads, shorter, with fewer keys
             --many-keys              with --quick: also every engine with 10,000,000 keys
             --durable                instead: every durable log with every engine and transport,
                                      relative to the first, in durable.md; DURABLE minutes
             --output=FOLDER          folder for matrix.md, .json, .html and the combinations
       etcdd-load kubernetes [OPTION]…
           Sends the load of a Kubernetes control plane to etcdd and to genuine etcd at the same
           time: updates, paged lists, 200 watches, leases and compaction, while members restart.
           Fails if etcdd loses or repeats an event, loses an acknowledged write, ends a lease too
           early, has members with different data, or (after 15 minutes) grows without limit.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --reference=R            none, or a server as for versus; default: 3.7
             --minutes=N              duration; default: 30
             --updates-per-second=N   default: 500
             --output=FOLDER          folder for samples.csv, KUBERNETES.md and kubernetes.svg
             --publish=FOLDER         second folder for the table and the plot
       etcdd-load failover [OPTION]…
           Hits the leader of a new cluster under load, and reports the longest pause and the errors
           of clients at the other members. This takes about 15 minutes, and 5 GiB in TMPDIR. Fails
           if a put is lost or applied twice, a round has no result, or etcdd does not recover.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --servers=etcd,etcdd     etcd 3.7, the server to test, or both (the default)
             --members=3,5            sizes of clusters
             --faults=FAULT,…         by default kill (SIGKILL), freeze (SIGSTOP), cut (from its
                                      peers; needs root, ip and /dev/net/tun), stall (of syncs;
                                      needs strace) and term (SIGTERM); on request follower-freeze
                                      and follower-stall
             --rounds=N               for each server, size and fault; default: 20
             --overlap=N              how many rounds of etcd run at the same time, if they mostly
                                      wait for timers; default: 7
             --output=FOLDER          folder for failover.md, failover.json and failover.svg
       etcdd-load snapshot [OPTION]…
           Saves and restores a snapshot with etcd 3.7 and with etcdd, and prints times, memory and
           the delay of puts. TMPDIR needs four times the size of the data.
             --bin=[NAME=]PATH        the server to test, with etcdctl and etcdutl beside it
             --alone                  leave out etcd
             --mebibytes=N            size of the data; default: 10240
       etcdd-load checks [--bin=[NAME=]PATH] [--alone]
           Prints the p99 of puts to three members with and without corruption checks.
       etcdd-load proxy [OPTION]…
           Watches one prefix through the gRPC proxy of etcd 3.7, and then through that of the
           server to test. Prints the watchers that reach the member, and the proxies' CPU time.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --watchers=N             a multiple of 100; default: 10000
             --rate=N                 puts per second; default: 5
             --seconds=N              duration of each measurement; default: 20
       etcdd-load growth [OPTION]…
           Grows one member of etcd 3.7 and one of etcdd, and measures start, memory, latencies,
           compaction and a snapshot at each size. TMPDIR needs 400 bytes for each key.
             --bin=[NAME=]PATH        the server to test; default: the etcdd beside this program
             --keys=N,…               the sizes; default: 1000000,10000000,50000000
             --reference-keys-max=N   etcd's largest size, for lack of memory; default: 10000000
             --output=FOLDER          folder for growth.svg
       etcdd-load train [--bin=PATH] [--quick]
           Sends the usual loads to new clusters of a server that records a profile for the
           compiler, in about a minute. With --quick, it only checks that each load works.
       etcdd-load LOAD --endpoints=URL,… [--pids=N,…] [OPTION]…
           Sends one load to running servers, and measures the processes with these ids.
             LOAD                     fill put get serializable-get mix txn page range, with
                                      --clients=N --keys=N --value-bytes=N; lease with --leases=N;
                                      watch with --watchers=N --streams=N --rate=N; maintenance
                                      with --rate=N; and all with --connections=N --seconds=N";

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let asks_for_help = |argument: &String| ["--help", "-h", "help"].contains(&argument.as_str());
    if arguments.iter().any(asks_for_help) {
        println!("{}", usage());
        return ExitCode::SUCCESS;
    }
    let result = match arguments.split_first() {
        Some((name, rest)) if name == "versus" => versus(rest),
        Some((name, rest)) if name == "targets" => targets(rest),
        Some((name, rest)) if name == "floor" => floor(rest),
        Some((name, rest)) if name == "neighbours" => neighbours(rest),
        Some((name, rest)) if name == "journal" => journal(rest),
        Some((name, rest)) if name == "matrix" => matrix(rest),
        Some((name, rest)) if name == "kubernetes" => kubernetes(rest),
        Some((name, rest)) if name == "failover" => failover(rest),
        Some((name, rest)) if name == "snapshot" => snapshot(rest),
        Some((name, rest)) if name == "checks" => checks(rest),
        Some((name, rest)) if name == "proxy" => proxy(rest),
        Some((name, rest)) if name == "growth" => growth(rest),
        Some((name, rest)) if name == "train" => train(rest),
        Some((name, rest)) => drive(name, rest),
        None => Err("a command is missing".to_owned()),
    };
    result.unwrap_or_else(|reason| {
        eprintln!("{reason}; see --help");
        ExitCode::from(2)
    })
}

/// The usage text. The words in capital letters are replaced by estimates of the duration.
fn usage() -> String {
    let minutes = |time: Duration| time.as_secs().div_ceil(60).to_string();
    [
        ("USUAL", minutes(Plan::usual().estimate(2))),
        ("QUICK", minutes(Plan::quick().estimate(2))),
        ("FULL", minutes(Plan::full().estimate(2))),
        ("MATRIX", minutes(Matrix::new(Extent::Whole, &[]).estimate())),
        ("DURABLE", minutes(Matrix::new(Extent::Durable, &[]).estimate())),
        ("LOOK", minutes(Matrix::new(Extent::Look, &[]).estimate())),
    ]
    .into_iter()
    .fold(USAGE.to_owned(), |text, (word, minutes)| text.replace(word, &minutes))
}

fn versus(arguments: &[String]) -> Result<ExitCode, String> {
    let known = [
        "--authenticated",
        "--bin",
        "--clients",
        "--connections",
        "--full",
        "--generator",
        "--keys",
        "--keys-max",
        "--loads",
        "--members",
        "--output",
        "--quick",
        "--reference",
        "--rounds",
        "--seconds",
    ];
    let options = Options::parse(arguments, &known)?;
    let plan = plan(options)?;
    let references = match options.text("--reference") {
        Some(references) => references.to_owned(),
        None if options.has("--authenticated") => candidate(options)?,
        None => "3.7".to_owned(),
    };
    let mut sides = references.split(',').map(side).collect::<Result<Vec<Side>, String>>()?;
    let mut tested = side(&candidate(options)?)?;
    if options.has("--authenticated") {
        tested.name += " with authentication";
        tested.authenticated = true;
    }
    // Reports compare the last server with all others.
    sides.push(tested);
    let planned = plan.estimate(sides.len());
    eprintln!("this takes about {} minutes", planned.as_secs().div_ceil(60));
    let folder = options.text("--output").map(PathBuf::from);
    let mut recorder = Recorder::new(plan.report(&sides), folder, planned);
    compare(&sides, &plan, &mut recorder);
    println!("{}", recorder.report().markdown());
    let clean = recorder.report().failures.is_empty();
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The server to test: the value of `--bin`, or by default the `etcdd` beside this program.
fn candidate(options: Options<'_>) -> Result<String, String> {
    let beside = env::current_exe().map_err(|error| error.to_string())?.with_file_name("etcdd");
    Ok(options.text("--bin").map_or_else(|| beside.display().to_string(), str::to_owned))
}

fn targets(arguments: &[String]) -> Result<ExitCode, String> {
    let known = [
        "--no-floor",
        "--profile",
        "--bin",
        "--etcdctl",
        "--etcdutl",
        "--reference",
        "--reference-etcdctl",
        "--reference-etcdutl",
        "--rounds",
        "--rows",
        "--seconds",
    ];
    let options = Options::parse(arguments, &known)?;
    options.require_values(&known[2..])?;
    let targets = Targets {
        rows: options.list("--rows", &Row::ALL, Row::name)?,
        rounds: options.positive("--rounds", 1)?,
        measured: Duration::from_secs(options.positive("--seconds", 4)? as u64),
        has_floor: !options.has("--no-floor"),
        has_profile: options.has("--profile"),
    };
    let programs = |side: Side, prefix: &str| {
        let tool = |name: &str| match options.text(&format!("{prefix}{name}")) {
            Some(path) => PathBuf::from(path),
            None => Programs::tool_beside(&side, name),
        };
        let (etcdctl, etcdutl) = (tool("etcdctl"), tool("etcdutl"));
        Programs { side, etcdctl, etcdutl }
    };
    let tested = programs(side(&candidate(options)?)?, "--");
    let both = [programs(reference(options)?, "--reference-"), tested];
    let is_complete = targets.compare(&both, &mut |text| print!("{text}"))?;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs a member of the floor. Only `targets` needs this command, so the usage text omits it.
fn floor(arguments: &[String]) -> Result<ExitCode, String> {
    let known = ["--file", "--followers", "--leader"];
    let options = Options::parse(arguments, &known)?;
    options.require_values(&known)?;
    let file = Path::new(options.text("--file").ok_or("--file=PATH is missing")?);
    let role = match options.text("--leader") {
        Some(text) => {
            FloorRole::Follower(text.parse().map_err(|error| format!("--leader={text}: {error}"))?)
        }
        None => FloorRole::Leader(options.number("--followers", 0)?),
    };
    let Err(broken) = role.serve(file);
    eprintln!("the member of the floor has failed: {broken}");
    Ok(ExitCode::FAILURE)
}

fn neighbours(arguments: &[String]) -> Result<ExitCode, String> {
    let known = ["--alone", "--bin", "--kinds", "--members", "--reference", "--seconds"];
    let options = Options::parse(arguments, &known)?;
    options.require_values(&known[1..])?;
    let neighbours = Neighbours {
        kinds: options.list("--kinds", &Kind::ALL, Kind::name)?,
        members: options.positive("--members", 1)?,
        measured: Duration::from_secs(options.positive("--seconds", 5)? as u64),
    };
    let other = if options.has("--alone") { None } else { Some(reference(options)?) };
    let tested = side(&candidate(options)?)?;
    let is_good = neighbours.compare(other.as_ref(), &tested, &mut |text| print!("{text}"));
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn journal(arguments: &[String]) -> Result<ExitCode, String> {
    let known = ["--bin", "--kine", "--kine-connections", "--minutes", "--rows", "--seconds"];
    let options = Options::parse(arguments, &known)?;
    options.require_values(&known)?;
    let journal = Journal {
        rows: options.list("--rows", &JournalRow::ALL, JournalRow::name)?,
        measured: Duration::from_secs(options.positive("--seconds", 8)? as u64),
        long_run: Duration::from_secs(options.positive("--minutes", 30)? as u64 * 60),
        kine: options.text("--kine").map(PathBuf::from),
        kine_connections: options.positive("--kine-connections", 20)?,
    };
    let tested = side(&candidate(options)?)?;
    let result = journal.compare(&tested, &mut |text| print!("{text}"));
    let is_clean = result.map_err(|broken| broken.to_string())?;
    Ok(if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn failover(arguments: &[String]) -> Result<ExitCode, String> {
    let known =
        ["--bin", "--faults", "--members", "--output", "--overlap", "--rounds", "--servers"];
    let options = Options::parse(arguments, &known)?;
    options.require_values(&known)?;
    let mut schedule = Schedule::usual();
    if let Some(names) = options.text("--faults") {
        schedule.faults = names.split(',').map(str::parse::<Fault>).collect::<Result<_, _>>()?;
    }
    schedule.members = options.numbers("--members", schedule.members)?;
    schedule.rounds = options.number("--rounds", schedule.rounds)?;
    schedule.overlap = options.number("--overlap", schedule.overlap)?;
    let (mut reference, mut tested) = (None, None);
    for name in options.text("--servers").unwrap_or("etcd,etcdd").split(',') {
        match name {
            "etcd" => reference = Some(side("3.7")?),
            "etcdd" => tested = Some(side(&candidate(options)?)?),
            _ => return Err(format!("unknown server {name:?}; --servers takes etcd,etcdd")),
        }
    }
    let folder = options.text("--output").map(Path::new);
    let report = load::failover::compare(reference.as_ref(), tested.as_ref(), &schedule, folder);
    let report = report.map_err(|broken| broken.to_string())?;
    print!("{}", report.markdown());
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn snapshot(arguments: &[String]) -> Result<ExitCode, String> {
    let options = Options::parse(arguments, &["--alone", "--bin", "--mebibytes"])?;
    let sides = beside_etcd(options)?;
    let table = load::snapshot::compare(&sides, options.number("--mebibytes", 10 << 10)?);
    print!("{}", table.map_err(|error| error.to_string())?);
    Ok(ExitCode::SUCCESS)
}

/// The server that `--reference` names, or by default etcd.
fn reference(options: Options<'_>) -> Result<Side, String> {
    side(options.text("--reference").unwrap_or("3.7"))
}

/// etcd, unless `--alone` is given, and the server to test.
fn beside_etcd(options: Options<'_>) -> Result<Vec<Side>, String> {
    let mut sides = if options.has("--alone") { Vec::new() } else { vec![side("3.7")?] };
    sides.push(side(&candidate(options)?)?);
    Ok(sides)
}

fn checks(arguments: &[String]) -> Result<ExitCode, String> {
    let sides = beside_etcd(Options::parse(arguments, &["--alone", "--bin"])?)?;
    print!("{}", load::checks::compare(&sides).map_err(|error| error.to_string())?);
    Ok(ExitCode::SUCCESS)
}

fn proxy(arguments: &[String]) -> Result<ExitCode, String> {
    let options = Options::parse(arguments, &["--bin", "--rate", "--seconds", "--watchers"])?;
    let (watchers, rate) = (options.number("--watchers", 10_000)?, options.number("--rate", 5)?);
    let measured = Duration::from_secs(options.number("--seconds", 20)?);
    let (reference, tested) = (side("3.7")?, side(&candidate(options)?)?);
    let table = load::proxy::compare(&reference, &tested, watchers, rate, measured);
    print!("{}", table.map_err(|error| error.to_string())?);
    Ok(ExitCode::SUCCESS)
}

fn train(arguments: &[String]) -> Result<ExitCode, String> {
    let options = Options::parse(arguments, &["--bin", "--quick"])?;
    options.require_values(&["--bin"])?;
    let training = if options.has("--quick") { Training::QUICK } else { Training::USUAL };
    training.run(&side(&candidate(options)?)?).map_err(|broken| broken.to_string())?;
    Ok(ExitCode::SUCCESS)
}

fn growth(arguments: &[String]) -> Result<ExitCode, String> {
    let options =
        Options::parse(arguments, &["--bin", "--keys", "--output", "--reference-keys-max"])?;
    let sizes = options.numbers("--keys", vec![1_000_000, 10_000_000, 50_000_000])?;
    if sizes.contains(&0) || !sizes.is_sorted_by(|one, next| one < next) {
        return Err("--keys must be positive and ascend".to_owned());
    }
    let most = options.number("--reference-keys-max", 10_000_000)?;
    let fewer = sizes.iter().copied().filter(|keys| *keys <= most).collect();
    let folder = PathBuf::from(options.text("--output").ok_or("--output=FOLDER is missing")?);
    let unwritable = |error| format!("{}: {error}", folder.display());
    std::fs::create_dir_all(&folder).map_err(unwritable)?;
    let sides = [(side("3.7")?, fewer), (side(&candidate(options)?)?, sizes)];
    let (table, plot) = load::growth::compare(&sides).map_err(|error| error.to_string())?;
    print!("{table}");
    std::fs::write(folder.join("growth.svg"), plot).map_err(unwritable)?;
    Ok(ExitCode::SUCCESS)
}

fn matrix(arguments: &[String]) -> Result<ExitCode, String> {
    let known = ["--bin", "--durable", "--many-keys", "--only", "--output", "--quick"];
    let options = Options::parse(arguments, &known)?;
    let extent = match (options.has("--quick"), options.has("--many-keys")) {
        (false, false) if options.has("--durable") => Extent::Durable,
        _ if options.has("--durable") => return Err("--durable has only one size".to_owned()),
        (true, false) => Extent::Look,
        (true, true) => Extent::LookAndManyKeys,
        (false, false) => Extent::Whole,
        (false, true) => {
            let reason = "--many-keys needs --quick: a complete run includes these keys anyway";
            return Err(reason.to_owned());
        }
    };
    let words = options.text("--only").map(|words| words.split(',').collect::<Vec<_>>());
    let matrix = Matrix::new(extent, &words.unwrap_or_default());
    let server = side(&candidate(options)?)?.server;
    let folder = PathBuf::from(options.text("--output").ok_or("--output=FOLDER is missing")?);
    let minutes = matrix.estimate().as_secs().div_ceil(60);
    eprintln!("all combinations together take about {minutes} minutes");
    let cells = matrix.run(&server, &folder).map_err(|error| error.to_string())?;
    let clean = cells.iter().all(|cell| cell.report.failures.is_empty());
    println!("{}", folder.join(matrix.table_file()).display());
    Ok(if clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn kubernetes(arguments: &[String]) -> Result<ExitCode, String> {
    let known =
        ["--bin", "--minutes", "--output", "--publish", "--reference", "--updates-per-second"];
    let options = Options::parse(arguments, &known)?;
    let minutes: u64 = options.number("--minutes", 30)?;
    let updates_per_second = options.number("--updates-per-second", 500)?;
    if minutes == 0 || updates_per_second < UPDATES_PER_SECOND_MIN {
        let least = UPDATES_PER_SECOND_MIN;
        return Err(format!("--minutes must be at least 1, --updates-per-second at least {least}"));
    }
    let mut sides = match options.text("--reference").unwrap_or("3.7") {
        "none" => Vec::new(),
        reference => vec![side(reference)?],
    };
    sides.push(side(&candidate(options)?)?);
    let folder = PathBuf::from(options.text("--output").ok_or("--output=FOLDER is missing")?);
    let scenario = Scenario { duration: Duration::from_secs(minutes * 60), updates_per_second };
    let failed = |error: std::io::Error| error.to_string();
    let summary = load::kubernetes::run(&sides, scenario, &folder).map_err(failed)?;
    summary.write(&folder).map_err(failed)?;
    if let Some(folder) = options.text("--publish") {
        summary.write(&PathBuf::from(folder)).map_err(failed)?;
    }
    println!("{}", summary.markdown());
    Ok(if summary.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn plan(options: Options<'_>) -> Result<Plan, String> {
    let mut plan = match (options.has("--quick"), options.has("--full")) {
        (true, true) => return Err("--quick and --full cannot be combined".to_owned()),
        (true, false) => Plan::quick(),
        (false, true) => Plan::full(),
        (false, false) => Plan::usual(),
    };
    if let Some(names) = options.text("--loads") {
        plan.trials = Trial::parse(names)?;
    } else if options.has("--authenticated") {
        plan.trials = vec![Trial::Get, Trial::Put];
    }
    let unfit = plan.trials.iter().find(|trial| !trial.is_for_users());
    if let Some(unfit) = unfit.filter(|_| options.has("--authenticated")) {
        return Err(format!("--authenticated does not support the load {}", unfit.name()));
    }
    if let Some(name) = options.text("--generator") {
        plan.generator = Generator::parse(name)?;
    }
    plan.members = options.numbers("--members", plan.members)?;
    plan.rounds = options.number("--rounds", plan.rounds)?;
    plan.clients = options.numbers("--clients", plan.clients)?;
    plan.connections = options.number("--connections", plan.connections)?;
    plan.keys = options.number("--keys", plan.keys)?;
    plan.keys_max = options.number("--keys-max", plan.keys_max)?;
    plan.measured = match options.number("--seconds", 0)? {
        0 => plan.measured,
        seconds => Duration::from_secs(seconds),
    };
    plan.warmup = plan.warmup.min(plan.measured / 2);
    if plan.keys == 0 || plan.keys_max <= plan.keys {
        return Err("--keys must be at least 1, and --keys-max larger than --keys".to_owned());
    }
    Ok(plan)
}

/// Finds the server that an argument names: `NAME=PATH`, `PATH`, or a version of genuine etcd.
fn side(text: &str) -> Result<Side, String> {
    let (name, path) = match text.split_once('=') {
        Some((name, path)) => (Some(name), PathBuf::from(path)),
        None if text == "3.7" => (None, Tools::installed().etcd_3_7()),
        None if text.starts_with(|first: char| first.is_ascii_digit()) => {
            (None, Tools::installed().etcd(text))
        }
        None => (None, PathBuf::from(text)),
    };
    if !path.is_file() {
        return Err(format!("no server program at {}", path.display()));
    }
    let server = Server::at(path);
    let (major, minor, patch) = server.version;
    let file = server.path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.map_or_else(|| format!("{file} {major}.{minor}.{patch}"), str::to_owned);
    Ok(Side { name, server, flags: Vec::new(), authenticated: false })
}

fn drive(name: &str, arguments: &[String]) -> Result<ExitCode, String> {
    let known = [
        "--clients",
        "--connections",
        "--endpoints",
        "--keys",
        "--leases",
        "--pids",
        "--rate",
        "--seconds",
        "--streams",
        "--value-bytes",
        "--watchers",
    ];
    let options = Options::parse(arguments, &known)?;
    let endpoints = options.text("--endpoints").ok_or("--endpoints=URL,… is missing")?;
    let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
    let count = options.number("--connections", 20)?;
    let mut pool = Pool::open(&endpoints, count).map_err(|broken| broken.to_string())?;
    pool.settle().map_err(|broken| broken.to_string())?;
    let pids: Vec<u32> = options.numbers("--pids", Vec::new())?;
    let keys = options.number("--keys", 100_000)?;
    let value_bytes = options.number("--value-bytes", 256)?;
    let warmup = Duration::from_secs(1);
    let measured = Duration::from_secs(options.number("--seconds", 10)?);
    let amount = Amount { clients: options.number("--clients", 1)?, warmup, measured };
    let mut ask = |load| run(&mut pool, load, amount, &pids);
    let outcome = match name {
        "put" => ask(Load::Put { keys, value_bytes }),
        "get" => ask(Load::Get { keys, serializable: false }),
        "serializable-get" => ask(Load::Get { keys, serializable: true }),
        "mix" => ask(Load::Mix { keys, value_bytes }),
        "txn" => ask(Load::Txn { keys, value_bytes }),
        "page" => ask(Load::Page { keys, limit: 500 }),
        "range" => ask(Load::Range { keys }),
        "fill" => fill(&mut pool, 0, keys, value_bytes, &pids),
        "lease" => keep_alives(&mut pool, options.number("--leases", 10_000)?, amount, &pids),
        "watch" => {
            let watchers = options.number("--watchers", 1)?;
            let streams = options.number("--streams", watchers)?;
            let per_second = match options.number("--rate", 0)? {
                0 => None,
                rate => Some(rate),
            };
            let watching =
                Watching { watchers, streams, per_second, value_bytes, warmup, measured };
            watch(&mut pool, watching, &pids)
        }
        "maintenance" => {
            let per_second = options.number("--rate", 1_000)?;
            let steady = Steady { per_second, keys, value_bytes, phase: measured };
            return maintain(&mut pool, steady, endpoints.len(), &pids);
        }
        _ => return Err(format!("unknown command {name}")),
    };
    println!("{}", summary(&outcome.map_err(|broken| broken.to_string())?));
    Ok(ExitCode::SUCCESS)
}

fn maintain(
    pool: &mut Pool,
    steady: Steady,
    members: usize,
    pids: &[u32],
) -> Result<ExitCode, String> {
    let upkeep = upkeep(pool, steady, members, pids).map_err(|broken| broken.to_string())?;
    let Upkeep { calm, compaction, defragment, .. } = upkeep;
    for (name, phase) in [("calm", &calm), ("compaction", &compaction), ("defragment", &defragment)]
    {
        let outcome = summary(&phase.outcome);
        println!("{name} (the operation itself took {:.3?}):\n  {outcome}", phase.chore);
    }
    Ok(ExitCode::SUCCESS)
}

/// The outcome as text. Without the CPU time and the memory if they were not measured.
fn summary(outcome: &Outcome) -> String {
    let quantile = |share| outcome.latencies.quantile_ms(share);
    let mut text = format!(
        "{:.0} per second; p50 {:.3} ms, p99 {:.3} ms, p99.9 {:.3} ms, longest {:.3} ms",
        outcome.per_second(),
        quantile(0.5),
        quantile(0.99),
        quantile(0.999),
        quantile(1.0),
    );
    if outcome.answered_ever > 0 {
        text += &format!("; {} in all", outcome.answered_ever);
    }
    if outcome.servers.cpu_seconds > 0.0 {
        let memory = outcome.servers.resident_bytes >> 20;
        let cpu = outcome.cpu_per_thousand();
        text += &format!("; servers: {cpu:.4} CPU s per 1,000, {memory} MiB resident");
    }
    if !outcome.own_cpu.is_zero() {
        text += &format!("; generator: {:.2} CPU µs each", outcome.own_cpu_us());
    }
    if outcome.failed > 0 {
        let reason = outcome.failure.as_deref().unwrap_or("unknown reason");
        text += &format!("; {} FAILED, the last one with: {reason}", outcome.failed);
    }
    text
}
