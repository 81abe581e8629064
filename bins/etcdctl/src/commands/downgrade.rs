//! The commands of `downgrade`.

use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::call::Call;
use crate::commands::text;
use crate::failure::Failure;
use crate::print::Answer;

pub(crate) fn validate(call: &Call) -> Result<(), Failure> {
    send(call, DowngradeAction::Validate, target(call)?)
}

pub(crate) fn enable(call: &Call) -> Result<(), Failure> {
    send(call, DowngradeAction::Enable, target(call)?)
}

pub(crate) fn cancel(call: &Call) -> Result<(), Failure> {
    send(call, DowngradeAction::Cancel, String::new())
}

fn target(call: &Call) -> Result<String, Failure> {
    match call.arguments() {
        [] => Err(Failure::arguments("TARGET_VERSION not provided")),
        [target] if target.is_empty() => Err(Failure::arguments("target version not provided")),
        [target] => Ok(text(target).into_owned()),
        _ => Err(Failure::arguments("too many arguments")),
    }
}

fn send(call: &Call, action: DowngradeAction, version: String) -> Result<(), Failure> {
    let response = call.answer(call.client()?.downgrade(action, version))?;
    call.show(Answer::Downgrade(&response, &action.as_str_name().to_lowercase()))
}
