//! `etcdd join`: uses a join token to fetch this machine's certificates and flags from a cluster.
//! Once the member starts, its autopilot (automatic membership management) adds it to the cluster.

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

pub(super) static FLAGS: [Flag; 10] = [
    context::ADDRESS,
    context::DATA_DIR,
    context::DIR,
    context::NAME,
    context::PORT,
    Flag::new("replace", FlagType::Bool, "remove a stopped machine that has the same name"),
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
    let (directory, deadline) = (&ctx.directory, Instant::now() + ctx.flags.duration("timeout"));
    let file = Path::new(ctx.flags.string("token-file"));
    let is_set_up = ctx.config_path().exists();
    if is_set_up && ctx.arguments.is_empty() && !file.exists() {
        return launch::verify_if_new(ctx).and_then(|()| ctx.report_already_set_up());
    }
    let token: JoinToken = match (&ctx.arguments[..], ctx.flags.is_set("token-file")) {
        ([text], false) => text.parse()?,
        ([], true) => retry_until(deadline, async || Ok(pki::read(file)?))
            .await
            .map_err(join_error)?
            .parse()?,
        _ => {
            let why = "join needs one token or --token-file; see `etcdctl token create`";
            return Err(ctx.loader.lost_file_advice().unwrap_or(why.to_owned()));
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
            let is_behind =
                has_missed_rotation || directory.ca_state()?.fingerprint()? != token.ca_fingerprint;
            let mut is_renewed = false;
            if is_behind
                || !ctx.has_data()
                || moved.is_some()
                || context::bind(&ctx.credential(None)?).is_ok()
            {
                is_renewed = refresh_enrollment(ctx, &token).await?;
            }
            // Move only now, because the refresh has updated the peer addresses that the move
            // needs.
            if let Some(moved) = moved {
                return relocate::move_to(ctx, moved, MoveQuorum::Required).await;
            }
            if is_behind && is_renewed {
                return launch::verify_if_new(ctx)
                    .and_then(|()| print_line("This machine has new certificates."));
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

/// Returns the machine's credential with the new `--address`, if the command requests a move. A
/// different name or port is not a move, because it more likely means a second member.
fn moved_credential(ctx: &SetupContext<'_>) -> Result<Option<MachineCredential>, String> {
    let (current, flags) = (ctx.directory.credential()?, ctx.flags);
    if flags.string(context::ADDRESS.name).is_empty()
        || !["", &current.name].contains(&flags.string(context::NAME.name))
    {
        return Ok(None);
    }
    let moved = relocate::moved_credential(ctx, &current)?;
    let (old, new) = (context::parse_peer_url(&current)?, context::parse_peer_url(&moved)?);
    Ok((old.host() != new.host() && old.port() == new.port()).then_some(moved))
}

/// Registers a new machine with the cluster, and writes its certificates and configuration.
async fn enroll(
    ctx: &SetupContext<'_>,
    token: &JoinToken,
    deadline: Instant,
) -> Result<(), String> {
    let (directory, (peer, info)) = (&ctx.directory, find_member(token, deadline).await?);
    let credential = ctx.credential(Some(&peer))?;
    context::check_reachable(&credential).await?;
    // Validate the flags before `--replace` removes a member. The backup target may be known only
    // to the cluster, so use a placeholder for it.
    let mut local_flags = ctx.member_flags(&credential, &MemberFlags::new())?;
    local_flags.entry("backup-target".into()).or_insert("/".into());
    let sans = ctx.loader.config_with(&local_flags)?.cluster.autopilot.sans;

    // Store the credential before sending it, so that the cluster recognizes a retry.
    let is_new = !directory.0.exists();
    pki::make_directory(&directory.0)?;
    directory.set(MachineDir::PEER_CA, Some(&info.authority))?;
    directory.set_credential(Some(&credential))?;
    let peers = [&[peer], &token.peers[..]].concat();
    let response = retry_until(deadline, async || {
        let (token_secret, replaces) = (Some(token.secret.clone()), ctx.flags.bool("replace"));
        let options = EnrolmentOptions { token_secret, replaces, sans: sans.clone() };
        enrolment::request_certificates(directory, &ctx.data_dir, &peers, options).await
    })
    .await;
    if matches!(response, Err(EnrolmentError::Refused(_) | EnrolmentError::Revoked)) {
        directory.set_credential(None)?;
        directory.set(MachineDir::PEER_CA, None)?;
        if is_new {
            fs::remove_dir(&directory.0).map_err(|error| error.to_string())?;
        }
    }
    let response = response.map_err(join_error)?;
    let flags = ctx.member_flags(&credential, &response.flags)?;
    let (config, settings) = (ctx.loader.config_with(&flags)?, directory.cache().settings);
    for name in ctx.extra_flags.keys().filter(|name| settings.contains_key(*name)) {
        eprintln!("Warning: a value from `etcdctl config set` overrides --{name}");
    }
    // Only warn, because the cluster may need this member while the backup target is down.
    if let Err(why) = launch::check_backup_target(
        ctx,
        &config.with_live_settings(&settings).map_err(|error| error.to_string())?,
    )
    .await
    {
        eprintln!("Warning: {why}");
    }
    // Reissue the certificates, because the first ones lack the SANs that the machine has just
    // inherited.
    retry_until(deadline, async || certificates::renew_if_due(directory, &config).await)
        .await
        .map_err(join_error)?;
    ctx.loader.write(&flags)?;
    launch::verify_if_new(ctx)?;
    print_line(&format!(
        "This machine joins as {} at {}. `etcdctl autopilot status` shows when it votes.",
        credential.name, flags["advertise-client-urls"]
    ))?;
    if response.peers.len() == 2 && response.voters > 1 {
        print_line("Two voters tolerate no failure, so join a third machine soon.")?;
    }
    Ok(())
}

/// Finds a member that presents the CA that the token pins.
async fn find_member(
    token: &JoinToken,
    deadline: Instant,
) -> Result<(Url, PublicClusterInfo), String> {
    let attempt = async || {
        enrolment::find_cluster(&token.peers, slice::from_ref(&token.ca_fingerprint)).await
    };
    let (peer, info) = retry_until(deadline, attempt).await.map_err(join_error)?;
    let why = "cannot join: the token is from before a CA rotation; `etcdctl token create` prints \
               a new one";
    info.is_pinned_by(&token.ca_fingerprint).then_some((peer, info)).ok_or(why.to_owned())
}

/// Fails if the machine directory belongs to another cluster. If the machine has missed a CA
/// rotation, makes it trust the token's CA, and returns `true`.
async fn check_cluster(
    ctx: &SetupContext<'_>,
    token: &JoinToken,
    deadline: Instant,
) -> Result<bool, String> {
    let (directory, pinned) = (&ctx.directory, ctx.directory.file(MachineDir::PEER_CA));
    if !directory.has_credential() || !pinned.exists() {
        return Ok(false);
    }
    let known = match directory.ca_state() {
        Ok(state) => state.fingerprints(),
        // After an interrupted join, only the pinned peer CA is on disk.
        Err(_) => vec![CertificateAuthority::fingerprint(&pki::read(&pinned)?)?],
    };
    if known.contains(&token.ca_fingerprint) {
        return Ok(false);
    }
    let (_, info) = find_member(token, deadline).await?;
    if !known.iter().any(|own| info.fingerprints.contains(own)) {
        let path = directory.0.display();
        return Err(format!(
            "{path} belongs to another cluster than the token; move it away first"
        ));
    }
    pki::replace(&pinned, &info.authority)?;
    print_line("This machine has missed a CA rotation, and asks for new certificates.")
        .map(|()| true)
}

/// Enrolls an already set-up machine again, because a restored cluster can have different
/// addresses, and may not know this machine. Unreachable peers are not an error, because they may
/// need this member's vote. Returns whether the machine received new certificates.
async fn refresh_enrollment(ctx: &SetupContext<'_>, token: &JoinToken) -> Result<bool, String> {
    let (token_secret, sans) = (Some(token.secret.clone()), ctx.directory.sans());
    let options = EnrolmentOptions { token_secret, sans, replaces: false };
    match enrolment::request_certificates(&ctx.directory, &ctx.data_dir, &token.peers, options)
        .await
    {
        Ok(_) => return Ok(true),
        Err(EnrolmentError::Unavailable(why)) => print_line(&format!("No member answers: {why}"))?,
        Err(EnrolmentError::Refused(why)) if ctx.has_data() => eprintln!("Warning: {why}"),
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
