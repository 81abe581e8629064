//! Tests a journal cluster with slow and broken connections, and with the environment variables and
//! files that `psql` uses to find a database.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use integration::postgres::{PASSWORD, Postgres, USER};
use integration::{Cluster, Relay, Server, free_address};

use super::{SHORT_TIMEOUTS, has_key, put};
use crate::doctor::members::set_faults;

#[test]
fn followers_serve_if_the_leader_becomes_unreachable_at_its_peer_url() {
    let database = Postgres::start();
    let mut cluster = Cluster::prepare_journaled(&database.url(), 3, &SHORT_TIMEOUTS);
    let inner = free_address();
    let member = &mut cluster.members[0];
    member.add_flag(format!("--listen-peer-urls=http://{inner}"));
    let outer = member.peer_url.trim_start_matches("http://").to_owned();
    let relay = Relay::gateway_at(&outer, Server::under_test(), &[inner], &[]);
    // Start this member first, because the gateway avoids an endpoint for a minute after a refused
    // connection.
    cluster.start_members(&[0]);
    cluster.start_members(&[1, 2]);
    cluster.make_leader(0);
    drop(relay);
    put(&cluster.members[1], "afterwards");
    assert!(has_key(&cluster.members[2], "afterwards"));
}

#[test]
fn followers_serve_if_the_leader_reaches_only_the_database() {
    let database = Postgres::start();
    database.sql(&format!("create database {USER} owner {USER}"));
    let mut cluster = Cluster::prepare_journaled(&database.socket_url(), 3, &SHORT_TIMEOUTS);
    let cut = cluster.path().join("cut");
    set_faults(&mut cluster, 0, &[&format!("FAULT_CUT_BY={}", cut.display())]);
    cluster.start_all();
    cluster.make_leader(0);
    cluster.members.iter().for_each(|member| put(member, "connected"));
    fs::write(&cut, "").expect("the folder is writable");
    put(&cluster.members[1], "afterwards");
    assert!(has_key(&cluster.members[2], "afterwards"));
}

#[test]
fn a_slow_database_makes_writes_slow_and_is_named_in_a_warning() {
    let database = Postgres::start();
    // Create the tables first, so that the slow start needs fewer round trips.
    drop(Cluster::start_journaled(&database.url(), 1, &["--journal-cluster=other"]));
    let url = format!("{}?sslmode=disable", database.url());
    let mut cluster = Cluster::prepare_journaled(&url, 1, &[]);
    set_faults(&mut cluster, 0, &["FAULT_SEND_MS=1700"]);
    cluster.start_all();
    put(&cluster.members[0], "slow");
    cluster.members[0].wait_for_log(&["database answers slowly", database.address()]);
}

#[test]
fn pg_env_vars_and_pgpass_work_as_in_psql_and_an_existing_cluster_is_found() {
    let database = Postgres::start();
    for name in [USER, "other"] {
        database.sql(&format!("create database {name} owner {USER}"));
    }
    let url = format!("postgres://{}", database.address());
    let mut cluster = Cluster::prepare_journaled(&url, 1, &SHORT_TIMEOUTS);
    let home = format!("HOME={}", cluster.path().display());
    let file = cluster.path().join(".pgpass");
    fs::write(&file, format!("*:*:*:{USER}:{PASSWORD}\r\n")).expect("the folder is writable");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("it exists");
    let member = &mut cluster.members[0];
    let user = format!("PGUSER={USER}");
    member.set_launcher(&["env", &home, &user, "PGSSLMODE=require"]);
    member.fail_to_start(&["refuses this member"]);
    member.set_launcher(&["env", &home, &user]);
    member.start();
    put(member, "key");

    member.terminate();
    member.add_flag(format!("--journal={}&keepalives=1&connect_timeout=0", database.socket_url()));
    member.set_launcher(&["env", "PGDATABASE=other"]);
    member.start();
    assert!(has_key(member, "key"));

    member.terminate();
    member.wipe();
    member.add_flag("--journal-cluster=new".to_owned());
    member.start();
    member.terminate();
    member.set_launcher(&["env"]);
    member.fail_to_start(&["has no cluster with this name"]);
}
