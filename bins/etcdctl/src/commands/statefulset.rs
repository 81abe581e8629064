//! The `kubernetes` commands, which the Helm chart's hooks run to protect the quorum during an
//! upgrade.
//!
//! With `podManagementPolicy: Parallel`, a rolling update restarts a pod even while one with a
//! lower ordinal is down. These commands enforce one rule: **a ready pod restarts only while all
//! pods are ready.** The first hook, `pause`, suspends updates before the pod template changes. The
//! second hook, `resume`, rolls the new template out to the broken (unready) pods first, and then
//! to one ready pod at a time. Both keep the state of an update only in the StatefulSet.
//!
//! `resume` also runs after an installation, and marks the headless Service once the cluster
//! serves. Members that find this mark after losing all volumes do not bootstrap an empty cluster.
//!
//! The hooks also set the *target members*: the pod names and the number of voters that the
//! autopilot should converge on.

mod api;

use std::env;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use http::Method;
use proto::autopilotpb::MemberStatus;
use serde_json::{Value, json};
use urls::Url;

use self::api::KubernetesApi;
use super::autopilot;
use crate::call::CommandCall;
use crate::failure::{CliFailure, ExitKind, write_stdout};
use crate::flags::{Flag, FlagType};

type Command = crate::command::CliCommand<CommandCall>;

pub(crate) static COMMANDS: [Command; 3] = [
    Command::new("pause", "", "Sets the target members, and pauses updates.", pause)
        .examples(&[
            "etcdctl kubernetes pause --statefulset etcd --run 7 --members etcd-0 --voters 1",
        ])
        .flags(&FLAGS),
    Command::new("resize", "", "Sets the target members, if the Service exists.", resize)
        .examples(&["etcdctl kubernetes resize --service etcd --members etcd-0 --voters 1"])
        .flags(&[
            MEMBERS,
            Flag::new("service", FlagType::String, "name of the Service in this pod's namespace"),
            VOTERS,
            WAIT,
        ]),
    Command::new(
        "resume",
        "",
        "Updates the broken pods, and then the others one at a time.",
        resume,
    )
    .examples(&["etcdctl kubernetes resume --statefulset etcd --run 7 --wait 5m"])
    .flags(&FLAGS),
];

const FLAGS: [Flag; 5] = [
    MEMBERS,
    Flag::new("run", FlagType::String, "ID that the two hooks of one upgrade share"),
    Flag::new("statefulset", FlagType::String, "name of the StatefulSet in this pod's namespace"),
    VOTERS,
    WAIT,
];
const MEMBERS: Flag = Flag::new("members", FlagType::Strings, "names of the pods to keep");
const VOTERS: Flag = Flag::new("voters", FlagType::Int, "target number of voters");
const WAIT: Flag = Flag::new("wait", FlagType::Duration, "how long to wait for the members");

/// The advice to print if the first hook cannot set the target members.
const SKIP_HOOKS_HINT: &str = "If the members reject this hook, or cannot start without this \
    change, keep the member count and skip the hooks once: with --no-hooks, or in Argo CD with \
    hook.enabled=false.";

/// The annotation that marks a pause as set by a hook, and not by an operator. Its value is the
/// upgrade's `--run` ID. A hook from an interrupted upgrade may still be running, and must not act
/// on the pause of a later upgrade.
const PAUSED_ANNOTATION: &str = "etcdd/paused";

/// The environment variable that lists the bootstrap members according to the chart's values.
const BOOTSTRAP_MEMBERS_ENV: &str = "ETCDD_FOUNDERS";

/// The environment variable that names the headless Service. The charts of releases up to 0.1.5 do
/// not set it, and give the hook no access to that Service.
const PEER_SERVICE_ENV: &str = "ETCDD_PEER_SERVICE";

/// The interval between polls of the pods. Their readiness probes run about as often.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The StatefulSet update strategy that a hook sets.
#[derive(Clone, Copy)]
enum UpdateStrategy {
    /// Only deleted pods get the new template. With this strategy, Helm's `--wait` does not wait
    /// for broken pods.
    OnDelete,
    /// Only pods with at least this ordinal get the new template.
    Partition(usize),
    /// The Kubernetes default: a rolling update of all pods.
    Unpaused,
}

/// The state of a pod. A missing pod has a name, and default values otherwise.
#[derive(Clone, Debug, Default)]
struct PodState {
    name: String,
    address: String,
    is_ready: bool,
    /// Whether the etcdd container is running. If so, the member may vote even if the pod is not
    /// ready.
    is_running: bool,
    is_outdated: bool,
    uid: Value,
}

