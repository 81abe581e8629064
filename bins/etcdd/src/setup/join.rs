//! `etcdd join`: gets the certificates and the flags. The member's autopilot does the rest.

use std::fs;
use std::path::Path;
use std::time::Duration;

use autopilot::enrolment::{self, EnrolmentError};
use autopilot::lineage;
use cmdline::flags::{Flag, FlagType};
use pki::{MachineDir, Token};
use tokio::time::{Instant, sleep};

use super::launch;
use super::site::{self, MemberFlags, Site, say};

pub(super) static FLAGS: [Flag; 8] = [
    site::ADDRESS,
    site::DATA_DIR,
    site::DIR,
    site::NAME,
    site::PORT,
    site::START,
    Flag::new("timeout", FlagType::Duration, "how long to wait for the cluster").default("30s"),
    Flag::new(
        "token-file",
        FlagType::String,
        "file with the token; it may appear within --timeout",
    ),
];

/// The pause between two attempts. The first member may still be starting.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn run(site: &Site<'_>) -> Result<(), String> {
    let (directory, deadline) = (&site.directory, Instant::now() + site.flags.duration("timeout"));
    let file = Path::new(site.flags.string("token-file"));
    let is_set_up = site.configuration().exists();
    if is_set_up && site.arguments.is_empty() && !file.exists() {
        return site.report_set_up();
    }
    let token: Token = match (&site.arguments[..], site.flags.given("token-file")) {
        ([text], false) => text.parse()?,
        ([], true) => {
            patiently(deadline, async || Ok(pki::read(file)?)).await.map_err(described)?.parse()?
        }
        _ => return Err("join needs one token or --token-file; see `etcdctl token create`".into()),
    };
    let has_authority =
        directory.has_credential() && directory.file(MachineDir::PEER_AUTHORITY).exists();
    if has_authority && directory.fingerprint()? != token.authority {
        let path = directory.0.display();
        return Err(format!(
            "{path} belongs to another cluster than the token; move it away first"
        ));
    }
    if is_set_up {
        return refresh(site, &token).await;
    }
    site.check_no_data()?;
    let greeted =
        patiently(deadline, async || enrolment::greet(&token.peers, &token.authority).await);
    let (peer, greeting) = greeted.await.map_err(described)?;
    let credential = site.credential(Some(&peer))?;
    site::check_reachable(&credential).await?;
    // These may need flags that only the cluster knows.
    let mut own = site.member_flags(&credential, &MemberFlags::new())?;
    own.retain(|name, _| !name.starts_with("backup-"));
    site::parse(&own)?;

    // The credential is stored before it is sent, so the cluster recognizes a repeated attempt.
    let is_new = !directory.0.exists();
    pki::make_directory(&directory.0)?;
    directory.set(MachineDir::PEER_AUTHORITY, Some(&greeting.authority))?;
    directory.set_credential(Some(&credential))?;
    let peers = [&[peer], &token.peers[..]].concat();
    let shared = patiently(deadline, async || {
        enrolment::apply(directory, &site.data_dir, &peers, Some(&token.secret)).await
    })
    .await;
    if matches!(shared, Err(EnrolmentError::Refused(_) | EnrolmentError::Revoked)) {
        directory.set_credential(None)?;
        directory.set(MachineDir::PEER_AUTHORITY, None)?;
        if is_new {
            fs::remove_dir(&directory.0).map_err(|error| error.to_string())?;
        }
    }
    let flags = site.member_flags(&credential, &shared.map_err(described)?)?;
    // The cluster may need this member while the target is down.
    if let Err(why) = launch::check_target(site, &site::parse(&flags)?).await {
        eprintln!("Warning: {why}");
    }
    site.write_configuration(&flags)?;
    say(&format!(
        "This machine joins as {} at {}. `etcdctl autopilot status` shows when it votes.",
        credential.name, flags["advertise-client-urls"]
    ))
}

/// A restored cluster can have other addresses, and may not know this machine. The member starts
/// even if no other one answers, because they may need its vote.
async fn refresh(site: &Site<'_>, token: &Token) -> Result<(), String> {
    let credential = site.credential(None)?;
    lineage::check_same(&site.directory, &site.data_dir, &token.peers).await?;
    if !site.has_data() || site::bind(&credential).is_ok() {
        match enrolment::apply(&site.directory, &site.data_dir, &token.peers, Some(&token.secret))
            .await
        {
            Ok(_) => {}
            Err(EnrolmentError::Unavailable(why)) => say(&format!("No member answers: {why}"))?,
            Err(EnrolmentError::Refused(why)) if site.has_data() => eprintln!("Warning: {why}"),
            Err(refused) => {
                let paths = [&site.directory.0, &site.data_dir].map(|it| it.display().to_string());
                let paths = paths.join(" and ");
                return Err(format!(
                    "{refused}; to join anew, stop the member, and move {paths} away"
                ));
            }
        }
    }
    site.report_set_up()
}

/// Repeats an attempt until the deadline, unless it is refused.
async fn patiently<T>(
    deadline: Instant,
    attempt: impl AsyncFn() -> Result<T, EnrolmentError>,
) -> Result<T, EnrolmentError> {
    let mut report_at = Some(Instant::now() + 6 * PAUSE);
    loop {
        match attempt().await {
            Err(EnrolmentError::Unavailable(why)) if Instant::now() < deadline => {
                if report_at.take_if(|time| *time <= Instant::now()).is_some() {
                    eprintln!("Waiting: {why}");
                }
                sleep(PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}

fn described(error: EnrolmentError) -> String {
    format!("cannot join: {error}")
}
