//! Tests a journal cluster whose database is unreachable, read-only or full. Writes must resume
//! automatically afterwards.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use harness::until;
use integration::postgres::Postgres;
use integration::{Client, Cluster, Consistency, Member, WAIT_MAX, eventually};
use serde_json::json;

use super::{SHORT_TIMEOUTS, has_key, metric, put};
use crate::gateway::connect;
use crate::paths::request;

/// Creates a trigger function that fails with PostgreSQL's disk-full error.
const NO_SPACE: &str = "create function check_space() returns trigger language plpgsql
    as $$ begin raise 'No space left on device' using errcode = '53100'; end $$";

/// Makes only batches with commands fail. The batch that starts a term has nine bytes.
const FILL_NEARLY: &str = "create trigger space after insert on etcdd_batches
    for each row when (length(new.data) > 9) execute function check_space()";

/// Makes every write fail.
const FILL: &str = r"
    select format('create trigger space before insert or update on %I
        execute function check_space()', tablename)
        from pg_tables where schemaname = 'public' \gexec";

const FREE: &str = "create or replace function check_space() returns trigger language plpgsql
    as $$ begin return null; end $$";

/// A request that needs the database fails with any timeout, so a short one is enough.
const SHORT_TIMEOUT: Duration = Duration::from_millis(300);

/// A watch from the first revision, through the JSON gateway. `etcdctl watch` would require a
/// leader.
struct Watcher(BufReader<TcpStream>);

#[test]
fn without_its_database_a_cluster_serves_serializable_reads_and_watches() {
    let mut database = Postgres::start();
    let mut cluster = Cluster::prepare_journaled(&database.url(), 3, &SHORT_TIMEOUTS);
    cluster.start_members(&[0, 1]);
    put(&cluster.members[0], "before");
    assert!(has_key(&cluster.members[1], "before"));
    let mut watcher = Watcher::connect(&cluster.members[1]);
    watcher.wait_for("before");

    database.freeze();
    cluster.members[..2].iter().for_each(check_without_leader);
    database.thaw();
    put(&cluster.members[0], "thawed");
    watcher.wait_for("thawed");

    database.kill();
    for member in &cluster.members[..2] {
        check_without_leader(member);
        wait_for_fault(member, "unreachable", "cannot be reached");
    }
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["waiting for the journal", "cannot be reached"]);
    database.restart();
    put(&cluster.members[0], "restarted");
    watcher.wait_for("restarted");
    cluster.members[2].wait_until_ready();
    cluster.members.iter().for_each(wait_for_health);
    cluster.check_same_data();
}

#[test]
fn a_read_only_or_full_database_is_named_in_the_errors() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 2, &SHORT_TIMEOUTS);
    put(&cluster.members[0], "before");
    assert!(has_key(&cluster.members[1], "before"));

    database.set("default_transaction_read_only", "on");
    for member in &cluster.members {
        wait_for_fault(member, "read_only", "is read-only");
        check_requests_fail(member, "the journal's database is read-only");
    }
    database.set("default_transaction_read_only", "off");
    cluster.members.iter().for_each(wait_for_health);

    database.sql(NO_SPACE);
    database.sql(FILL);
    for member in &cluster.members {
        wait_for_fault(member, "full", "No space left on device");
        check_requests_fail(member, "the journal's database is full");
    }
    database.sql(FREE);
    cluster.members.iter().for_each(wait_for_health);
    cluster.check_same_data();
}

#[test]
fn followers_report_a_database_that_has_space_only_for_new_terms() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 2, &SHORT_TIMEOUTS);
    cluster.members.iter().for_each(wait_for_health);
    let leader = cluster.leader();

    database.sql(NO_SPACE);
    database.sql(FILL_NEARLY);
    for position in [1 - leader, leader] {
        let mut client = cluster.members[position].client();
        eventually(WAIT_MAX, "the error of a full database", || {
            let write = client.put("refused", "value").expect_err("a write");
            if write.has_message("the journal's database is full") { Ok(()) } else { Err(write) }
        });
    }
    database.sql(FREE);
    cluster.members.iter().for_each(wait_for_health);
    cluster.check_same_data();
}

impl Watcher {
    fn connect(member: &Member) -> Self {
        let key = STANDARD.encode("a");
        let range_end = STANDARD.encode("z");
        let create = json!({ "key": key, "range_end": range_end, "start_revision": 1 });
        let body = json!({ "create_request": create }).to_string();
        let mut stream = connect(&member.client_url);
        stream.write_all(request("POST", "/v3/watch", &body).as_bytes()).expect("it is sent");
        Self(BufReader::new(stream))
    }

    /// Reads until an event has this key.
    #[track_caller]
    fn wait_for(&mut self, key: &str) {
        let encoded = STANDARD.encode(key);
        let mut lines = (&mut self.0).lines().map(|line| line.expect("an event arrives"));
        assert!(lines.any(|line| line.contains(&encoded)), "the watch has ended before {key}");
    }
}

/// Waits until a member has no leader, and checks that it serves serializable reads and watches,
/// but no linearizable reads.
fn check_without_leader(member: &Member) {
    until("no leader", || member.client().status().is_ok_and(|status| status.leader == 0));
    let read = member.client().get("before", Consistency::Serializable);
    assert!(matches!(read, Ok(Some(_))), "{read:?}");
    Watcher::connect(member).wait_for("before");
    let mut client = Client::with_timeout(vec![member.client_url.clone()], SHORT_TIMEOUT);
    client.get("before", Consistency::Linearizable).expect_err("a linearizable read");
}

/// Waits until a member's metrics show a fault of this `kind`, and its status has an error that
/// contains `text`.
#[track_caller]
fn wait_for_fault(member: &Member, kind: &str, text: &str) {
    let series = format!("etcdd_journal_fault{{kind=\"{kind}\"}}");
    until(&series, || metric(member, &series) > 0.0);
    until("an unhealthy journal", || metric(member, "etcdd_journal_healthy") < 1.0);
    eventually(WAIT_MAX, text, || match member.client().status() {
        Ok(status) if status.errors.iter().any(|error| error.contains(text)) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

/// Checks that writes, linearizable reads and `/health` fail with this text.
#[track_caller]
fn check_requests_fail(member: &Member, text: &str) {
    let mut client = member.client();
    eventually(WAIT_MAX, text, || {
        let write = client.put("refused", "value").expect_err("a write");
        let read = client.get("before", Consistency::Linearizable).expect_err("a read");
        let (_, health) = client.http_get("health").map_err(|failure| failure.to_string())?;
        let is_named =
            write.has_message(text) && read.has_message(text) && health.contains("JOURNAL ERROR");
        if is_named { Ok(()) } else { Err(format!("{write}; {read}; {health}")) }
    });
    let read = client.get("before", Consistency::Serializable);
    assert!(matches!(read, Ok(Some(_))), "{read:?}");
}

/// Waits until a member accepts writes and reports no fault.
fn wait_for_health(member: &Member) {
    put(member, "afterwards");
    until("a healthy journal", || metric(member, "etcdd_journal_healthy") > 0.0);
    until("no errors", || member.client().status().is_ok_and(|status| status.errors.is_empty()));
}
