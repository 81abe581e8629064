//! `etcdd join`: gets the certificates and the flags. The member's autopilot does the rest.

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

use super::launch;
use super::relocate::{self, Quorum};
use super::retry::patiently;
use super::site::{self, MemberFlags, Site, say};

pub(super) static FLAGS: [Flag; 10] = [
    site::ADDRESS,
    site::DATA_DIR,
    site::DIR,
    site::NAME,
    site::PORT,
    Flag::new("replace", FlagType::Bool, "remove a stopped machine that has the same name"),
    site::START,
    site::TIMEOUT,
    site::TLS_SAN,
    Flag::new(
        "token-file",
        FlagType::String,
        "file with the token; it may appear within --timeout",
    ),
];

pub(super) async fn run(site: &Site<'_>) -> Result<(), String> {
    let (directory, deadline) = (&site.directory, Instant::now() + site.flags.duration("timeout"));
    let file = Path::new(site.flags.string("token-file"));
    let is_set_up = site.configuration().exists();
    if is_set_up && site.arguments.is_empty() && !file.exists() {
        return launch::verify_if_new(site).and_then(|()| site.report_set_up());
    }
    let token: JoinToken = match (&site.arguments[..], site.flags.given("token-file")) {
        ([text], false) => text.parse()?,
        ([], true) => {
            patiently(deadline, async || Ok(pki::read(file)?)).await.map_err(described)?.parse()?
        }
        _ => {
            let why = "join needs one token or --token-file; see `etcdctl token create`";
            return Err(site.loader.lost_file_advice().unwrap_or(why.to_owned()));
        }
    };
    let has_missed_rotation = check_cluster(site, &token, deadline).await?;
    if is_set_up {
        // The command may be left over in a container's configuration.
        let names = |[_, peers]: &CaPair| {
            CertificateAuthority::fingerprint(peers).is_ok_and(|it| it == token.ca_fingerprint)
        };
        if has_missed_rotation || directory.ca_state()?.trusted().any(names) {
            lineage::check_same_cluster(directory, &site.data_dir, &token.peers)
                .await
                .map_err(|error| error.to_string())?;
            let moved = moved_credential(site)?;
            // It may have missed only the last steps of a rotation, or of undoing one.
            let is_behind =
                has_missed_rotation || directory.ca_state()?.fingerprint()? != token.ca_fingerprint;
            let mut is_refreshed = false;
            if is_behind
                || !site.has_data()
                || moved.is_some()
                || site::bind(&site.credential(None)?).is_ok()
            {
                is_refreshed = refresh(site, &token).await?;
            }
            // The machine has just learned where its peers are.
            if let Some(moved) = moved {
                return relocate::move_to(site, moved, Quorum::Required).await;
            }
            if is_behind && is_refreshed {
                return launch::verify_if_new(site)
                    .and_then(|()| say("This machine has new certificates."));
            }
        } else {
            eprintln!(
                "Warning: ignoring the token, which names a CA that this machine does not use; if \
                 the cluster has returned to old CAs, move {} away, and join again",
                directory.0.display()
            );
        }
        return launch::verify_if_new(site).and_then(|()| site.report_set_up());
    }
    site.check_no_data()?;
    enroll(site, &token, deadline).await
}

/// The machine at another address. Another name or port would rather mean a second member.
fn moved_credential(site: &Site<'_>) -> Result<Option<MachineCredential>, String> {
    let (former, flags) = (site.directory.credential()?, site.flags);
    if flags.string(site::ADDRESS.name).is_empty()
        || !["", &former.name].contains(&flags.string(site::NAME.name))
    {
        return Ok(None);
    }
    let moved = relocate::moved_credential(site, &former)?;
    let (old, new) = (site::url_of(&former)?, site::url_of(&moved)?);
    Ok((old.host() != new.host() && old.port() == new.port()).then_some(moved))
}

