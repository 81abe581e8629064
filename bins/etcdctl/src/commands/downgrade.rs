//! The `downgrade` commands, which validate, enable or cancel a cluster version downgrade.

use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::call::CommandCall;
use crate::commands::text;
use crate::failure::CliFailure;
use crate::print::Printable;

pub(crate) fn validate(call: &CommandCall) -> Result<(), CliFailure> {
    send(call, DowngradeAction::Validate, target_version(call)?)
}

pub(crate) fn enable(call: &CommandCall) -> Result<(), CliFailure> {
    send(call, DowngradeAction::Enable, target_version(call)?)
}

pub(crate) fn cancel(call: &CommandCall) -> Result<(), CliFailure> {
    send(call, DowngradeAction::Cancel, String::new())
}

fn target_version(call: &CommandCall) -> Result<String, CliFailure> {
    match call.arguments() {
        [] => Err(CliFailure::bad_arguments("TARGET_VERSION not provided")),
        [target_version] if target_version.is_empty() => {
            Err(CliFailure::bad_arguments("target version not provided"))
        }
        [target_version] => Ok(text(target_version).into_owned()),
        _ => Err(CliFailure::bad_arguments("too many arguments")),
    }
}

fn send(call: &CommandCall, action: DowngradeAction, version: String) -> Result<(), CliFailure> {
    let response = call.request(call.client()?.downgrade(action, version))?;
    call.show(Printable::Downgrade(&response, &action.as_str_name().to_lowercase()))
}