/// The pre-upgrade hook: sets the target members, and suspends rolling updates.
fn pause(call: &CommandCall) -> Result<(), CliFailure> {
    let api = KubernetesApi::in_pod(call)?;
    let Some(statefulset) = api.statefulset(Method::GET, None)? else {
        return check_orphaned_pods(call, &api);
    };
    // The bootstrap members must not change. Helm checks this earlier, but `helm template` cannot.
    if let Some(bootstrap_members) =
        statefulset["metadata"]["annotations"]["etcdd/founders"].as_str()
        && env::var(BOOTSTRAP_MEMBERS_ENV).is_ok_and(|value| value != bootstrap_members)
    {
        let advice = "keep founders, clusterDomain and peer TLS as they are; to undo a change of \
                   those, skip the hooks once";
        return Err(CliFailure::bad_arguments(format!(
            "the founders must stay {bootstrap_members}: {advice}"
        )));
    }
    let size = format!("{} of {}", call.flags.int("voters"), call.flags.strings("members").len());
    // Setting the target members needs a quorum. Skip it if the size is unchanged and no pod is
    // ready, so that an upgrade can repair a broken cluster.
    if statefulset["metadata"]["annotations"]["etcdd/size"] != size
        || pods(call, &api, &statefulset)?.iter().any(|pod| pod.is_ready)
    {
        let current_size = &statefulset["metadata"]["annotations"]["etcdd/size"];
        let hint = format!(
            "Without a quorum, keep the voters and replicas at {current_size}. {SKIP_HOOKS_HINT}"
        );
        autopilot::set_and_await_removals(call).inspect_err(|_| eprintln!("{hint}"))?;
    }
    // `kubectl apply` ignores the order of hooks, and starts both after it has changed the
    // template. The second hook may already have finished, and then nothing would end a pause.
    if statefulset["metadata"]["annotations"][PAUSED_ANNOTATION].is_null()
        && were_hooks_created_together(call, &api)?
    {
        return write_stdout(b"Both hooks run after the change, so updates are not paused.\n");
    }
    let has_default_strategy = partition(&statefulset) == Some(0);
    if !has_default_strategy && statefulset["metadata"]["annotations"][PAUSED_ANNOTATION].is_null()
    {
        return write_stdout(b"The StatefulSet has its own update strategy, which stays.\n");
    }
    let pods = pods(call, &api, &statefulset)?;
    let strategy = match pods.iter().position(|pod| !pod.is_ready) {
        None => UpdateStrategy::Partition(pods.len()),
        // An earlier update failed at its first pod, the one with the highest ordinal. Keep the
        // partition, so that Kubernetes repairs that pod even if Helm gives up early.
        Some(last) if last + 1 == pods.len() && partition(&statefulset) == Some(last) => {
            UpdateStrategy::Partition(last)
        }
        Some(_) => UpdateStrategy::OnDelete,
    };
    api.statefulset(Method::PATCH, Some(strategy.patch(call))).map(drop)
}

/// Handles `pause` when there is no StatefulSet. Nothing can be paused then, so this fails if an
/// existing pod would have to restart.
///
/// The StatefulSet is missing in two cases. Argo CD runs the first hook before the initial
/// installation. Operators also delete a StatefulSet but keep its pods, in order to change the
/// volume template.
fn check_orphaned_pods(call: &CommandCall, api: &KubernetesApi<'_>) -> Result<(), CliFailure> {
    let template_of = |object: &Value| object["metadata"]["annotations"]["etcdd/template"].clone();
    let own_job = job(call, api, "members")?;
    let new_template = template_of(&own_job.unwrap_or_default());
    let mut has_pods = false;
    for name in call.flags.strings("members") {
        let Some(pod) = live_pod(api, name)? else { continue };
        if template_of(&pod) != new_template {
            let message = format!(
                "this would restart {name}, but without the StatefulSet nothing can guard the \
                 quorum; first recreate it with the deployed chart and pod settings, and then \
                 upgrade again"
            );
            return Err(CliFailure::new(ExitKind::Error, message));
        }
        has_pods = true;
    }
    if has_pods {
        autopilot::set_and_await_removals(call).inspect_err(|_| eprintln!("{SKIP_HOOKS_HINT}"))
    } else {
        Ok(())
    }
}

