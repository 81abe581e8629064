//! Tests input files that are pipes, and output to a closed pipe.

use std::process::Command;

use harness::output;
use integration::{Cluster, Server, WAIT_MAX, succeed};

use crate::migration::put;
use crate::secured::{Certificates, prepare_with_server};

/// A script that runs its arguments as a command, and replaces each file in a `--flag=FILE`
/// argument with a pipe.
const WITH_PIPES: &str = r#"
    for word; do
        if [[ $word = --*=* && -f ${word#*=} ]]; then
            exec {pipe}< <(cat "${word#*=}")
            word=${word%%=*}=/dev/fd/$pipe
        fi
        words+=("$word")
    done
    [ "$pipe" ] && exec "${words[@]}""#;

#[test]
fn members_and_etcdctl_read_their_certificates_from_pipes() {
    let certificates = Certificates::new();
    let server = Server::under_test();
    let mut cluster = prepare_with_server(server, &certificates, 2, &[]);
    cluster
        .members
        .iter_mut()
        .for_each(|member| member.set_launcher(&["bash", "-c", WITH_PIPES, "-"]));
    cluster.start_all();
    for words in ["put key value", "endpoint status --cluster"] {
        let mut command = Command::new("bash");
        command.args(["-c", WITH_PIPES, "-"]).arg(server.sibling("etcdctl"));
        command.args(["--endpoints", &cluster.endpoints()[0]]);
        succeed(command.args(certificates.client_flags("client")).args(words.split(' ')));
    }
}

#[test]
fn a_closed_output_pipe_gives_the_status_of_sigpipe() {
    let cluster = Cluster::start(1);
    put(&cluster.members[0], "key");
    let watch = format!("watch key --rev=1 --endpoints={}", cluster.endpoints()[0]);
    for (binary, words) in [("etcdctl", &*watch), ("etcdutl", "version"), ("etcdd", "--version")] {
        let mut command = Command::new("bash");
        command.args(["-c", r#"exec > >(:); wait $!; "$@"; exit"#, "-"]);
        command.arg(Server::under_test().sibling(binary)).args(words.split(' '));
        assert_eq!(output(&mut command, "", WAIT_MAX).status.code(), Some(141), "{binary}");
    }
}
