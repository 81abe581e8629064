//! `etcdserverpb.Maintenance.Downgrade`: validates, enables and cancels a downgrade.

use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use services::Caller;
use state::admission::{AvailableSpace, ProposedWrite};
use state::{Version, downgrade_to};
use tonic::Status;
use tracing::warn;

use crate::error;
use crate::shared::ApiContext;

/// Handles the `Downgrade` RPC.
pub(crate) struct DowngradeService {
    pub(crate) shared: ApiContext,
}

impl DowngradeService {
    pub(crate) async fn downgrade(
        &self,
        _caller: &Caller,
        request: DowngradeRequest,
    ) -> Result<DowngradeResponse, Status> {
        let action = DowngradeAction::try_from(request.action);
        let Version { major, minor, .. } = match action.map_err(|_| error::unknown_action())? {
            DowngradeAction::Validate => self.validate_downgrade(&request.version).await?,
            DowngradeAction::Enable => {
                let current = self.validate_downgrade(&request.version).await;
                let current = current.inspect_err(|status| {
                    warn!("error" = status.message(), "reject downgrade request");
                })?;
                self.shared.propose(downgrade_to(current.previous())).await?;
                current
            }
            DowngradeAction::Cancel => {
                let (current, target) = self.versions().await?;
                // As in etcd, the call also succeeds if no downgrade is enabled.
                if target.is_some() {
                    self.shared.propose(downgrade_to(None)).await?;
                }
                current
            }
        };
        Ok(DowngradeResponse {
            header: Some(self.shared.header()),
            version: format!("{major}.{minor}"),
        })
    }

    /// Checks that the cluster can be downgraded to the version in `text`. Returns the current
    /// cluster version.
    async fn validate_downgrade(&self, text: &str) -> Result<Version, Status> {
        // First check that the cluster accepts downgrade commands at all. This command is never
        // proposed.
        let downgrade = downgrade_to(None);
        self.shared
            .check_admission(ProposedWrite::Command(&downgrade, AvailableSpace::UNLIMITED))?;
        let requested = parse_major_minor(text).ok_or_else(error::wrong_downgrade_format)?;
        let (current, target) = self.versions().await?;
        if current.previous().map(|to| (to.major.into(), to.minor.into())) != Some(requested) {
            return Err(error::invalid_downgrade_target());
        }
        if target.is_some() { Err(error::downgrade_in_process()) } else { Ok(current) }
    }

    /// Returns the cluster version and the downgrade target, using a linearizable read.
    async fn versions(&self) -> Result<(Version, Option<Version>), Status> {
        self.shared.linearize().await?;
        let published = self.shared.handle.cluster().published();
        let current = published.cluster_version.ok_or_else(error::cluster_version_unavailable)?;
        Ok((current, published.downgrade))
    }
}

/// Parses the major and minor version from `3.6`, or from a semantic version such as `3.6.2-rc.1`.
pub(crate) fn parse_major_minor(text: &str) -> Option<(i64, i64)> {
    let core = text.split(['-', '+']).next()?;
    let numbers: Option<Vec<i64>> = core.splitn(3, '.').map(|number| number.parse().ok()).collect();
    match numbers?[..] {
        [major, minor] if core == text => Some((major, minor)),
        [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}
