//! Stores the downgrade target: the version to which an operator wants to lower the cluster.
//!
//! A downgrade lowers etcd's cluster version. It does not lower etcdd's command level, which is the
//! set of etcdd features that the cluster has enabled.

use alloc::string::{String, ToString};

use backend::{Fault, View};
use mvcc::Overlay;
use proto::membershippb::DowngradeInfoSetRequest;
use serde::{Deserialize, Serialize};

use crate::Command;
use crate::level::Version;
use crate::refusal::Refusal;
use crate::tables::{CLUSTER, DOWNGRADE, damaged};

/// Builds the command that enables a downgrade to `target`. `None` cancels the downgrade.
#[must_use]
pub fn downgrade_to(target: Option<Version>) -> Command {
    let ver = target.map(|target| target.to_string()).unwrap_or_default();
    let request = DowngradeInfoSetRequest { enabled: target.is_some(), ver };
    Command { downgrade_info_set: Some(request), ..Command::default() }
}

/// The stored record, in etcd's JSON format.
#[derive(Deserialize, Serialize)]
struct DowngradeInfo {
    #[serde(rename = "target-version")]
    target: String,
    enabled: bool,
}

impl DowngradeInfo {
    fn target(&self) -> Result<Option<Version>, ()> {
        self.enabled.then(|| self.target.parse()).transpose()
    }
}

/// Reads the target version, if a downgrade is enabled.
pub(crate) fn open(view: &dyn View) -> Result<Option<Version>, Fault> {
    let Some(json) = view.get(CLUSTER, DOWNGRADE)? else { return Ok(None) };
    let info = serde_json::from_slice::<DowngradeInfo>(&json).ok();
    let target = info.and_then(|info| info.target().ok());
    target.ok_or_else(|| damaged(CLUSTER, "the downgrade cannot be read"))
}

/// Enables or cancels a downgrade. Returns its target.
pub(crate) fn apply(
    request: &DowngradeInfoSetRequest,
    tables: &mut Overlay,
) -> Result<Option<Version>, Refusal> {
    let info = DowngradeInfo { target: request.ver.clone(), enabled: request.enabled };
    let target = info.target().map_err(|()| Refusal::Unsupported)?;
    tables.put(
        CLUSTER,
        DOWNGRADE,
        serde_json::to_vec(&info).expect("serializing the downgrade record to JSON cannot fail"),
    );
    Ok(target)
}
