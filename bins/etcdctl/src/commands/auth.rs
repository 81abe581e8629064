//! The `auth` commands, which enable and disable authentication and show its status.

use client::{Client, Error, Reason};

use crate::call::CommandCall;
use crate::failure::{CliFailure, write_stdout};
use crate::print::Printable;

pub(crate) fn enable(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("auth enable command does not accept any arguments")?;
    let client = call.client()?;
    call.request(enable_with_root_role(&client))?;
    write_stdout(b"Authentication Enabled\n")
}

pub(crate) fn disable(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("auth disable command does not accept any arguments")?;
    call.request(call.client()?.auth_disable())?;
    write_stdout(b"Authentication Disabled\n")
}

pub(crate) fn status(call: &CommandCall) -> Result<(), CliFailure> {
    let [] = call.exact_arguments("auth status command does not accept any arguments")?;
    let response = call.request(call.client()?.auth_status())?;
    call.show(Printable::AuthStatus(&response))
}

/// Enables authentication. If the `root` user lacks the `root` role, creates and grants it first.
async fn enable_with_root_role(client: &Client) -> Result<(), Error> {
    loop {
        match client.auth_enable().await {
            Err(error) if error.reason() == Reason::RootRoleNotExist => {
                client.role_add("root").await?;
                client.user_grant_role("root", "root").await?;
            }
            outcome => return outcome.map(drop),
        }
    }
}
