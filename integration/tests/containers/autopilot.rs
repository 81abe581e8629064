//! Tests the autopilot in containers. The autopilot manages a cluster without an operator: it joins
//! and replaces members, renews certificates, and takes backups.
//!
//! These tests take minutes, because they wait for certificates to expire. Run them with `cargo
//! xtask integration autopilot`.

use std::fs;

use integration::{
    Client, Consistency, Dialer, Etcdctl, Ledger, Load, Server, WAIT_MAX, eventually,
};
use serde_json::Value;
use tls::{Connector, Pair, Settings};

use crate::docker::etcdctl;
use crate::machines::Machines;

/// The members' flags. Machines that join receive them from the cluster.
const FLAGS: &str = "-- --certificate-life=2m --autopilot-replace-after=20s \
    --backup-target=/shared/backups --backup-interval=2s \
    --backup-encrypt-to=age1wh7xd795rm55snrqr09xmmt27g8ez6h7elmq82uwmmrkepangesqrrdp9m";

/// The key that decrypts these backups, and one that does not. Both were generated for this test.
const KEY: &str = "AGE-SECRET-KEY-1KL7J3EUJLTHCQYYDGHUDQLJKYKFTQ204GAACHAZXQK2WKLY8MVLSW5TJ4A";
const WRONG_KEY: &str =
    "AGE-SECRET-KEY-1FS2MUUCJ0QLG99CXMA0D3APH2CGU4TNTQYV5LMQ6JU8HDQS9YS2Q9PVEJR";

const TOKEN: &str = "--token-file=/shared/token";

/// The voters at the start, and after the loss of the first machine.
const INITIAL_VOTERS: [&str; 3] = ["m1", "m2", "m3"];
const FINAL_VOTERS: [&str; 3] = ["m2", "m3", "m4"];

/// The number of writes that must be acknowledged after each step.
const WRITES: u64 = 100;

#[test]
fn an_autopilot_cluster_loses_no_writes_over_its_whole_lifecycle() {
    let machines = &mut Machines::new("life");
    machines.run("m1", &setup_command("init", "m1", &format!("{TOKEN} {FLAGS}")));
    join(machines, &INITIAL_VOTERS[1..]);
    machines.etcdctl("m3", "cert issue app --role=root --dir=/shared");
    wait_for_members(machines, &INITIAL_VOTERS, &[]);
    let load = Load::start_with_dialer(
        &dialer(machines),
        "load",
        machines.urls("https", &INITIAL_VOTERS),
        1,
    );
    let settle = |machines: &Machines, voters: &[&str], what: &str| {
        wait_for_members(machines, voters, &[]);
        load.wait_for_more(WRITES);
        println!("{what}; {} writes acknowledged", load.acknowledged());
    };
    check_invalid_credentials(machines);
    settle(machines, &INITIAL_VOTERS, "strangers are refused");

    machines.kill("m2");
    machines.wipe("m2/data");
    join(machines, &["m2"]);
    settle(machines, &INITIAL_VOTERS, "m2 is back after a lost disk");

    write_shared_file(machines, "token", &machines.etcdctl("m1", "token create"));
    join(machines, &["m4"]);
    wait_for_members(machines, &INITIAL_VOTERS, &["m4"]);
    load.set_endpoints(machines.urls("https", &FINAL_VOTERS));
    machines.kill("m1");
    settle(machines, &FINAL_VOTERS, "m4 has replaced m1");

    for order in [["m4", "m3", "m2"], ["m3", "m2", "m4"], ["m2", "m4", "m3"]] {
        FINAL_VOTERS.iter().for_each(|name| machines.kill(name));
        join(machines, &order);
        settle(machines, &FINAL_VOTERS, &format!("restarted as {order:?}"));
    }
    for name in FINAL_VOTERS {
        let root = machines.path(&format!("{name}/machine/root.pem"));
        fs::copy(root, machines.path(&format!("{name}-old.pem"))).expect("the file exists");
    }

    write_shared_file(machines, "token", &machines.etcdctl("m4", "token create"));
    machines.etcdctl("m2", "autopilot set --voters=5");
    join(machines, &["m5", "m6"]);
    settle(machines, &["m2", "m3", "m4", "m5", "m6"], "grown to five");
    machines.etcdctl("m2", "autopilot set --voters=3 --members=m2,m3,m4");
    settle(machines, &FINAL_VOTERS, "shrunk to three");
    ["m5", "m6"].iter().for_each(|name| machines.kill(name));

    for name in FINAL_VOTERS {
        let old = format!("{name}-old.pem");
        let old = with_own_etcdctl(with_files(machines, &[name], [&old, &old]));
        eventually(3 * WAIT_MAX, "the end of a certificate", || {
            load.wait_for_more(WRITES);
            is_refused(&old, "expired")
        });
        machines.etcdctl(name, "doctor --ignore=leader-changes,slow-syncs,slow-round-trips");
    }
    settle(machines, &FINAL_VOTERS, "running members have renewed their certificates");

    let ledger = load.finish();
    let revision = check_writes(machines, &ledger);
    eventually(WAIT_MAX, "a backup of the last write", || {
        let events = machines.etcdctl("m2", "autopilot events");
        if events.contains(&format!("up to revision {revision} ")) { Ok(()) } else { Err(events) }
    });
    lose_all_disks_and_restore(machines);
    check_writes(machines, &ledger);
    let written = as_user(machines, &FINAL_VOTERS, "app").json(&["put", "restored", "1"]);
    assert!(written["header"]["revision"].as_i64() > Some(revision + 1_000_000_000), "{written}");
    println!("the restored cluster has all {} acknowledged writes", ledger.len());
}

