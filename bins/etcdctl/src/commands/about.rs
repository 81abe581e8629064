//! The commands about `etcdctl` itself: `completion`, `options` and `version`.

use cmdline::complete;
use proto::ETCD_VERSION;

use crate::call::CommandCall;
use crate::failure::{CliFailure, write_stdout};
use crate::help;
use crate::tree::ROOT;

pub(crate) fn completion(call: &CommandCall) -> Result<(), CliFailure> {
    write_stdout(complete::script(ROOT.name, call.arguments())?.as_bytes())
}

pub(crate) fn options(_: &CommandCall) -> Result<(), CliFailure> {
    write_stdout(help::options(&ROOT).as_bytes())
}

pub(crate) fn version(_: &CommandCall) -> Result<(), CliFailure> {
    help::print_version(ROOT.name, ETCD_VERSION, release::RELEASE)
}