async fn enroll(site: &Site<'_>, token: &JoinToken, deadline: Instant) -> Result<(), String> {
    let (directory, (peer, greeting)) = (&site.directory, greet(token, deadline).await?);
    let credential = site.credential(Some(&peer))?;
    site::check_reachable(&credential).await?;
    // Check the flags before --replace removes a member. Only the cluster may know the target.
    let mut own = site.member_flags(&credential, &MemberFlags::new())?;
    own.entry("backup-target".into()).or_insert("/".into());
    let sans = site.loader.config(&own)?.cluster.autopilot.sans;

    // The credential is stored before it is sent, so the cluster recognizes a repeated attempt.
    let is_new = !directory.0.exists();
    pki::make_directory(&directory.0)?;
    directory.set(MachineDir::PEER_CA, Some(&greeting.authority))?;
    directory.set_credential(Some(&credential))?;
    let peers = [&[peer], &token.peers[..]].concat();
    let facts = patiently(deadline, async || {
        let (token_secret, replaces) = (Some(token.secret.clone()), site.flags.bool("replace"));
        let options = EnrolmentOptions { token_secret, replaces, sans: sans.clone() };
        enrolment::request_certificates(directory, &site.data_dir, &peers, options).await
    })
    .await;
    if matches!(facts, Err(EnrolmentError::Refused(_) | EnrolmentError::Revoked)) {
        directory.set_credential(None)?;
        directory.set(MachineDir::PEER_CA, None)?;
        if is_new {
            fs::remove_dir(&directory.0).map_err(|error| error.to_string())?;
        }
    }
    let facts = facts.map_err(described)?;
    let flags = site.member_flags(&credential, &facts.flags)?;
    let (config, settings) = (site.loader.config(&flags)?, directory.cache().settings);
    for name in site.given.keys().filter(|name| settings.contains_key(*name)) {
        eprintln!("Warning: a value from `etcdctl config set` overrides --{name}");
    }
    // The cluster may need this member while the target is down.
    if let Err(why) = launch::check_target(
        site,
        &config.with_live_settings(&settings).map_err(|error| error.to_string())?,
    )
    .await
    {
        eprintln!("Warning: {why}");
    }
    // The first certificates lack the SANs that the machine has just inherited.
    patiently(deadline, async || certificates::renew_if_due(directory, &config).await)
        .await
        .map_err(described)?;
    site.loader.write(&flags)?;
    launch::verify_if_new(site)?;
    say(&format!(
        "This machine joins as {} at {}. `etcdctl autopilot status` shows when it votes.",
        credential.name, flags["advertise-client-urls"]
    ))?;
    if facts.peers.len() == 2 && facts.voters > 1 {
        say("Two voters tolerate no failure, so join a third machine soon.")?;
    }
    Ok(())
}

/// Finds a member whose CA the token names.
async fn greet(token: &JoinToken, deadline: Instant) -> Result<(Url, PublicClusterInfo), String> {
    let attempt = async || {
        enrolment::find_cluster(&token.peers, slice::from_ref(&token.ca_fingerprint)).await
    };
    let (peer, greeting) = patiently(deadline, attempt).await.map_err(described)?;
    let why = "cannot join: the token is from before a CA rotation; `etcdctl token create` prints \
               a new one";
    greeting.is_pinned_by(&token.ca_fingerprint).then_some((peer, greeting)).ok_or(why.to_owned())
}

/// Fails if the directory belongs to another cluster. If the machine has missed a CA rotation, it
/// trusts the token's CA from here on, and the result is true.
async fn check_cluster(
    site: &Site<'_>,
    token: &JoinToken,
    deadline: Instant,
) -> Result<bool, String> {
    let (directory, pinned) = (&site.directory, site.directory.file(MachineDir::PEER_CA));
    if !directory.has_credential() || !pinned.exists() {
        return Ok(false);
    }
    let known = match directory.ca_state() {
        Ok(state) => state.fingerprints(),
        // An interrupted join has only stored this file.
        Err(_) => vec![CertificateAuthority::fingerprint(&pki::read(&pinned)?)?],
    };
    if known.contains(&token.ca_fingerprint) {
        return Ok(false);
    }
    let (_, greeting) = greet(token, deadline).await?;
    if !known.iter().any(|own| greeting.fingerprints.contains(own)) {
        let path = directory.0.display();
        return Err(format!(
            "{path} belongs to another cluster than the token; move it away first"
        ));
    }
    pki::replace(&pinned, &greeting.authority)?;
    say("This machine has missed a CA rotation, and asks for new certificates.").map(|()| true)
}

/// A restored cluster can have other addresses, and may not know this machine. The member starts
/// even if no other one answers, because they may need its vote. Returns whether the machine has
/// got new certificates.
async fn refresh(site: &Site<'_>, token: &JoinToken) -> Result<bool, String> {
    let (token_secret, sans) = (Some(token.secret.clone()), site.directory.sans());
    let options = EnrolmentOptions { token_secret, sans, replaces: false };
    match enrolment::request_certificates(&site.directory, &site.data_dir, &token.peers, options)
        .await
    {
        Ok(_) => return Ok(true),
        Err(EnrolmentError::Unavailable(why)) => say(&format!("No member answers: {why}"))?,
        Err(EnrolmentError::Refused(why)) if site.has_data() => eprintln!("Warning: {why}"),
        Err(refused) => {
            let paths = [&site.directory.0, &site.data_dir].map(|it| it.display().to_string());
            let paths = paths.join(" and ");
            return Err(format!("{refused}; to join anew, stop the member, and move {paths} away"));
        }
    }
    Ok(false)
}

fn described(error: EnrolmentError) -> String {
    format!("cannot join: {error}")
}
