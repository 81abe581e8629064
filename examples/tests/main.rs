//! Runs the examples, which Cargo builds together with the tests.

use std::process::Command;

use harness::{MemberSetup, WAIT_MAX, profile_dir, succeed};

fn example(name: &str) -> Command {
    Command::new(profile_dir().join("examples").join(name))
}

#[test]
fn the_client_works_with_the_embedded_member() {
    let setup = MemberSetup::new("embedded");
    let member = setup.spawn(&mut example("embed"));
    member.wait_for_line("the member serves clients", WAIT_MAX).expect("it starts");
    let printed = succeed(example("client").arg(&setup.client_url));
    assert_eq!(printed, "read red\nreplaced: true\nsaw green\n");
    succeed(Command::new("sh").args(["-c", &format!("kill -INT {}", member.pid())]));
    assert_eq!(member.wait_for_exit(), Some(0));
}
