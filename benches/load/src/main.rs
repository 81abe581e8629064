//! The `etcdd-load` binary. Each subcommand runs one benchmark, or sends one workload to running
//! servers.

use std::process::ExitCode;

use clap::Parser;
use load::{
    apiserver, checks, commands, counts, failover, growth, journal, kubernetes, matrix, neighbours,
    proxy, rates, rollback_audit, scaling, section, single, small, snapshot, targets, threads,
    training, versus,
};
use mimalloc::MiMalloc;

/// With glibc's allocator, the generator spends a quarter of its CPU time on allocations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Compares servers with etcd's gRPC API, or sends one load to running servers.
///
/// A comparison keeps its data in TMPDIR. It prints each figure to stderr when it is known, and a
/// table to stdout at the end.
#[derive(Debug, Parser)]
#[command(name = "etcdd-load", args_override_self = true)]
enum Command {
    Rates(rates::RatesBench),
    Versus(versus::VersusBench),
    Targets(targets::TargetsBench),
    Neighbours(neighbours::NeighboursBench),
    Counts(counts::CountsBench),
    Budgets(counts::BudgetCheck),
    Threads(threads::ThreadsBench),
    Small(small::SmallBench),
    Journal(journal::JournalBench),
    Matrix(matrix::MatrixBench),
    Kubernetes(kubernetes::KubernetesBench),
    Failover(failover::FailoverBench),
    Snapshot(snapshot::SnapshotBench),
    Checks(checks::ChecksBench),
    Commands(commands::CommandsBench),
    Scaling(scaling::ScalingBench),
    Apiserver(apiserver::ApiserverBench),
    Rollback(rollback_audit::RollbackBench),
    Audit(rollback_audit::AuditBench),
    Proxy(proxy::ProxyBench),
    Growth(growth::GrowthBench),
    Section(section::SectionUpdate),
    Train(training::TrainCommand),
    #[command(hide = true)]
    Floor(targets::FloorOptions),
    #[command(flatten)]
    Single(single::SingleLoad),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Rates(command) => command.run(),
        Command::Versus(command) => command.run(),
        Command::Targets(command) => command.run(),
        Command::Neighbours(command) => command.run(),
        Command::Counts(command) => command.run(),
        Command::Budgets(command) => command.run(),
        Command::Threads(command) => command.run(),
        Command::Small(command) => command.run(),
        Command::Journal(command) => command.run(),
        Command::Matrix(command) => command.run(),
        Command::Kubernetes(command) => command.run(),
        Command::Failover(command) => command.run(),
        Command::Snapshot(command) => command.run(),
        Command::Checks(command) => command.run(),
        Command::Commands(command) => command.run(),
        Command::Scaling(command) => command.run(),
        Command::Apiserver(command) => command.run(),
        Command::Rollback(command) => command.run(),
        Command::Audit(command) => command.run(),
        Command::Proxy(command) => command.run(),
        Command::Growth(command) => command.run(),
        Command::Section(command) => command.run(),
        Command::Train(command) => command.run(),
        Command::Floor(command) => command.run(),
        Command::Single(command) => command.run(),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("{reason}; see --help");
            ExitCode::from(2)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<String, String> {
        let command = Command::try_parse_from(["etcdd-load"].into_iter().chain(line.split(' ')));
        command.map(|command| format!("{command:?}")).map_err(|error| error.to_string())
    }

    #[test]
    fn arguments_have_defaults_and_the_last_value_wins() {
        <Command as clap::CommandFactory>::command().debug_assert();
        for (line, expected) in [
            ("failover", "faults: [Kill, Freeze, Cut, Stall, Term]"),
            ("failover --faults=cut --faults=follower-stall,kill", "[FollowerStall, Kill]"),
            ("failover --libraries", "libraries: Some([])"),
            ("failover --libraries=cut,full", "libraries: Some([Cut, Full])"),
            ("targets --rounds=3 --rounds=4", "rounds: 4"),
            ("versus", "Tonic"),
            ("versus --generator=wire", "Wire"),
            ("checks --bin=a=/b", "\"a=/b\""),
        ] {
            assert!(parse(line).unwrap().contains(expected), "{line}");
        }
    }

    #[test]
    fn an_invalid_argument_is_rejected_with_its_name() {
        for (command, arguments) in [
            ("versus", "--quickly --rounds=many --members=1, --generator="),
            ("targets", "--rounds=0 --seconds --seconds=0 --rows=gets,d"),
            ("failover", "--members=3,2 --rounds=0 --overlap=0 --overlap=10 --faults=Kill"),
        ] {
            for argument in arguments.split(' ') {
                let error = parse(&format!("{command} {argument}")).unwrap_err();
                assert!(error.contains(argument.split('=').next().unwrap()), "{error}");
            }
        }
    }
}
