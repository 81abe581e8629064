//! The commands of `kubernetes`, which the hooks of the Helm chart run.
//!
//! With the policy `Parallel`, a rolling update restarts a pod while one with a lower ordinal is
//! down. These commands enforce one rule instead: **it begins only when all pods are ready.**
//! `pause` switches an unhealthy StatefulSet to `OnDelete` before its template changes. `resume`
//! gives the new template to the broken pods first, and then switches back.

mod api;

use std::thread::sleep;
use std::time::{Duration, Instant};

use http::Method;
use serde_json::{Value, json};

use self::api::KubernetesApi;
use super::autopilot;
use crate::call::Call;
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType};

type Command = crate::command::Command<Call>;

pub(crate) static COMMANDS: [Command; 2] = [
    Command::new(
        "pause",
        "",
        "Sets the wanted members, and pauses updates unless all pods are ready.",
        pause,
    )
    .flags(&FLAGS),
    Command::new("resume", "", "Replaces the broken pods first, and then resumes updates.", resume)
        .flags(&FLAGS),
];

const FLAGS: [Flag; 4] = [
    Flag::new("members", FlagType::Strings, "names of the wanted pods"),
    Flag::new("statefulset", FlagType::String, "name of the StatefulSet in this pod's namespace"),
    Flag::new("voters", FlagType::Int, "wanted number of voters"),
    Flag::new("wait", FlagType::Duration, "how long to wait for the members"),
];

/// The annotation that tells a pause from an operator's own `OnDelete`.
const PAUSED: &str = "etcdd/paused";

/// The pause between two looks at the pods. Their readiness is probed about as often.
const POLL: Duration = Duration::from_secs(2);

/// What matters about a pod. A missing one has the defaults.
#[derive(Clone, Debug, Default)]
struct PodState {
    name: String,
    is_ready: bool,
    /// Whether its member runs, and so may vote although it is not ready.
    is_running: bool,
    is_outdated: bool,
    uid: Value,
}

fn pause(call: &Call) -> Result<(), Failure> {
    let api = KubernetesApi::in_pod(call)?;
    // Argo CD runs this hook before an installation, too.
    let Some(set) = api.statefulset(Method::GET, None)? else { return Ok(()) };
    let size = format!("{} of {}", call.flags.int("voters"), call.flags.strings("members").len());
    // An upgrade that repairs a cluster must not wait for a quorum.
    if set["metadata"]["annotations"]["etcdd/size"] != size
        || pods(call, &api, &set)?.iter().any(|pod| pod.is_ready)
    {
        autopilot::set(call)?;
    }
    let unready = unready(&pods(call, &api, &set)?);
    if unready.is_empty() || set["spec"]["updateStrategy"]["type"] == "OnDelete" {
        return Ok(());
    }
    set_strategy(&api, "OnDelete", Some("true"))?;
    write_out(format!("Paused updates, because these pods are not ready: {unready}\n").as_bytes())
}

fn resume(call: &Call) -> Result<(), Failure> {
    let (api, began) = (KubernetesApi::in_pod(call)?, Instant::now());
    loop {
        let set = api.statefulset(Method::GET, None)?.unwrap_or_default();
        if set["metadata"]["annotations"][PAUSED].is_null() {
            return Ok(());
        }
        let pods = pods(call, &api, &set)?;
        // Until then, the status names the former template.
        if set["status"]["observedGeneration"] == set["metadata"]["generation"] {
            if pods.iter().all(|pod| pod.is_ready) || pods.iter().all(|pod| !pod.is_outdated) {
                return set_strategy(&api, "RollingUpdate", None);
            }
            for pod in replaceable(&pods, call.flags.int("voters")) {
                api.pod(
                    Method::DELETE,
                    &pod.name,
                    Some(json!({ "preconditions": { "uid": pod.uid } })),
                )?;
            }
        }
        if began.elapsed() >= call.flags.duration("wait") {
            return Err(Failure::new(
                Exit::Error,
                format!(
                    "updates stay paused, because these pods are not ready: {}; fix them, and \
                     repeat the upgrade",
                    unready(&pods)
                ),
            ));
        }
        sleep(POLL);
    }
}

/// The broken pods that can get the new template without a risk for the quorum.
fn replaceable(pods: &[PodState], voters: i64) -> Vec<&PodState> {
    let broken = Vec::from_iter(pods.iter().filter(|pod| !pod.is_ready));
    let are_dispensable =
        broken.len() == pods.len() || i64::try_from(2 * broken.len()).is_ok_and(|it| it < voters);
    broken
        .into_iter()
        .filter(|pod| pod.is_outdated && (are_dispensable || !pod.is_running))
        .collect()
}

/// The wanted pods that the StatefulSet has at present.
fn pods(call: &Call, api: &KubernetesApi<'_>, set: &Value) -> Result<Vec<PodState>, Failure> {
    let state = |(name, _): (&String, u64)| {
        let (name, found) = (name.clone(), api.pod(Method::GET, name, None)?);
        let Some(pod) = found.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()) else {
            return Ok(PodState { name, ..PodState::default() });
        };
        let list = |field: &str| pod["status"][field].as_array().into_iter().flatten();
        Ok(PodState {
            name,
            is_ready: list("conditions").any(|it| it["type"] == "Ready" && it["status"] == "True"),
            is_running: list("containerStatuses")
                .any(|it| it["name"] == "etcdd" && it["state"]["running"].is_object()),
            is_outdated: pod["metadata"]["labels"]["controller-revision-hash"]
                != set["status"]["updateRevision"],
            uid: pod["metadata"]["uid"].clone(),
        })
    };
    call.flags
        .strings("members")
        .iter()
        .zip(0..set["spec"]["replicas"].as_u64().unwrap_or(0))
        .map(state)
        .collect()
}

fn unready(pods: &[PodState]) -> String {
    Vec::from_iter(pods.iter().filter(|pod| !pod.is_ready).map(|pod| &*pod.name)).join(", ")
}

fn set_strategy(
    api: &KubernetesApi<'_>,
    kind: &str,
    annotation: Option<&str>,
) -> Result<(), Failure> {
    // Without a partition, Kubernetes would recreate a deleted pod from its former template.
    let rolling = annotation.is_none().then(|| json!({ "partition": 0 }));
    let patch = json!({
        "metadata": { "annotations": { PAUSED: annotation } },
        "spec": { "updateStrategy": { "type": kind, "rollingUpdate": rolling } },
    });
    api.statefulset(Method::PATCH, Some(patch)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pod is `r`eady, `u`nready but running, `d`own, or down with the `n`ew template.
    #[test]
    fn a_pod_that_may_be_part_of_the_quorum_is_not_replaced() {
        for (letters, expected) in
            [("urr", "u"), ("dur", "d"), ("nur", ""), ("udu", "udu"), ("uurrr", "uu")]
        {
            let pods = Vec::from_iter(letters.chars().map(|letter| PodState {
                name: letter.into(),
                is_ready: letter == 'r',
                is_running: "ru".contains(letter),
                is_outdated: letter != 'n',
                uid: Value::Null,
            }));
            let chosen = replaceable(&pods, letters.len().try_into().unwrap());
            assert_eq!(String::from_iter(chosen.iter().map(|pod| &*pod.name)), expected);
        }
    }
}