#[test]
fn two_wiped_members_and_a_spare_do_not_bootstrap_without_the_third() {
    let machines = &mut Machines::new("emptied");
    let start = |machines: &mut Machines, name: &str| {
        let command = format!(
            "etcd --name={name} --data-dir=/disk/data --autopilot \
             --autopilot-founders=http://m1:2380,http://m2:2380,http://m3:2380 \
             --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://{name}:2379 \
             --listen-peer-urls=http://0.0.0.0:2380 \
             --initial-advertise-peer-urls=http://{name}:2380"
        );
        machines.run(name, &command);
    };
    INITIAL_VOTERS.iter().for_each(|name| start(machines, name));
    // Write through m3, because the member that acknowledges a write has stored it.
    let load = Load::start("load", machines.urls("http", &["m3"]), 1);
    load.wait_for_more(WRITES);
    etcdctl(machines.urls("http", &INITIAL_VOTERS)).check_same_data_so_far();
    machines.partition("m3");
    for name in ["m1", "m2"] {
        machines.kill(name);
        machines.wipe(name);
    }
    let empty = ["m4", "m2", "m1"];
    empty.iter().for_each(|name| start(machines, name));
    // A new cluster would acknowledge writes that m3 lacks.
    load.set_endpoints(machines.urls("http", &empty));
    let wait_for_all = |third: &str| {
        for name in empty {
            machines.wait_for_log(name, &["m1:2380 is empty", "m2:2380 is empty", third]);
        }
    };
    wait_for_all("m3:2380 does not answer");
    machines.reconnect("m3");
    wait_for_all("without a quorum");
    let mut third = Client::new(machines.urls("http", &["m3"]));
    load.finish().check_exclusive("load", &mut third, Consistency::Serializable);
}

fn check_invalid_credentials(machines: &mut Machines) {
    machines.run("other", &setup_command("init", "other", ""));
    let [valid, revoked, expired] = ["1h", "1h", "1s"]
        .map(|life| machines.etcdctl("m1", &format!("token create --life={life}")));
    machines.etcdctl("m1", &format!("token revoke {revoked}"));
    machines.etcdctl("m1", "cert issue brief --role=root --dir=/shared --life=1s");
    machines.etcdctl("m1", "cert issue former --role=root --dir=/shared");
    as_user(machines, &INITIAL_VOTERS, "former").run(&["get", "key"]);
    machines.etcdctl("m1", "cert revoke former");
    machines.etcdctl("other", "get key");
    for name in INITIAL_VOTERS {
        for (ctl, reason) in [
            (as_user(machines, &[name], "brief"), "expired"),
            (as_user(machines, &[name], "former"), "revoked"),
            (with_files(machines, &[name], ["other/machine/root.pem"; 2]), "tls: "),
        ] {
            let ctl = with_own_etcdctl(ctl);
            eventually(WAIT_MAX, reason, || is_refused(&ctl, reason));
        }
    }
    // Otherwise `doctor` would report this expired certificate.
    machines.etcdctl("m1", "cert revoke brief");
    // The one-second token was created before the one-second certificate, so it has expired too.
    let (secret, rest) = valid.split_once('.').expect("a token begins with its secret");
    let (proof, _) = valid.split_once('@').expect("a token ends with addresses");
    for (token, reason) in [
        (format!("{}.{rest}", "0".repeat(secret.len())), "the token is wrong"),
        (revoked, "was revoked"),
        (expired, "expired"),
        (format!("{proof}@other:2380"), "does not have the authority that the token names"),
    ] {
        machines.check_refused("guest", &setup_command("join", "guest", &token), reason);
    }
    machines.kill("other");
}

