//! `etcdd join`: uses a join token to fetch this machine's certificates and flags from a cluster.
//! Once the member starts, its autopilot adds it to the cluster.
//!
//! The token contains peer URLs, a secret, and the fingerprint of the cluster's peer CA. On a
//! machine that is already set up, the command can also renew the certificates after a missed CA
//! rotation, or change the machine's address.

use std::fs;
use std::path::Path;
use std::slice;

use autopilot::certificates;
use autopilot::enrolment::{self, EnrolmentError, EnrolmentOptions};
use autopilot::lineage::{self, PublicClusterInfo};
use cmdline::flags::{Flag, FlagType};
use pki::{CaPair, CertificateAuthority, JoinToken, MachineCredential, MachineDir};
use tokio::time::Instant;
use urls::Url;

use super::context::{self, MemberFlags, SetupContext, print_line};
use super::launch;
use super::relocate::{self, MoveQuorum};
use super::retry::retry_until;

pub(super) static FLAGS: [Flag; 11] = [
    context::ADDRESS,
    context::DATA_DIR,
    context::DIR,
    context::NAME,
    context::PORT,
    Flag::new("replace", FlagType::Bool, "remove a stopped machine that has the same name"),
    context::STANDBY,
    context::START,
    context::TIMEOUT,
    context::TLS_SAN,
    Flag::new(
        "token-file",
        FlagType::String,
        "file with the token; it may appear within --timeout",
    ),
];

pub(super) async fn run(ctx: &SetupContext<'_>) -> Result<(), String> {
    let directory = &ctx.directory;
    let deadline = Instant::now() + ctx.flags.duration("timeout");
    let token_file = Path::new(ctx.flags.string("token-file"));
    let is_set_up = ctx.config_path().exists();
    let has_new_role = is_set_up && change_role(ctx)?;
    if is_set_up && ctx.arguments.is_empty() && !token_file.exists() {
        if has_new_role {
            return launch::verify_if_new(ctx);
        }
        return launch::verify_if_new(ctx).and_then(|()| ctx.report_already_set_up());
    }
    let token: JoinToken = match (&ctx.arguments[..], ctx.flags.is_set("token-file")) {
        ([text], false) => text.parse()?,
        ([], true) => retry_until(deadline, async || Ok(pki::read(token_file)?))
            .await
            .map_err(join_error)?
            .parse()?,
        _ => {
            let message = "join needs one token or --token-file; see `etcdctl token create`";
            return Err(ctx.loader.lost_file_advice().unwrap_or(message.to_owned()));
        }
    };
    let has_missed_rotation = check_cluster(ctx, &token, deadline).await?;
    if is_set_up {
        // A container may be rerunning an old command, so the token may be out of date.
        let matches_token_ca = |[_, peers]: &CaPair| {
            CertificateAuthority::fingerprint(peers).is_ok_and(|it| it == token.ca_fingerprint)
        };
        if has_missed_rotation || directory.ca_state()?.trusted().any(matches_token_ca) {
            lineage::check_same_cluster(directory, &ctx.data_dir, &token.peers)
                .await
                .map_err(|error| error.to_string())?;
            let moved = moved_credential(ctx)?;
            // The machine may have missed only the last steps of a CA rotation, or of its rollback.
            let has_outdated_cas =
                has_missed_rotation || directory.ca_state()?.fingerprint()? != token.ca_fingerprint;
            // Enroll again if anything may have changed, or if the member is not running, which
            // leaves its ports free.
            let mut is_renewed = false;
            if has_outdated_cas
                || !ctx.has_data()
                || moved.is_some()
                || context::bind_ports(&ctx.credential(None)?).is_ok()
            {
                is_renewed = refresh_enrollment(ctx, &token).await?;
            }
            // Change the address only after the refresh, which updates the list of peers that the
            // move must contact.
            if let Some(moved) = moved {
                return relocate::move_to(ctx, moved, MoveQuorum::Required).await;
            }
            if has_outdated_cas && is_renewed {
                return launch::verify_if_new(ctx)
                    .and_then(|()| print_line("This machine has new certificates."));
            }
            if has_missed_rotation {
                ctx.fail_unless_member("this machine got no certificates; repeat this".into())?;
            }
        } else {
            eprintln!(
                "Warning: ignoring the token, which names a CA that this machine does not use; if \
                 the cluster has returned to old CAs, move {} away, and join again",
                directory.0.display()
            );
        }
        return launch::verify_if_new(ctx).and_then(|()| ctx.report_already_set_up());
    }
    ctx.check_no_data()?;
    enroll(ctx, &token, deadline).await
}