/// Returns the reason why `restarting_pod` cannot restart safely, if there is one:
///
/// - One of the `other_pods` cannot reach a voter other than `restarting_pod`.
/// - A pod that is already updated fails this hook's request.
/// - None of the `other_pods` responds.
///
/// Each pod is queried directly, because the readiness probes do not test client certificates, and
/// the Service may route to any pod.
fn find_restart_blocker(
    call: &CommandCall,
    other_pods: &[&PodState],
    restarting_pod: &str,
) -> Option<String> {
    let mut errors = Vec::new();
    for pod in other_pods {
        match fetch_members_from(call, pod) {
            Ok(members) => {
                let mut unreachable =
                    members.iter().filter(|member| member.is_voter && !member.answers);
                if let Some(voter) = unreachable.find(|member| member.name != restarting_pod) {
                    return Some(format!("the voter {} does not respond", voter.name));
                }
            }
            Err(failure) => {
                let name = &pod.name;
                let reason = failure.message.unwrap_or_default();
                let advice = "if this persists, check its TLS settings";
                errors.push(format!("{name} does not serve this hook: {reason}; {advice}"));
                // Tolerate a failure of an outdated pod, because the update may fix it.
                if !pod.is_outdated {
                    return errors.pop();
                }
            }
        }
    }
    (errors.len() == other_pods.len()).then(|| errors.pop()).flatten()
}

/// Fetches the status of all members from one pod. Connects to the pod's IP address, but verifies
/// its certificate against the Service's host name.
fn fetch_members_from(call: &CommandCall, pod: &PodState) -> Result<Vec<MemberStatus>, CliFailure> {
    let mut settings = call.settings()?.clone();
    let invalid =
        |text: &str| CliFailure::bad_arguments(format!("{text:?} is not a valid address"));
    let endpoint = &settings.endpoints[0];
    let service: Url = endpoint.parse().map_err(|_| invalid(endpoint))?;
    let host = pod.address.parse().map_err(|_| invalid(&pod.address))?;
    let address = SocketAddr::new(host, service.port());
    settings.endpoints = vec![format!("{}://{address}", service.scheme())];
    settings.tls.iter_mut().for_each(|tls| tls.server_name = Some(service.host().to_owned()));
    Ok(call.request(call.client_with(&settings)?.autopilot_status(Default::default()))?.members)
}

/// Returns whether the jobs of both hooks were created together, as `kubectl apply` does.
///
/// Helm and Argo CD create the second job only after the first hook has finished. With them, an
/// existing second job is left over from a previous upgrade, so it is older than the first job.
fn were_hooks_created_together(
    call: &CommandCall,
    api: &KubernetesApi<'_>,
) -> Result<bool, CliFailure> {
    let created_at = |suffix: &str| -> Result<Option<String>, CliFailure> {
        let job = job(call, api, suffix)?;
        Ok(job
            .and_then(|object| object["metadata"]["creationTimestamp"].as_str().map(str::to_owned)))
    };
    Ok(created_at("members")?
        .zip(created_at("resume")?)
        .is_some_and(|(first, second)| first <= second))
}

/// Fetches a hook's job. `suffix` is "members" for the first hook, and "resume" for the second.
fn job(
    call: &CommandCall,
    api: &KubernetesApi<'_>,
    suffix: &str,
) -> Result<Option<Value>, CliFailure> {
    api.job(&format!("{}-{suffix}", call.flags.string("statefulset")))
}

/// The first hook, for charts without access to the Kubernetes API. It detects an existing cluster
/// from the environment variables that Kubernetes sets for each Service.
fn resize(call: &CommandCall) -> Result<(), CliFailure> {
    let service = call.flags.string("service");
    if service.is_empty() || env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return Err(CliFailure::bad_arguments(
            "this command needs --service, and must run in a pod",
        ));
    }
    match env::var_os(format!("{}_SERVICE_HOST", service.to_uppercase().replace('-', "_"))) {
        Some(_) => {
            autopilot::set_and_await_removals(call).inspect_err(|_| eprintln!("{SKIP_HOOKS_HINT}"))
        }
        None => {
            write_stdout(b"The Service does not exist yet, so there is no cluster to resize.\n")
        }
    }
}

/// The post-upgrade hook: advances the update until it is complete or `--wait` has elapsed.
fn resume(call: &CommandCall) -> Result<(), CliFailure> {
    let api = KubernetesApi::in_pod(call)?;
    let started = Instant::now();
    let wait_or_fail = |problem: &str| {
        if started.elapsed() >= call.flags.duration("wait") {
            let advice = "fix that or raise hook.timeoutSeconds, and repeat the upgrade";
            return Err(CliFailure::new(ExitKind::Error, format!("{problem}; {advice}")));
        }
        sleep(POLL_INTERVAL);
        Ok(())
    };
    while let Some(blocker) = advance(call, &api)? {
        wait_or_fail(&format!("updates stay paused: {blocker}"))?;
    }
    if let Ok(service) = env::var(PEER_SERVICE_ENV) {
        while !mark_as_founded(&api, &service)? {
            wait_or_fail(&format!("no pod is ready, or the Service {service} is missing"))?;
        }
    }
    Ok(())
}

