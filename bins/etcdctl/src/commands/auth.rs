//! `auth`: turns authentication on and off, and shows whether it is on.

use client::{Client, Error, Reason};

use crate::call::Call;
use crate::failure::{Failure, write_out};
use crate::print::Answer;

pub(crate) fn enable(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth enable command does not accept any arguments")?;
    let client = call.client()?;
    call.answer(enable_with_root_role(&client))?;
    write_out(b"Authentication Enabled\n")
}

pub(crate) fn disable(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth disable command does not accept any arguments")?;
    call.answer(call.client()?.auth_disable())?;
    write_out(b"Authentication Disabled\n")
}

pub(crate) fn status(call: &Call) -> Result<(), Failure> {
    let [] = call.exactly("auth status command does not accept any arguments")?;
    let response = call.answer(call.client()?.auth_status())?;
    call.show(Answer::AuthStatus(&response))
}

/// Turns authentication on. If the user `root` does not have the role `root`, creates the role and
/// gives it to the user first.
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
