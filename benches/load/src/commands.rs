//! The `commands` benchmark: times the `etcdctl` and `etcdutl` commands that etcd and etcdd have in
//! common, as well as lease keep-alives, logins and TLS handshakes.

use std::thread;
use std::time::Duration;

use clap::{ArgAction::Set, Args, ValueEnum};
use integration::{Cluster, JoinMode, Process, WAIT_MAX, eventually, free_address};
use proto::etcdserverpb::{LeaseKeepAliveRequest, PutRequest};

use crate::closed_loop::LoadParams;
use crate::contender::{Contender, ETCD, TestedServer, names};
use crate::fill::{call_all, fill};
use crate::lease::{FIRST_ID, KEEP_ALIVE, run_keep_alives};
use crate::message::{RandomText, key};
use crate::metric::{Goal, Metric};
use crate::mtls::{HttpsClient, MtlsCluster};
use crate::options::{Choice, within};
use crate::pool::Pool;
use crate::report::Report;
use crate::request::{PREFIX, PUT, VALUE_BYTES};
use crate::runner::Runner;
use crate::shell::Shell;
use crate::snapshot::wait_until_idle;
use crate::threads::ThreadUsage;
use crate::users;
use crate::wire::{BenchError, framed};

/// The store has one large key, with one version of this size per hundred small keys.
const LARGE_VALUE_BYTES: usize = 100_000;

/// The number of requests in flight.
const CLIENTS: usize = 100;

/// etcd rejects membership changes until its peers have been connected for five seconds.
const PEER_CONNECTION_WAIT: Duration = Duration::from_secs(6);

const READ_COMMANDS: &str = "etcdctl get '' --prefix
    etcdctl get '' --prefix -w fields
    etcdctl get '' --prefix -w json
    etcdctl get '' --prefix -w protobuf
    etcdctl get '' --prefix --hex
    etcdctl get '' --prefix --keys-only
    etcdctl get '' --prefix --sort-by=MODIFY
    etcdctl snapshot save db";

const OFFLINE_COMMANDS: &str = "etcdutl snapshot status db
    etcdutl snapshot restore db
    etcdutl hashkv db
    etcdutl defrag --data-dir default.etcd
    etcdutl migrate --data-dir default.etcd --target-version 3.7";

const SHORT_COMMANDS: &str = "etcdctl version
    etcdutl version
    etcdctl completion bash
    etcdctl put key value
    etcdctl get key
    etcdctl txn < txn
    etcdctl del key
    etcdctl lease grant 60
    etcdctl lease keep-alive --once $LEASE
    etcdctl lease timetolive $LEASE
    etcdctl lease list
    etcdctl lease revoke $LEASE
    etcdctl lock name true
    etcdctl alarm list
    etcdctl alarm disarm
    etcdctl endpoint health
    etcdctl endpoint status
    etcdctl role add root
    etcdctl role grant-permission root read key
    etcdctl role get root
    etcdctl role list
    etcdctl role revoke-permission root key
    etcdctl user add root:old
    etcdctl user passwd root --interactive=false < password
    etcdctl user grant-role root root
    etcdctl user get root
    etcdctl user list
    etcdctl auth status
    etcdctl auth enable
    etcdctl auth disable --user root:new
    etcdctl user revoke-role root root
    etcdctl user delete root
    etcdctl role delete root
    etcdctl check datascale";

/// Times etcdctl and etcdutl commands, keep-alives, TLS handshakes and logins against etcd's.
///
/// Each server uses the tools in its own directory.
#[derive(Args, Debug)]
pub struct CommandsBench {
    #[command(flatten)]
    tested: TestedServer,
    /// The servers to compare with, as for versus.
    #[arg(long, default_value = ETCD)]
    reference: String,
    /// What to measure; default: everything.
    #[arg(long, value_delimiter = ',', action = Set)]
    groups: Vec<CommandGroup>,
    /// The keys of the store group.
    #[arg(long, default_value_t = 100_000, value_parser = within(100..))]
    keys: usize,
    /// The runs of each server.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum CommandGroup {
    /// Commands that process a whole store.
    Store,
    /// Keep-alives, TLS handshakes and logins.
    Requests,
    /// Commands that need no data.
    Short,
    /// Commands that need several members.
    Cluster,
}

