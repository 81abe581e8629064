//! Checks that flags have etcd's defaults (`defaults.txt`), and that unusual flag values are
//! accepted or rejected as in etcd (`settings.txt`).

use integration::{Cluster, Server, WAIT_MAX, free_address};

use crate::flags::help;
use crate::paths::rows;

#[test]
fn every_flag_has_etcds_default() {
    let help = help();
    let mut wrong: Vec<&str> = rows(include_str!("defaults.txt")).collect();
    wrong.retain(|row| !help.contains(row));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn unusual_flag_values_are_accepted_or_rejected_as_in_etcd() {
    let mut wrong = Vec::new();
    for line in rows(include_str!("settings.txt")) {
        let (flags, expected) = line.split_once(" => ").expect("a line has an arrow");
        let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
        let flags = flags.replace("<dir>", &cluster.path().display().to_string());
        let member = &mut cluster.members[0];
        for flag in flags.replace("<address>", &free_address()).split(' ') {
            member.add_flag(flag.to_owned());
        }
        member.spawn();
        let process = member.process();
        let result = match process.wait_for_line(Server::under_test().ready_line(), WAIT_MAX) {
            Ok(_) => "starts".to_owned(),
            Err(_) => process.wait(WAIT_MAX).expect("it starts or ends").to_string(),
        };
        let printed = process.lines().join("\n").replace("\\\"", "\"");
        let mut expected = expected.split(" | ");
        if expected.next() != Some(&result) || !expected.all(|text| printed.contains(text)) {
            wrong.push(format!("{line}\n{result}: {:.500}", process.tail(1)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
