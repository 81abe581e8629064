//! Tests users and roles through etcd's clients. Each client sends the same requests to a
//! three-member cluster of etcd 3.7 and to one of the server under test, including while the leader
//! is down. The responses must be equal.

use std::process::Command;
use std::thread;

use integration::{
    Cluster, Etcdctl, Server, Tools, User, WAIT_MAX, eventually, retry_if_flaky, run_script,
};
use rustix::process::Signal;
use serde_json::{Map, Value};

use crate::clients::python;

/// Creates users and roles. A few of the commands fail.
const CREATE: &str = "
    auth status
    auth enable
    user add root:root
    user add alice:alice
    user add alice:again
    user add guest:guest
    user add certified --no-password
    user add typed --interactive=false
    user list
    role add owner
    role add owner
    role grant-permission owner readwrite alice/ --prefix
    role grant-permission owner read shared
    role grant-permission owner write x --from-key
    role grant-permission owner read b a
    role grant-permission unknown read a
    role revoke-permission owner x --from-key
    role revoke-permission owner x
    role get owner
    role get unknown
    role list
    user grant-role alice owner
    user grant-role alice unknown
    user grant-role root root
    user get alice
    user get alice --detail
    user get unknown
    auth enable
    auth enable
    auth status
    get alice/key --user=alice:wrong
";

/// The credentials with which [`REQUESTS`] are sent. The first caller is anonymous.
const CALLERS: [&str; 4] = ["", "guest:guest", "alice:alice", "root:root"];

const REQUESTS: &str = "
    put alice/key value
    get alice/key
    put shared value
    get shared
    get a b
    del other
    lock alice/lock echo held
    lock other/lock echo held
    elect alice/election candidate
    elect other/election candidate
    user get alice
    user list
    role get owner
    role list
    auth status
    alarm list
    compaction 1
";

/// The requests that alice sends while the leader is down, and after its restart.
const FAILOVER_REQUESTS: &str = "
    put alice/key value
    get alice/key
    get other
    lock alice/lock echo held
    lock other/lock echo held
    elect alice/election candidate
    elect other/election candidate
    user get alice
";

/// Changes users and roles while authentication is enabled, and disables it.
const CHANGE: &str = "
    user passwd guest --interactive=false
    user revoke-role alice owner
    user revoke-role alice owner
    user revoke-role root root
    role delete owner
    role delete owner
    role delete root
    user delete alice
    user delete alice
    user delete root
    auth disable
    user list
";

#[test]
fn etcdctl_3_5_gets_the_same_responses_as_from_etcd() {
    compare_with_etcd("etcdctl 3.5.1", |cluster| run_etcdctl_scenario(cluster, "3.5.1"));
}

#[test]
fn etcdctl_3_7_gets_the_same_responses_as_from_etcd() {
    compare_with_etcd("etcdctl 3.7.5", |cluster| run_etcdctl_scenario(cluster, "3.7"));
}

#[test]
fn go_gets_the_same_responses_as_from_etcd() {
    compare_with_etcd("Go client/v3 3.7", |cluster| {
        let mut client = Command::new(Tools::installed().client("client-go"));
        run_script(cluster, client.arg("accounts"))
    });
}

#[test]
fn python_gets_the_same_responses_as_from_etcd() {
    compare_with_etcd("Python etcd3 0.12", |cluster| {
        run_script(cluster, &mut python("accounts.py"))
    });
}

#[test]
fn java_gets_the_same_responses_as_from_etcd() {
    compare_with_etcd("jetcd 0.8", |cluster| {
        let mut client = Tools::installed().java_client();
        run_script(cluster, client.arg("accounts"))
    });
}

/// Each member logs the changes to users and roles, and never logs a password.
#[test]
fn members_log_the_same_auth_changes_as_etcd() {
    compare_with_etcd("log", |cluster| {
        run_all(&cluster.etcdctl("3.7"), CREATE);
        run_all(&etcdctl_as(cluster, "3.7", "root:root"), CHANGE);
        // A member that has this key has logged everything before it.
        cluster.etcdctl("3.7").run(&["put", "last", "value"]);
        cluster.check_same_data();
        let logs = cluster.members.iter().map(|member| member.log_tail(usize::MAX));
        let logs: Vec<String> = logs.collect();
        assert!(!logs.iter().any(|log| log.contains("secret")), "a password is in the log");
        let lines = |log: &String| log.lines().filter_map(parse_auth_change).collect::<Vec<_>>();
        logs.iter().flat_map(lines).collect()
    });
}

