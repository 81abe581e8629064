//! Builds the `Dockerfile` offline, on `debootstrap` base images with the host's Rust toolchain.

use std::env;
use std::process::Command;

use integration::{WAIT_MAX, eventually, succeed};

use crate::docker::{Container, attempt, docker, import};

const BUILDER: &str = "localhost/etcdd-rust";
const IMAGE: &str = "localhost/etcdd-from-source";

#[test]
fn an_image_built_from_source_serves_clients() {
    let base = import("builder");
    let pid = std::process::id();
    let staged = Container::run(format!("etcdd-rust-{pid}"), &[&base, "mkdir", "/root/.cargo"]);
    docker(&["wait", &staged.0]);
    let sysroot = succeed(Command::new("rustc").arg("--print=sysroot"));
    let home = env::var("CARGO_HOME").expect("Cargo runs this test");
    for (from, to) in [
        (format!("{}/bin", sysroot.trim()), "/usr/local"),
        (format!("{}/lib", sysroot.trim()), "/usr/local"),
        (format!("{home}/registry"), "/root/.cargo"),
    ] {
        docker(&["cp", &from, &format!("{}:{to}", staged.0)]);
    }
    docker(&["commit", "--change=ENV CARGO_NET_OFFLINE=true", &staged.0, BUILDER]);

    let builder = format!("--build-arg=BUILDER={BUILDER}");
    let base = format!("--build-arg=BASE={base}");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let options = ["--build-arg=PROFILE=dev", "--build-arg=ETCDD_COMMIT=test", "--network=none"];
    docker(&[&["build", "--tag", IMAGE, &builder, &base], &options[..], &[source]].concat());

    let member = Container::run(format!("etcdd-source-{pid}"), &["--network=none", IMAGE]);
    eventually(WAIT_MAX, "a put", || attempt(&["exec", &member.0, "etcdctl", "put", "a", "b"]));
    assert_eq!(docker(&["exec", &member.0, "etcdctl", "get", "a"]), "a\nb");
    docker(&["exec", &member.0, "grep", "^tokio v", "/usr/share/doc/etcdd/THIRD-PARTY-LICENSES"]);
    assert!(docker(&["exec", &member.0, "etcd", "--version"]).contains("+test\n"));
}