impl CommandsBench {
    /// Runs the benchmark, and prints its report. Returns whether all commands have succeeded.
    pub fn run(&self) -> Result<bool, BenchError> {
        let contenders = self.tested.with_references(self.reference.split(','))?;
        let mut runner =
            Runner::new(Report::new(names(&contenders), &format!("{} keys", self.keys)));
        for group in CommandGroup::selected(&self.groups) {
            runner.run_rounds(&group.name(), &contenders, self.rounds, |runner, contender| {
                match group {
                    CommandGroup::Store => time_store_commands(runner, contender, self.keys),
                    CommandGroup::Requests => time_requests(runner, contender),
                    CommandGroup::Short => time_short_commands(runner, contender),
                    CommandGroup::Cluster => time_membership_commands(runner, contender)
                        .and_then(|()| time_make_mirror(runner, contender)),
                }
            });
        }
        Ok(runner.finish())
    }
}

fn time_store_commands(
    runner: &mut Runner,
    contender: &Contender,
    keys: usize,
) -> Result<(), BenchError> {
    let mut cluster = contender.start(1);
    let mut shell = Shell::new(contender, &mut cluster)?;
    let pid = shell.pids[0];
    put_each(&cluster, keys, VALUE_BYTES, |number| key(PREFIX, number))?;
    put_each(&cluster, keys / 100, LARGE_VALUE_BYTES, |_| b"large".to_vec())?;
    wait_until_idle(pid)?;

    let hash = "etcdctl endpoint hashkv";
    shell.time(runner, hash);
    let has_cache = shell.output(&format!("{hash} --help 2>&1")).contains("--cached");
    let repeated = format!("{hash} {}", if has_cache { "--cached" } else { "" });
    shell.output(&repeated);
    put_each(&cluster, 10, VALUE_BYTES, |number| key(PREFIX, number * keys / 10))?;
    shell.time_as(runner, "the same after ten puts, with `--cached` for etcdd", &repeated);
    shell.time(runner, READ_COMMANDS);
    shell.time_until(runner, "etcdctl watch load/ --prefix --rev=1 --hex", 3 * keys);

    shell.time(runner, "etcdctl defrag");
    wait_until_idle(pid)?;
    let usage = ThreadUsage::start(&[pid])?;
    shell.time(runner, "etcdctl del '' --prefix");
    // Both servers write the deletions to disk after they have responded, so include that work.
    thread::sleep(Duration::from_secs(6));
    let cpu = Metric("server CPU ms", usage.cpu_ms()?, Goal::Cost);
    runner.add("the same, with the next six seconds", &[cpu]);
    let revision =
        cluster.client().put("last", "").map_err(|error| BenchError(error.to_string()))?;
    shell.set_env("REVISION", revision);
    shell.time(runner, "etcdctl compaction --physical $REVISION");

    cluster.members[0].kill();
    shell.pids.clear();
    shell.time(runner, OFFLINE_COMMANDS);
    Ok(())
}

/// Writes keys like etcd's `benchmark put`: one put per request, all with the same random value.
fn put_each(
    cluster: &Cluster,
    puts: usize,
    value_bytes: usize,
    key_of: impl Fn(usize) -> Vec<u8>,
) -> Result<(), BenchError> {
    let mut value = vec![0; value_bytes];
    RandomText::new(1).fill(&mut value);
    let mut put = PutRequest { value: value.into(), ..PutRequest::default() };
    call_all(&mut Pool::open(&cluster.endpoints(), 1)?, puts, CLIENTS, |number, streams| {
        put.key = key_of(number).into();
        streams.call(PUT, &framed(&put), number as u64);
    })?;
    Ok(())
}