/// Saves `--standby` if it differs from the machine's configuration, and stops the member, which
/// must restart. Returns whether it differs.
fn change_role(ctx: &SetupContext<'_>) -> Result<bool, String> {
    let name = context::STANDBY.name;
    let is_standby = ctx.flags.bool(name);
    if !ctx.flags.is_set(name) || ctx.loader.stored_config()?.cluster.is_standby == is_standby {
        return Ok(false);
    }
    ctx.save_flag(name, &is_standby.to_string())?;
    launch::stop_unit(ctx)?;
    print_line(match is_standby {
        true => "This machine is a standby. If it votes, it does so until others can replace it.",
        false => "This machine is no longer a standby.",
    })
    .map(|()| true)
}

/// Returns the machine's credential with the new `--address`, if the command requests a change of
/// address. Returns `None` if the name or port differs too, because the operator then more likely
/// wants a second member on this host.
fn moved_credential(ctx: &SetupContext<'_>) -> Result<Option<MachineCredential>, String> {
    let current = ctx.directory.credential()?;
    let flags = ctx.flags;
    if flags.string(context::ADDRESS.name).is_empty()
        || !["", &current.name].contains(&flags.string(context::NAME.name))
    {
        return Ok(None);
    }
    let moved = relocate::moved_credential(ctx, &current)?;
    let old = context::parse_peer_url(&current)?;
    let new = context::parse_peer_url(&moved)?;
    Ok((old.host() != new.host() && old.port() == new.port()).then_some(moved))
}

/// Registers a new machine with the cluster, and writes its certificates and configuration.
async fn enroll(
    ctx: &SetupContext<'_>,
    token: &JoinToken,
    deadline: Instant,
) -> Result<(), String> {
    let directory = &ctx.directory;
    let (peer, info) = find_member(token, deadline).await?;
    let credential = ctx.credential(Some(&peer))?;
    context::check_reachable(&credential).await?;
    // Validate the flags before `--replace` removes a member. The backup target may be known only
    // to the cluster, so use a placeholder for it.
    let mut local_flags = ctx.member_flags(&credential, &MemberFlags::new())?;
    local_flags.entry("backup-target".into()).or_insert("/".into());
    let sans = ctx.loader.config_with(&local_flags)?.autopilot.sans;

    // Store the credential before sending it, so that the cluster recognizes a retry.
    let is_new_directory = !directory.0.exists();
    pki::make_directory(&directory.0)?;
    directory.set(MachineDir::PEER_CA, Some(&info.authority))?;
    directory.set_credential(Some(&credential))?;
    let peers = [&[peer], &token.peers[..]].concat();
    let response = retry_until(deadline, async || {
        let token_secret = Some(token.secret.clone());
        let replaces = ctx.flags.bool("replace");
        let options = EnrolmentOptions { token_secret, replaces, sans: sans.clone() };
        enrolment::request_certificates(directory, &ctx.data_dir, &peers, options).await
    })
    .await;
    if matches!(response, Err(EnrolmentError::Refused(_) | EnrolmentError::Revoked)) {
        directory.set_credential(None)?;
        directory.set(MachineDir::PEER_CA, None)?;
        if is_new_directory {
            fs::remove_dir(&directory.0).map_err(|error| error.to_string())?;
        }
    }
    let response = response.map_err(join_error)?;
    let flags = ctx.member_flags(&credential, &response.flags)?;
    let config = ctx.loader.config_with(&flags)?;
    let settings = directory.cache().settings;
    let effective = config.with_live_settings(&settings).map_err(|error| error.to_string())?;
    if ctx.extra_flags.contains_key(context::TLS_SAN.name)
        && !sans.is_subset(&effective.autopilot.sans)
    {
        return Err("the cluster's shared tls-san overrides --tls-san; omit the flag, or add its \
                    names with `etcdctl config set`, and repeat this command"
            .to_owned());
    }
    for name in ctx.extra_flags.keys().filter(|name| settings.contains_key(*name)) {
        eprintln!("Warning: a value from `etcdctl config set` overrides --{name}");
    }
    // Only warn, because the cluster may need this member while the backup target is down.
    if let Err(reason) = launch::check_backup_target(ctx, &effective).await {
        eprintln!("Warning: {reason}");
    }
    // Reissue the certificates, because the first ones were requested before the machine inherited
    // the cluster's extra SANs.
    retry_until(deadline, async || certificates::renew_if_due(directory, &config).await)
        .await
        .map_err(join_error)?;
    ctx.loader.write(&flags)?;
    launch::verify_if_new(ctx)?;
    let is_standby = config.cluster.is_standby;
    print_line(&format!(
        "This machine joins as {} at {}. `etcdctl autopilot status` shows when it {}.",
        credential.name,
        flags["advertise-client-urls"],
        if is_standby { "is a standby" } else { "votes" }
    ))?;
    if response.peers.len() == 2 && response.voters > 1 && !is_standby {
        print_line("Two voters tolerate no failure, so join a third machine soon.")?;
    }
    Ok(())
}