/// Returns a log line without its variable fields, if it reports a change to users or roles.
fn parse_auth_change(line: &str) -> Option<String> {
    let mut line: Map<String, Value> = serde_json::from_str(line).ok()?;
    let message = line["msg"].as_str()?;
    let is_change = ["user-name", "role-name"].iter().any(|field| line.contains_key(*field))
        || message.ends_with("abled authentication")
        || message.starts_with("authentication is already enabled");
    // Only the member that receives the password logs this.
    let is_change = is_change && message != "invalid password";
    // Only etcd adds a stack trace to errors.
    line.retain(|field, _| !["ts", "caller", "stacktrace"].contains(&field.as_str()));
    is_change.then(|| Value::from(line).to_string())
}

/// Starts three members, and waits until they accept auth requests. Passwords are hashed with the
/// lowest bcrypt cost, because the tests hash many of them.
pub(crate) fn start(server: &Server) -> Cluster {
    let mut cluster = Cluster::prepare(server, 3, &["--bcrypt-cost=4"]);
    cluster.user = Some(User("root"));
    cluster.start_all();
    // Each member rejects these requests until it knows the versions of all members.
    for endpoint in cluster.endpoints() {
        let ctl = cluster.etcdctl("3.5.1").to(&[endpoint]);
        eventually(WAIT_MAX, "accounts", || ctl.try_run(&["auth", "disable"]));
    }
    cluster
}

/// Runs a scenario against etcd and the server under test in parallel, and compares the responses
/// that it returns.
fn compare_with_etcd(name: &str, scenario: impl Fn(&mut Cluster) -> Vec<String> + Sync) {
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let run_on = |server: &Server| {
        let mut cluster = start(server);
        let responses = scenario(&mut cluster);
        cluster.check_same_data();
        responses
    };
    let (ours, theirs) = thread::scope(|scope| {
        let theirs = scope.spawn(|| retry_if_flaky(|| run_on(&etcd)));
        let ours = retry_if_flaky(|| run_on(Server::under_test()));
        (ours, theirs.join().expect("etcd answers the program"))
    });
    for (ours, theirs) in ours.iter().zip(&theirs) {
        assert_eq!(ours, theirs, "{name}: the server under test answers the first line");
    }
    assert_eq!(ours.len(), theirs.len(), "{name}");
    println!("{name}, three members, leader killed and restarted: {} equal answers", ours.len());
    for response in ours {
        println!("  {response}");
    }
}

/// Runs all command lists. Returns each command with its output.
fn run_etcdctl_scenario(cluster: &mut Cluster, version: &str) -> Vec<String> {
    let mut responses = run_all(&cluster.etcdctl(version), CREATE);
    for caller in CALLERS {
        responses.push(format!("as {caller:?}"));
        responses.extend(run_all(&etcdctl_as(cluster, version, caller), REQUESTS));
    }
    cluster.kill_leader();
    for phase in ["during", "after"] {
        // Requests may fail while the members have no leader.
        cluster.leader();
        responses.push(phase.to_owned());
        responses.extend(run_all(&etcdctl_as(cluster, version, "alice:alice"), FAILOVER_REQUESTS));
        cluster.start_all();
    }
    responses.extend(run_all(&etcdctl_as(cluster, version, "root:root"), CHANGE));
    responses
}

/// Returns an `etcdctl` that authenticates as `user`, given as `name:password`.
fn etcdctl_as(cluster: &mut Cluster, version: &str, user: &str) -> Etcdctl {
    let mut ctl = cluster.etcdctl(version).to(&cluster.running_endpoints());
    if !user.is_empty() {
        ctl.flags.push(format!("--user={user}"));
    }
    ctl
}

fn run_all(ctl: &Etcdctl, commands: &str) -> Vec<String> {
    let commands = commands.lines().map(str::trim).filter(|command| !command.is_empty());
    let run = |command: &str| {
        let arguments: Vec<&str> = command.split_whitespace().collect();
        if let ["elect", _, candidate] = arguments[..] {
            return format!("{command}: {}", elect(ctl, &arguments, candidate));
        }
        // Some commands read a password.
        match ctl.try_run_with_input(&arguments, "secret\n") {
            Ok(output) => format!("{command}: {output}"),
            Err(error) => format!("{command}: {}", error_message(&error)),
        }
    };
    commands.map(run).collect()
}

/// Waits until the candidate is elected, and then makes it resign with SIGINT.
fn elect(ctl: &Etcdctl, arguments: &[&str], candidate: &str) -> String {
    let mut process = ctl.spawn(arguments);
    let is_elected = process.wait_for_line(candidate, WAIT_MAX).is_ok();
    if is_elected {
        process.signal(Signal::INT);
    }
    let status = process.wait(WAIT_MAX).expect("it ends after a signal or an error");
    format!("elected: {is_elected}, {status}, {}", error_message(&process.lines().join("\n")))
}

/// Extracts the error that a command reports, without its log lines, which contain times and
/// addresses.
fn error_message(error: &str) -> String {
    let lines = error.lines().filter_map(|line| line.find("Error: ").map(|at| &line[at..]));
    lines.collect::<Vec<_>>().join(", ")
}