/// Wipes the data of all machines, and also the certificates and CAs of `m2`. Then restores the
/// cluster from its backups.
fn lose_all_disks_and_restore(machines: &mut Machines) {
    for name in FINAL_VOTERS {
        machines.kill(name);
        machines.wipe(&format!("{name}/data"));
    }
    join(machines, &FINAL_VOTERS);
    let texts = ["restore a backup", "m2:2380 is empty", "m3:2380 is empty", "m4:2380 is empty"];
    FINAL_VOTERS.iter().for_each(|name| machines.wait_for_log(name, &texts));
    machines.kill("m2");
    machines.wipe("m2");
    machines.check_refused(
        "m2",
        &setup_command("init", "m2", FLAGS),
        "continue from them with --restore",
    );

    let restore =
        setup_command("init", "m2", "--restore=/shared/backups --identity-file=/shared/key");
    write_shared_file(machines, "key", WRONG_KEY);
    machines.check_refused("m2", &restore, "is encrypted to age1");
    write_shared_file(machines, "key", KEY);
    machines.run("m2", &restore);
    wait_for_members(machines, &FINAL_VOTERS, &[]);
    let former = with_own_etcdctl(as_user(machines, &["m2"], "former"));
    eventually(WAIT_MAX, "a lasting revocation", || is_refused(&former, "revoked"));
}

/// Returns the command line for `etcdd init` or `etcdd join`.
fn setup_command(verb: &str, name: &str, rest: &str) -> String {
    format!("etcdd {verb} --address={name} --dir=/disk/machine --data-dir=/disk/data {rest}")
}

/// Starts machines with `etcdd join`. The same command is used for a first start and a restart.
fn join(machines: &mut Machines, names: &[&str]) {
    names.iter().for_each(|name| machines.run(name, &setup_command("join", name, TOKEN)));
}

fn write_shared_file(machines: &Machines, file: &str, text: &str) {
    fs::write(machines.path("shared").join(file), text).expect("the folder is writable");
}

/// Waits until each of these members serves a linearizable read, and lists exactly these members.
fn wait_for_members(machines: &Machines, voters: &[&str], replicas: &[&str]) {
    for name in voters.iter().chain(replicas) {
        let ctl = as_user(machines, &[name], "app");
        eventually(2 * WAIT_MAX, &format!("{voters:?} and {replicas:?} at {name}"), || {
            ctl.try_run(&["get", "key"])?;
            let text = ctl.try_run(&["member", "list", "--write-out=json"])?;
            let list: Value = serde_json::from_str(&text).expect("etcdctl prints JSON");
            let mut found = [Vec::new(), Vec::new()];
            for member in list["members"].as_array().expect("the members are a list") {
                let name = member["name"].as_str().unwrap_or_default();
                found[usize::from(member["isLearner"] == true)].push(name);
            }
            found.iter_mut().for_each(|names| names.sort_unstable());
            if found == [voters, replicas] { Ok(()) } else { Err(text) }
        });
    }
}

/// Checks that each voter has all writes. Returns the revision of the last one.
fn check_writes(machines: &Machines, ledger: &Ledger) -> i64 {
    let revisions = machines.urls("https", &FINAL_VOTERS).into_iter().flat_map(|url| {
        let mut client = Client::new(vec![url]).with_dialer(dialer(machines));
        ledger.check("load", &mut client, Consistency::Linearizable)
    });
    revisions.max().expect("a write was acknowledged")
}

fn is_refused(ctl: &Etcdctl, reason: &str) -> Result<(), String> {
    match ctl.try_run(&["get", "key", "--command-timeout=1s"]) {
        Err(error) if error.contains(reason) => Ok(()),
        outcome => Err(format!("{outcome:?}")),
    }
}

/// Returns etcd's `etcdctl`, with the certificate that `cert issue` has written for this user.
fn as_user(machines: &Machines, names: &[&str], user: &str) -> Etcdctl {
    let [certificate, key] = ["crt", "key"].map(|kind| format!("shared/client-{user}.{kind}"));
    with_files(machines, names, [&certificate, &key])
}

fn with_files(machines: &Machines, names: &[&str], [certificate, key]: [&str; 2]) -> Etcdctl {
    let files = [("cacert", "shared/ca.crt"), ("cert", certificate), ("key", key)];
    let flags = files.map(|(flag, file)| format!("--{flag}={}", machines.path(file).display()));
    Etcdctl { flags: flags.into(), ..etcdctl(machines.urls("https", names)) }
}

/// Switches to etcdd's `etcdctl`, whose error messages are under test.
fn with_own_etcdctl(ctl: Etcdctl) -> Etcdctl {
    Etcdctl { path: Server::under_test().sibling("etcdctl"), ..ctl }
}

/// Returns a dialer that connects as the user `app`.
fn dialer(machines: &Machines) -> Dialer {
    let [trusted, certificate, key] = ["ca.crt", "client-app.crt", "client-app.key"]
        .map(|file| machines.path("shared").join(file));
    let identity = Some(Pair { certificate, key });
    let trusted = Some(trusted);
    let connector =
        Connector::new(&Settings { own: identity, trusted, ..Settings::default() }, &[b"h2"]);
    Dialer::new(move |endpoint| {
        let connector = connector.clone();
        async move { endpoint.connect_with_connector(connector).await }
    })
}
