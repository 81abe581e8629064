//! Takes over the data directory, before any other startup step reads it.

use std::sync::Arc;
use std::time::Duration;

use config::Error;
use tokio::time::sleep;
use tracing::warn;

use crate::context::{MemberContext, run_blocking};

/// How often the locks are tried. This adds far less downtime than the start itself.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until no other process uses the directory, as etcd does, and then replaces the damaged
/// files that the member can regenerate.
pub(super) async fn run(ctx: &Arc<MemberContext>) -> Result<(), Error> {
    let mut awaited = None;
    while let Some(path) = run_blocking::<_, Error>(ctx, |ctx| Ok(ctx.data.locked_path())).await? {
        if awaited.replace(path.clone()).is_none() {
            let path = path.display();
            warn!("path" = %path, "the data directory is in use by another process; waiting");
        }
        sleep(RETRY_INTERVAL).await;
    }
    // Otherwise the member would bootstrap an empty cluster in place of data that was moved away.
    if awaited.is_some() && !ctx.data.member.exists() {
        let path = ctx.data.member.display();
        return Err(Error::DataDir(format!("{path} has disappeared while this member waited")));
    }
    run_blocking(ctx, |ctx| {
        if ctx.data.repair_parts_file(&ctx.chosen.stores)? {
            warn!("file" = "member/parts", "replaced a damaged file");
        }
        if ctx.recovery_files().discard_damaged_timeline()? {
            warn!("file" = "member/timeline.json", "replaced a damaged file");
        }
        Ok(())
    })
    .await
}