/// Adds the port `founded` to the headless Service if a pod is ready. Nothing listens on that port,
/// but the members see its SRV record. Returns whether the Service has the port.
fn mark_as_founded(api: &KubernetesApi<'_>, name: &str) -> Result<bool, CliFailure> {
    let Some(service) = api.service(Method::GET, name, None)? else { return Ok(false) };
    let mut ports = service["spec"]["ports"].as_array().cloned().unwrap_or_default();
    if ports.iter().any(|port| port["name"] == "founded") {
        return Ok(true);
    }
    let statefulset = api.statefulset(Method::GET, None)?.unwrap_or_default();
    if statefulset["status"]["readyReplicas"].as_u64().unwrap_or(0) == 0 {
        return Ok(false);
    }
    ports.push(json!({ "name": "founded", "port": 2382 }));
    let patch = json!({
        "metadata": { "resourceVersion": service["metadata"]["resourceVersion"] },
        "spec": { "ports": ports },
    });
    Ok(api.service(Method::PATCH, name, Some(patch))?.is_some())
}

/// Takes the next step of the update, if that is safe. Returns what the update is waiting for, or
/// `None` if this hook has nothing left to do.
fn advance(call: &CommandCall, api: &KubernetesApi<'_>) -> Result<Option<String>, CliFailure> {
    let statefulset = api.statefulset(Method::GET, None)?.unwrap_or_default();
    if statefulset["metadata"]["annotations"][PAUSED_ANNOTATION] != call.flags.string("run") {
        return Ok(None);
    }
    // With `resourceVersion`, the patch has no effect if the StatefulSet has changed meanwhile. The
    // next step sees the result.
    let set_strategy = |strategy: UpdateStrategy| {
        let mut patch = strategy.patch(call);
        patch["metadata"]["resourceVersion"] = statefulset["metadata"]["resourceVersion"].clone();
        api.statefulset(Method::PATCH, Some(patch))
    };
    if statefulset["status"]["observedGeneration"] != statefulset["metadata"]["generation"] {
        return Ok(Some("Kubernetes has not observed the new template".to_owned()));
    }
    let pods = pods(call, api, &statefulset)?;
    let partition = partition(&statefulset);
    let next_to_update = pods.iter().rposition(|pod| pod.is_outdated);
    let mut updated = pods.iter().skip(partition.unwrap_or(usize::MAX));
    // A missing pod below the partition would be recreated from the old template.
    let are_all_present = partition.is_none() || pods.iter().all(|pod| !pod.uid.is_null());
    if next_to_update.is_none() && are_all_present && updated.all(|pod| pod.is_ready) {
        if !pods.iter().any(|pod| pod.is_ready) {
            return Ok(Some("no pod is ready".to_owned()));
        }
        // The pod with the lowest ordinal is updated last, so no step has checked it yet.
        let first_ready = pods.iter().find(|pod| pod.is_ready);
        if partition.is_none() {
            // The first hook may have skipped setting the target members, for lack of a quorum.
            autopilot::set_and_await_removals(call)?;
        } else if let Some(failure) =
            first_ready.and_then(|pod| fetch_members_from(call, pod).err())
        {
            return Ok(Some(failure.message.unwrap_or_default()));
        }
        let is_done = set_strategy(UpdateStrategy::Unpaused)?.is_some();
        return Ok((!is_done).then(|| "the StatefulSet keeps changing".to_owned()));
    }
    if let Some(next_to_update) = next_to_update.filter(|_| pods.iter().all(|pod| pod.is_ready)) {
        // Readiness is not enough: the pods on a dead node count as ready for about a minute.
        let other_pods =
            Vec::from_iter(pods.iter().filter(|pod| pod.name != pods[next_to_update].name));
        if let Some(blocker) = find_restart_blocker(call, &other_pods, &pods[next_to_update].name) {
            return Ok(Some(blocker));
        }
        set_strategy(UpdateStrategy::Partition(next_to_update))?;
        return Ok(Some(format!("{} is restarting", pods[next_to_update].name)));
    }
    // Delete the broken pods explicitly. With the `MaxUnavailableStatefulSet` feature gate,
    // Kubernetes does not replace them.
    let is_in_partition = |pod: &&PodState| {
        pods.iter().skip(partition.unwrap_or(0)).any(|other| other.name == pod.name)
    };
    for pod in replaceable_pods(&pods, call.flags.int("voters")).into_iter().filter(is_in_partition)
    {
        let options = json!({ "preconditions": { "uid": pod.uid } });
        api.pod(Method::DELETE, &pod.name, Some(options))?;
    }
    let unready = Vec::from_iter(pods.iter().filter(|pod| !pod.is_ready).map(|pod| &*pod.name));
    Ok(Some(format!("these pods are not ready: {}", unready.join(", "))))
}

