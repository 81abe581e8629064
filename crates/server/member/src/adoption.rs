//! Takes a data directory over from etcd: converts it, and keeps etcd from starting on it again.

use std::sync::Arc;
use std::time::Duration;

use datadir::etcd::{Adoption, Others, adopt_beside, former_files};
use datadir::{shell_word, throttled};
use host::Handle;
use listen::{Bound, Ports};
use state::{Level, Member};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};
use units::NodeId;

use crate::ask::{self, Expected, Reach};
use crate::assemble::Plan;
use crate::notice::{CLOSING, NoticePort, OPENING, WAITING};
use crate::parts::ChosenParts;
use crate::security::Security;
use crate::start::blocking;
use crate::survey::Surveyed;
use crate::{Config, Error, survey};

/// The pause between two rounds of probes. It adds less to a move than an election takes.
const SURVEY_PAUSE: Duration = Duration::from_millis(250);

/// Converts the data directory in place, if it is etcd's. Returns the bound peer URLs again.
pub(crate) async fn convert(
    config: &Config,
    chosen: &ChosenParts,
    peers: Bound,
    ports: Ports,
) -> Result<Bound, Error> {
    // A journal's member refuses etcd's directory.
    if chosen.journal.is_some() {
        return Ok(peers);
    }
    let adoption = Adoption {
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        learners_max: config.learners_max,
        chosen: chosen.stores.clone(),
    };
    let (sender, result) = oneshot::channel();
    let (question, asked) = oneshot::channel::<Vec<Member>>();
    let (answer, answered) = oneshot::channel::<Result<Others, String>>();
    // The runtime would wait for a blocking task, but a signal must end a long conversion.
    let spawned = std::thread::Builder::new().name("convert".to_owned()).spawn(move || {
        let mut tell = throttled(|progress| {
            info!("progress" = %progress, "converting the data directory of etcd");
        });
        let mut channels = Some((question, answered));
        let mut ask = |members: &[Member]| -> Result<Others, String> {
            let (question, answered) = channels.take().expect("the conversion asks only once");
            let answer = question.send(members.to_vec()).ok();
            let answer = answer.and_then(|()| answered.blocking_recv().ok());
            answer.unwrap_or_else(|| Err("the start was cancelled".to_owned()))
        };
        let former = adopt_beside(&adoption, &mut ask, &mut tell)
            .and_then(|()| former_files(&adoption.data_dir));
        // The receiver is gone if the start was cancelled.
        drop(sender.send(former));
    });
    let failed = |error: &dyn std::error::Error| {
        Error::System(format!("the thread that inspects the data directory failed: {error}"))
    };
    spawned.map_err(|error| failed(&error))?;
    let mut port = NoticePort::new(peers);
    // If the thread ends without a question, its result says why.
    if let Ok(members) = asked.await {
        drop(answer.send(others(config, chosen, &members, &mut port).await));
    }
    let converted = result.await;
    let peers = port.release(&config.listen_peer_urls, ports).await;
    for folder in converted.map_err(|error| failed(&error))?? {
        info!(
            "path" = %folder.display(),
            "remove-with" = format!("etcdutl cleanup --data-dir {}", shell_word(&config.data_dir)),
            "etcd's files from before the conversion are kept; they lack all later writes"
        );
    }
    Ok(peers?)
}

/// Finds out whether the other members in etcd's directory run. Like a member that waits for a
/// quorum, it waits without a limit: a wrong guess could not be undone.
async fn others(
    config: &Config,
    chosen: &ChosenParts,
    members: &[Member],
    port: &mut NoticePort,
) -> Result<Others, String> {
    let transport = &*chosen.transport;
    let tls = Security::peer_settings(config, transport).map_err(|error| error.to_string())?;
    let acceptor = Security::peer_acceptor(config, &tls).map_err(|error| error.to_string())?;
    let reach = Reach::new(config, transport, &tls);
    let expected = Expected::WithOneOf(members.iter().map(|member| NodeId(member.id)).collect());
    let (mut logged, mut earlier) = (String::new(), Vec::<Surveyed>::new());
    loop {
        let mut others =
            ask::programs(members.to_vec(), &expected, &reach, config.connect_timeout()).await;
        survey::remember_opening(&mut others, &earlier);
        let found = survey::list(&others);
        let Some(decided) = survey::converting(&others, &config.cluster)? else {
            let remedy = if others.iter().any(Surveyed::is_opening) {
                // A member that has missed that notice must not close the cluster with this one.
                port.withdraw();
                "wait until the member that converts runs, or restart this one if that member is \
                 lost"
            } else {
                port.announce(WAITING, acceptor.as_ref()).map_err(|error| error.to_string())?;
                "make another member reachable, or start etcdd on a majority of the voters"
            };
            if found != logged {
                warn!(
                    "members" = found,
                    "remedy" = format!("{remedy}; etcd can still start on this directory"),
                    "waiting for the other members before the conversion"
                );
                logged = found;
            }
            earlier = others;
            sleep(SURVEY_PAUSE).await;
            continue;
        };
        for other in &others {
            info!("result" = %other, "probed a member before the conversion");
        }
        if decided != Others::Stopped {
            // Members that leave etcd meanwhile must not convert for a closed cluster.
            port.announce(OPENING, acceptor.as_ref()).map_err(|error| error.to_string())?;
        } else if transport.speaks_etcd() && !config.cluster.force_new {
            // Members that wait can then convert at the same time as this one.
            port.announce(CLOSING, acceptor.as_ref()).map_err(|error| error.to_string())?;
        } else {
            port.withdraw();
        }
        return Ok(decided);
    }
}

/// Gives the data directory its placeholder. Earlier versions take the file for a database, so this
/// needs a cluster in which they cannot run: an open one, or one with [`Level::PLACEHOLDER`].
pub(crate) async fn write_placeholder(plan: &Arc<Plan>) {
    if let Err(error) = blocking(plan, |plan| Ok(plan.data.write_placeholder()?)).await {
        warn!("error" = %error, "failed to write member/snap/db; the next start tries again");
    }
}

/// Writes the placeholder at once, or in a task that waits for the level. Dropping the set ends it.
pub(crate) async fn keep_etcd_out(plan: &Arc<Plan>, handle: &Handle) -> JoinSet<()> {
    let (mut states, mut task) = (handle.watch_published(), JoinSet::new());
    let level = states.borrow().level;
    if level >= Level::PLACEHOLDER {
        write_placeholder(plan).await;
    } else {
        let plan = Arc::clone(plan);
        task.spawn(async move {
            if states.wait_for(|state| state.level >= Level::PLACEHOLDER).await.is_ok() {
                drop(states);
                write_placeholder(&plan).await;
            }
        });
    }
    task
}

#[cfg(test)]
mod tests;
