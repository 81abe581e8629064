//! The commands about the program itself: `completion`, `options` and `version`.

use cmdline::complete;
use proto::ETCD_VERSION;

use crate::call::Call;
use crate::failure::{Failure, write_out};
use crate::help;
use crate::tree::ROOT;

pub(crate) fn completion(call: &Call) -> Result<(), Failure> {
    write_out(complete::script(ROOT.name, call.arguments())?.as_bytes())
}

pub(crate) fn options(_: &Call) -> Result<(), Failure> {
    write_out(help::options(&ROOT).as_bytes())
}

pub(crate) fn version(_: &Call) -> Result<(), Failure> {
    help::print_version(ROOT.name, ETCD_VERSION, release::RELEASE)
}
