//! Smoke tests of TLS and authentication, set up with etcd's flags or with `etcdd init` and `etcdd
//! join`.

use harness::{READY_LINE, client_tls_flags, loopback_ip, member_tls_flags, until};
use integration::{Cluster, Etcdctl, Machine, Server};
use tls::authority::{Authority, Subject};

use crate::{retry, single_member};

#[test]
fn mutual_tls_admits_only_certificates_from_the_ca() {
    let mut cluster = Cluster::prepare_secured(Server::under_test(), 3, &[]);
    let directory = cluster.path().to_owned();
    let ca = Authority::new("ca");
    std::fs::write(directory.join("ca.pem"), ca.certificate()).expect("the directory is writable");
    let subject = Subject { hosts: &["127.0.0.1", &loopback_ip()], ..Subject::here("member") };
    ca.certify(subject).write(&directory, "member");
    ca.certify(Subject::here("client")).write(&directory, "client");
    Authority::new("other").certify(Subject::here("client")).write(&directory, "stranger");
    for member in &mut cluster.members {
        member_tls_flags(&directory, "member").into_iter().for_each(|flag| member.add_flag(flag));
    }
    cluster.start_all();
    let with_certificate =
        |name| Etcdctl { flags: client_tls_flags(&directory, name), ..cluster.own_etcdctl() };
    retry(&with_certificate("client"), &["put", "key", "trusted"]);
    let forged = ["put", "key", "forged", "--command-timeout=1s"];
    with_certificate("stranger").try_run(&forged).expect_err("another CA has signed it");
    assert_eq!(retry(&with_certificate("client"), &["get", "key"]), "key\ntrusted\n");
}

#[test]
fn a_user_needs_a_password_and_a_permission() {
    let (_cluster, etcdctl) = single_member();
    for command in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app --prefix readwrite app/",
        "user grant-role app app",
        "auth enable",
        "put app/key 1 --user=app:secret",
    ] {
        etcdctl.run(&Vec::from_iter(command.split(' ')));
    }
    etcdctl.wait_for_rejection(&["get", "app/key"], "user name is empty");
    etcdctl.wait_for_rejection(&["get", "app/key", "--user=app:wrong"], "authentication failed");
    etcdctl.wait_for_rejection(&["get", "other", "--user=app:secret"], "permission denied");
}

#[test]
fn init_and_join_form_a_cluster_that_outlives_its_first_machine() {
    let [mut first, mut second, mut third] = ["a", "b", "c"].map(Machine::new);
    let token = first.init(&[]);
    first.etcdctl().run(&["put", "key", "1"]);
    second.spawn(&["join", &token]).wait_for(READY_LINE);
    third.spawn(&["join", &token]).wait_for(READY_LINE);
    for machine in [&second, &third] {
        let list = || retry(&machine.etcdctl(), &["member", "list"]);
        until("three voters", || list().matches(", false").count() == 3);
    }
    drop(first);
    assert_eq!(retry(&third.etcdctl(), &["get", "key"]), "key\n1\n");
    assert!(retry(&second.etcdctl(), &["auth", "status"]).contains("Status: true"));
}

#[test]
fn a_certificate_from_an_init_cluster_works_until_it_is_revoked() {
    let mut machine = Machine::new("a");
    machine.init(&[]);
    let user = machine.issue("app", &machine);
    retry(&user, &["put", "app/key", "1"]);
    user.wait_for_rejection(&["put", "other", "1"], "permission denied");
    machine.etcdctl().run(&["cert", "revoke", "app"]);
    user.try_run(&["get", "app/key", "--command-timeout=1s"]).expect_err("it is revoked");
}