/// Returns the unready, outdated pods that can be replaced without endangering the quorum.
///
/// An unready pod whose member is running may still vote. Such a pod is replaced only if the
/// unready pods are a minority of the voters, or if no pod is ready.
fn replaceable_pods(pods: &[PodState], voters: i64) -> Vec<&PodState> {
    let broken = Vec::from_iter(pods.iter().filter(|pod| !pod.is_ready));
    let can_restart_all = broken.len() == pods.len()
        || i64::try_from(2 * broken.len()).is_ok_and(|doubled| doubled < voters);
    broken
        .into_iter()
        .filter(|pod| pod.is_outdated && (can_restart_all || !pod.is_running))
        .collect()
}

/// Returns the state of the pods in `--members`, up to the StatefulSet's current replica count.
fn pods(
    call: &CommandCall,
    api: &KubernetesApi<'_>,
    statefulset: &Value,
) -> Result<Vec<PodState>, CliFailure> {
    let state = |(name, _): (&String, u64)| {
        let live = live_pod(api, name)?;
        let name = name.clone();
        let Some(pod) = live else { return Ok(PodState { name, ..PodState::default() }) };
        let list = |field: &str| pod["status"][field].as_array().into_iter().flatten();
        Ok(PodState {
            name,
            address: pod["status"]["podIP"].as_str().unwrap_or_default().to_owned(),
            is_ready: list("conditions")
                .any(|entry| entry["type"] == "Ready" && entry["status"] == "True"),
            is_running: list("containerStatuses")
                .any(|entry| entry["name"] == "etcdd" && entry["state"]["running"].is_object()),
            is_outdated: pod["metadata"]["labels"]["controller-revision-hash"]
                != statefulset["status"]["updateRevision"],
            uid: pod["metadata"]["uid"].clone(),
        })
    };
    let names = call.flags.strings("members").iter();
    names.zip(0..statefulset["spec"]["replicas"].as_u64().unwrap_or(0)).map(state).collect()
}

/// Returns the pod with this name, unless it is missing or terminating.
fn live_pod(api: &KubernetesApi<'_>, name: &str) -> Result<Option<Value>, CliFailure> {
    let pod = api.pod(Method::GET, name, None)?;
    Ok(pod.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()))
}

/// Returns the lowest ordinal that Kubernetes updates automatically, or `None` for `OnDelete`.
fn partition(statefulset: &Value) -> Option<usize> {
    let strategy = &statefulset["spec"]["updateStrategy"];
    let ordinal = strategy["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
    usize::try_from(ordinal).ok().filter(|_| strategy["type"] != "OnDelete")
}

impl UpdateStrategy {
    fn patch(self, call: &CommandCall) -> Value {
        let run = Some(call.flags.string("run"));
        let (kind, partition, annotation) = match self {
            Self::OnDelete => ("OnDelete", None, run),
            Self::Partition(ordinal) => ("RollingUpdate", Some(ordinal), run),
            // Set an explicit partition. Without one, Kubernetes would recreate a deleted pod from
            // its old template.
            Self::Unpaused => ("RollingUpdate", Some(0), None),
        };
        let rolling = partition.map(|ordinal| json!({ "partition": ordinal }));
        json!({
            "metadata": { "annotations": { PAUSED_ANNOTATION: annotation } },
            "spec": { "updateStrategy": { "type": kind, "rollingUpdate": rolling } },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a pod: `r` is ready, `u` is running but unready, `d` is down, and `n` is down
    /// and already has the new template.
    #[test]
    fn a_pod_that_the_quorum_may_need_is_not_replaced() {
        for (letters, expected) in
            [("urr", "u"), ("dur", "d"), ("nur", ""), ("udu", "udu"), ("uurrr", "uu")]
        {
            let pods = Vec::from_iter(letters.chars().map(|letter| PodState {
                name: letter.into(),
                is_ready: letter == 'r',
                is_running: "ru".contains(letter),
                is_outdated: letter != 'n',
                ..PodState::default()
            }));
            let replaceable = replaceable_pods(&pods, letters.len().try_into().unwrap());
            assert_eq!(String::from_iter(replaceable.iter().map(|pod| &*pod.name)), expected);
        }
    }
}