/// Finds a member whose peer CA matches the fingerprint in the token.
async fn find_member(
    token: &JoinToken,
    deadline: Instant,
) -> Result<(Url, PublicClusterInfo), String> {
    let attempt = async || {
        enrolment::find_cluster(&token.peers, slice::from_ref(&token.ca_fingerprint)).await
    };
    let (peer, info) = retry_until(deadline, attempt).await.map_err(join_error)?;
    let message = "cannot join: the token is from before a CA rotation; `etcdctl token create` \
               prints a new one";
    info.is_pinned_by(&token.ca_fingerprint).then_some((peer, info)).ok_or(message.to_owned())
}

/// Fails if the machine directory belongs to another cluster. If the machine has missed a CA
/// rotation, makes it trust the token's CA, and returns `true`.
async fn check_cluster(
    ctx: &SetupContext<'_>,
    token: &JoinToken,
    deadline: Instant,
) -> Result<bool, String> {
    let directory = &ctx.directory;
    let peer_ca_file = ctx.directory.file(MachineDir::PEER_CA);
    if !directory.has_credential() || !peer_ca_file.exists() {
        return Ok(false);
    }
    let known_fingerprints = match directory.ca_state() {
        Ok(state) => state.fingerprints(),
        // After an interrupted join, only the pinned peer CA is on disk.
        Err(_) => vec![CertificateAuthority::fingerprint(&pki::read(&peer_ca_file)?)?],
    };
    if known_fingerprints.contains(&token.ca_fingerprint) {
        return Ok(false);
    }
    let (_, info) = find_member(token, deadline).await?;
    if !known_fingerprints.iter().any(|fingerprint| info.fingerprints.contains(fingerprint)) {
        let path = directory.0.display();
        return Err(format!(
            "{path} belongs to another cluster than the token; move it away first"
        ));
    }
    pki::replace(&peer_ca_file, &info.authority)?;
    print_line("This machine has missed a CA rotation, and asks for new certificates.")
        .map(|()| true)
}

/// Enrolls an already set-up machine again, because a restored cluster can have different
/// addresses, and may not know this machine. Unreachable peers are not an error, because they may
/// need this member's vote. Returns whether the machine received new certificates.
async fn refresh_enrollment(ctx: &SetupContext<'_>, token: &JoinToken) -> Result<bool, String> {
    let token_secret = Some(token.secret.clone());
    let sans = ctx.directory.sans();
    let options = EnrolmentOptions { token_secret, sans, replaces: false };
    match enrolment::request_certificates(&ctx.directory, &ctx.data_dir, &token.peers, options)
        .await
    {
        Ok(_) => return Ok(true),
        Err(EnrolmentError::Unavailable(reason)) => {
            print_line(&format!("No member answers: {reason}"))?
        }
        Err(EnrolmentError::Refused(reason)) if ctx.has_data() => ctx.fail_unless_member(reason)?,
        Err(error) => {
            let paths = [&ctx.directory.0, &ctx.data_dir].map(|it| it.display().to_string());
            let paths = paths.join(" and ");
            return Err(format!("{error}; to join anew, stop the member, and move {paths} away"));
        }
    }
    Ok(false)
}

fn join_error(error: EnrolmentError) -> String {
    format!("cannot join: {error}")
}