fn time_requests(runner: &mut Runner, contender: &Contender) -> Result<(), BenchError> {
    let mut cluster = contender.start(1);
    let shell = Shell::new(contender, &mut cluster)?;
    let mut pool = Pool::open(&cluster.endpoints(), 10)?;
    let warmup = Duration::ZERO;
    let measured = Duration::from_secs(2);
    let params = LoadParams { clients: CLIENTS, warmup, measured };
    let outcome = run_keep_alives(&mut pool, CLIENTS, params, &shell.pids)?.require_responses()?;
    let cpu = Metric("server CPU ms", outcome.cpu_per_thousand() * 1e5, Goal::Cost);
    runner.add("100,000 keep-alives on ten streams", &[cpu]);

    let mut pool = Pool::open(&cluster.endpoints(), 10)?;
    let renewal = framed(&LeaseKeepAliveRequest { id: FIRST_ID });
    shell.measure(runner, "100,000 keep-alives, each on a new stream", || {
        call_all(&mut pool, 100_000, CLIENTS, |number, streams| {
            streams.call(KEEP_ALIVE, &renewal, number as u64);
        })
        .map(drop)
    });
    let root = users::enable(&mut pool)?;
    shell.measure(runner, "20 logins", || {
        (0..20).try_for_each(|_| users::token(&mut pool, root).map(drop))
    });
    drop(cluster);

    let mut member = MtlsCluster::start(contender)?;
    let url = member.cluster.members[0].client_url.clone();
    Shell::new(contender, &mut member.cluster)?.measure(runner, "1,000 mTLS handshakes", || {
        (0..1_000).try_for_each(|_| {
            HttpsClient::connect(&member.http_connector, &url)?.get("/version").map(drop)
        })
    });
    Ok(())
}

fn time_short_commands(runner: &mut Runner, contender: &Contender) -> Result<(), BenchError> {
    let mut cluster = contender.start(1);
    let mut shell = Shell::new(contender, &mut cluster)?;
    shell.output(r"echo new > password; printf '\nput key other\n\n\n' > txn");
    shell.set_env("LEASE", shell.output("etcdctl lease grant 600 | cut -d ' ' -f 2"));
    // These commands cost the server so little that its CPU time is lost in the idle noise.
    shell.pids.clear();
    shell.time_until(runner, "etcdctl elect election proposal", 2);
    shell.time(runner, SHORT_COMMANDS);
    Ok(())
}

fn time_membership_commands(runner: &mut Runner, contender: &Contender) -> Result<(), BenchError> {
    let mut cluster = contender.start(2);
    let learner = cluster.add_and_start(JoinMode::AsLearner);
    thread::sleep(PEER_CONNECTION_WAIT);
    let mut shell = Shell::new(contender, &mut cluster)?;
    shell.pids.clear();
    shell.set_env("ID", format!("{:x}", cluster.member_id(learner)));
    shell.set_env("URL", format!("http://{}", free_address()));
    shell.time(
        runner,
        "etcdctl member list
        etcdctl downgrade validate 3.6
        etcdctl member promote $ID
        etcdctl move-leader $ID
        etcdctl member add new --learner --peer-urls $URL",
    );
    shell.set_env("ID", shell.output("etcdctl member list | grep unstarted | cut -d , -f 1"));
    shell.time(
        runner,
        "etcdctl member update $ID --peer-urls $URL
        etcdctl member remove $ID
        etcdctl downgrade enable 3.6
        etcdctl downgrade cancel",
    );
    Ok(())
}

fn time_make_mirror(runner: &mut Runner, contender: &Contender) -> Result<(), BenchError> {
    let mut source = contender.start(1);
    let target = contender.start(1);
    fill(&mut Pool::open(&source.endpoints(), 1)?, 0, 5_000, VALUE_BYTES, &[])?;
    let shell = Shell::new(contender, &mut source)?;
    shell.output("etcdctl put zzz last");
    let mut command = shell.command(&format!("exec etcdctl make-mirror {}", target.endpoints()[0]));
    shell.measure(runner, "`etcdctl make-mirror` of 5,000 keys", || {
        let _mirror = Process::spawn(&mut command, None);
        let mut client = target.client();
        eventually(WAIT_MAX, "the last key", || {
            let last = client.get("zzz", integration::Consistency::Serializable);
            last.map_err(|error| error.to_string())?.ok_or_else(|| "it is missing".to_owned())
        });
        Ok(())
    });
    Ok(())
}
