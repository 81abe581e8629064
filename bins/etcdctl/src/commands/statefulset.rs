//! The commands of `kubernetes`, which the hooks of the Helm chart run.
//!
//! With the policy `Parallel`, a rolling update restarts a pod while one with a lower ordinal is
//! down. These commands enforce one rule: **a ready pod restarts only while all are ready.**
//! `pause` holds back the update before the template changes. `resume` gives the new template to
//! the broken pods first, and then to one ready pod at a time. Neither keeps any state of its own.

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
use crate::call::Call;
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType};

type Command = crate::command::Command<Call>;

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

/// What to do if the first hook cannot set the target members.
const BYPASS: &str = "If the members refuse this hook or need this change to start, keep their \
    number, and skip the hooks once: with --no-hooks, or in Argo CD with hook.enabled=false.";

/// The annotation that tells a pause from an operator's own update strategy. Its value is
/// `--run`, because the hook of an interrupted upgrade may still run during a later one.
const PAUSED: &str = "etcdd/paused";

/// The environment variable with the bootstrap members that the chart's values ask for.
const FOUNDERS: &str = "ETCDD_FOUNDERS";

/// The pause between two looks at the pods. Their readiness is probed about as often.
const POLL: Duration = Duration::from_secs(2);

/// The update strategy that a hook sets.
#[derive(Clone, Copy)]
enum Strategy {
    /// Only deleted pods get the new template. Helm's `--wait` does not wait for broken pods then.
    OnDelete,
    /// Only pods with at least this ordinal get it.
    Partition(usize),
    /// Kubernetes's default.
    Unpaused,
}

/// What matters about a pod. A missing one has the defaults.
#[derive(Clone, Debug, Default)]
struct PodState {
    name: String,
    address: String,
    is_ready: bool,
    /// Whether its member runs, and so may vote although it is not ready.
    is_running: bool,
    is_outdated: bool,
    uid: Value,
}

fn pause(call: &Call) -> Result<(), Failure> {
    let api = KubernetesApi::in_pod(call)?;
    let Some(set) = api.statefulset(Method::GET, None)? else { return adopt(call, &api) };
    // Helm checks this earlier, but `helm template` cannot.
    if let Some(founders) = set["metadata"]["annotations"]["etcdd/founders"].as_str()
        && env::var(FOUNDERS).is_ok_and(|it| it != founders)
    {
        let how = "keep founders, clusterDomain and peer TLS as they are; to undo a change of \
                   those, skip the hooks once";
        return Err(Failure::arguments(format!("the founders must stay {founders}: {how}")));
    }
    let size = format!("{} of {}", call.flags.int("voters"), call.flags.strings("members").len());
    // An upgrade that repairs a cluster must not wait for a quorum.
    if set["metadata"]["annotations"]["etcdd/size"] != size
        || pods(call, &api, &set)?.iter().any(|pod| pod.is_ready)
    {
        let present = &set["metadata"]["annotations"]["etcdd/size"];
        let hint = format!("Without a quorum, keep the voters and replicas at {present}. {BYPASS}");
        autopilot::set(call).inspect_err(|_| eprintln!("{hint}"))?;
    }
    // `kubectl apply` starts both hooks after the change, so the second one may have ended already.
    if set["metadata"]["annotations"][PAUSED].is_null()
        && can_read_jobs()
        && is_applied(call, &api)?
    {
        return write_out(b"Both hooks run after the change, so updates are not paused.\n");
    }
    let is_default = partition(&set) == Some(0);
    if !is_default && set["metadata"]["annotations"][PAUSED].is_null() {
        return write_out(b"The StatefulSet has its own update strategy, which stays.\n");
    }
    let pods = pods(call, &api, &set)?;
    let strategy = match pods.iter().position(|pod| !pod.is_ready) {
        None => Strategy::Partition(pods.len()),
        // Kubernetes then repairs the first pod of a failed update, even if Helm gives up early.
        Some(last) if last + 1 == pods.len() && partition(&set) == Some(last) => {
            Strategy::Partition(last)
        }
        Some(_) => Strategy::OnDelete,
    };
    api.statefulset(Method::PATCH, Some(strategy.patch(call))).map(drop)
}

/// Without a StatefulSet, nothing can be paused, so no pod may restart. Argo CD runs the first hook
/// before an installation, and operators delete a StatefulSet without its pods to change the volume
/// template.
fn adopt(call: &Call, api: &KubernetesApi<'_>) -> Result<(), Failure> {
    let template = |object: &Value| object["metadata"]["annotations"]["etcdd/template"].clone();
    let own = if can_read_jobs() { job(call, api, "members")? } else { None };
    let (wanted, mut has_pods) = (template(&own.unwrap_or_default()), false);
    for name in call.flags.strings("members") {
        let Some(pod) = live_pod(api, name)? else { continue };
        if template(&pod) != wanted {
            let why = format!(
                "this would restart {name}, but without the StatefulSet nothing can guard the \
                 quorum; first recreate it with the deployed chart and pod settings, and then \
                 upgrade again"
            );
            return Err(Failure::new(Exit::Error, why));
        }
        has_pods = true;
    }
    if has_pods { autopilot::set(call).inspect_err(|_| eprintln!("{BYPASS}")) } else { Ok(()) }
}

/// Why a pod cannot restart: one of these others misses a voter other than `exempt`, an updated one
/// refuses this hook, or none responds. The probes need no certificate, and the Service may lead to
/// any pod.
fn find_obstacle(call: &Call, others: &[&PodState], exempt: &str) -> Option<String> {
    let mut refusals = Vec::new();
    for pod in others {
        match members_at(call, pod) {
            Ok(members) => {
                let mut silent = members.iter().filter(|it| it.is_voter && !it.answers);
                if let Some(voter) = silent.find(|it| it.name != exempt) {
                    return Some(format!("the voter {} does not respond", voter.name));
                }
            }
            Err(failure) => {
                let (name, why) = (&pod.name, failure.message.unwrap_or_default());
                let advice = "if this lasts, check its TLS settings";
                refusals.push(format!("{name} does not serve this hook: {why}; {advice}"));
                // The update may be what fixes an outdated one.
                if !pod.is_outdated {
                    return refusals.pop();
                }
            }
        }
    }
    (refusals.len() == others.len()).then(|| refusals.pop()).flatten()
}

/// Connects to the pod's address, and expects the certificate for the Service.
fn members_at(call: &Call, pod: &PodState) -> Result<Vec<MemberStatus>, Failure> {
    let mut settings = call.settings()?.clone();
    let invalid = |what: &str| Failure::arguments(format!("{what:?} is not a valid address"));
    let endpoint = &settings.endpoints[0];
    let service: Url = endpoint.parse().map_err(|_| invalid(endpoint))?;
    let host = pod.address.parse().map_err(|_| invalid(&pod.address))?;
    let address = SocketAddr::new(host, service.port());
    settings.endpoints = vec![format!("{}://{address}", service.scheme())];
    settings.tls.iter_mut().for_each(|tls| tls.server_name = Some(service.host().to_owned()));
    Ok(call.answer(call.client_with(&settings)?.autopilot_status(Default::default()))?.members)
}

/// Whether the job of the second hook was created together with this one. Helm and Argo CD create
/// it only afterwards, so one that they have left behind is older.
fn is_applied(call: &Call, api: &KubernetesApi<'_>) -> Result<bool, Failure> {
    let created = |suffix: &str| -> Result<Option<String>, Failure> {
        let job = job(call, api, suffix)?;
        Ok(job.and_then(|it| it["metadata"]["creationTimestamp"].as_str().map(str::to_owned)))
    };
    Ok(created("members")?.zip(created("resume")?).is_some_and(|(own, second)| own <= second))
}

/// The chart of release 0.1.4 neither sets this variable nor lets the jobs be read.
fn can_read_jobs() -> bool {
    env::var_os(FOUNDERS).is_some()
}

fn job(call: &Call, api: &KubernetesApi<'_>, suffix: &str) -> Result<Option<Value>, Failure> {
    api.job(&format!("{}-{suffix}", call.flags.string("statefulset")))
}

/// The first hook without access to Kubernetes. A pod has variables for each existing Service.
fn resize(call: &Call) -> Result<(), Failure> {
    let service = call.flags.string("service");
    if service.is_empty() || env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return Err(Failure::arguments("this command needs --service, and must run in a pod"));
    }
    match env::var_os(format!("{}_SERVICE_HOST", service.to_uppercase().replace('-', "_"))) {
        Some(_) => autopilot::set(call).inspect_err(|_| eprintln!("{BYPASS}")),
        None => write_out(b"The Service does not exist yet, so there is no cluster to resize.\n"),
    }
}

fn resume(call: &Call) -> Result<(), Failure> {
    let (api, began) = (KubernetesApi::in_pod(call)?, Instant::now());
    while let Some(why) = advance(call, &api)? {
        if began.elapsed() >= call.flags.duration("wait") {
            let advice = "fix that or raise hook.timeoutSeconds, and repeat the upgrade";
            return Err(Failure::new(Exit::Error, format!("updates stay paused: {why}; {advice}")));
        }
        sleep(POLL);
    }
    Ok(())
}

/// Takes the next step of an update if it is safe. Returns why the update is not complete.
fn advance(call: &Call, api: &KubernetesApi<'_>) -> Result<Option<String>, Failure> {
    let set = api.statefulset(Method::GET, None)?.unwrap_or_default();
    if set["metadata"]["annotations"][PAUSED] != call.flags.string("run") {
        return Ok(None);
    }
    // This has no effect if the StatefulSet has changed. The next step shows the result.
    let request = |strategy: Strategy| {
        let mut patch = strategy.patch(call);
        patch["metadata"]["resourceVersion"] = set["metadata"]["resourceVersion"].clone();
        api.statefulset(Method::PATCH, Some(patch))
    };
    if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
        return Ok(Some("Kubernetes has not observed the new template".to_owned()));
    }
    let (pods, partition) = (pods(call, api, &set)?, partition(&set));
    let next = pods.iter().rposition(|pod| pod.is_outdated);
    let mut updated = pods.iter().skip(partition.unwrap_or(usize::MAX));
    // A missing pod below the partition would return with the former template.
    let is_settled = partition.is_none() || pods.iter().all(|pod| !pod.uid.is_null());
    if next.is_none() && is_settled && updated.all(|pod| pod.is_ready) {
        if !pods.iter().any(|pod| pod.is_ready) {
            return Ok(Some("no pod is ready".to_owned()));
        }
        // The updates end with the first pod, which no step has checked yet.
        let last = pods.iter().find(|pod| pod.is_ready);
        if partition.is_none() {
            // The first hook may have had no quorum for this.
            autopilot::set(call)?;
        } else if let Some(failure) = last.and_then(|pod| members_at(call, pod).err()) {
            return Ok(Some(failure.message.unwrap_or_default()));
        }
        let is_done = request(Strategy::Unpaused)?.is_some();
        return Ok((!is_done).then(|| "the StatefulSet keeps changing".to_owned()));
    }
    if let Some(next) = next.filter(|_| pods.iter().all(|pod| pod.is_ready)) {
        // The pods of a dead node count as ready for about a minute.
        let others = Vec::from_iter(pods.iter().filter(|pod| pod.name != pods[next].name));
        if let Some(why) = find_obstacle(call, &others, &pods[next].name) {
            return Ok(Some(why));
        }
        request(Strategy::Partition(next))?;
        return Ok(Some(format!("{} is restarting", pods[next].name)));
    }
    // With the feature gate `MaxUnavailableStatefulSet`, Kubernetes leaves a broken pod as it is.
    let gets_template =
        |pod: &&PodState| pods.iter().skip(partition.unwrap_or(0)).any(|it| it.name == pod.name);
    for pod in replaceable(&pods, call.flags.int("voters")).into_iter().filter(gets_template) {
        let options = json!({ "preconditions": { "uid": pod.uid } });
        api.pod(Method::DELETE, &pod.name, Some(options))?;
    }
    let unready = Vec::from_iter(pods.iter().filter(|pod| !pod.is_ready).map(|pod| &*pod.name));
    Ok(Some(format!("these pods are not ready: {}", unready.join(", "))))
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
        let (name, found) = (name.clone(), live_pod(api, name)?);
        let Some(pod) = found else { return Ok(PodState { name, ..PodState::default() }) };
        let list = |field: &str| pod["status"][field].as_array().into_iter().flatten();
        Ok(PodState {
            name,
            address: pod["status"]["podIP"].as_str().unwrap_or_default().to_owned(),
            is_ready: list("conditions").any(|it| it["type"] == "Ready" && it["status"] == "True"),
            is_running: list("containerStatuses")
                .any(|it| it["name"] == "etcdd" && it["state"]["running"].is_object()),
            is_outdated: pod["metadata"]["labels"]["controller-revision-hash"]
                != set["status"]["updateRevision"],
            uid: pod["metadata"]["uid"].clone(),
        })
    };
    let names = call.flags.strings("members").iter();
    names.zip(0..set["spec"]["replicas"].as_u64().unwrap_or(0)).map(state).collect()
}

/// The pod with this name, unless it is missing or terminating.
fn live_pod(api: &KubernetesApi<'_>, name: &str) -> Result<Option<Value>, Failure> {
    let pod = api.pod(Method::GET, name, None)?;
    Ok(pod.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null()))
}

/// The lowest ordinal that Kubernetes updates by itself, or `None` for `OnDelete`.
fn partition(set: &Value) -> Option<usize> {
    let strategy = &set["spec"]["updateStrategy"];
    let ordinal = strategy["rollingUpdate"]["partition"].as_u64().unwrap_or(0);
    usize::try_from(ordinal).ok().filter(|_| strategy["type"] != "OnDelete")
}

impl Strategy {
    fn patch(self, call: &Call) -> Value {
        let run = Some(call.flags.string("run"));
        let (kind, partition, annotation) = match self {
            Self::OnDelete => ("OnDelete", None, run),
            Self::Partition(ordinal) => ("RollingUpdate", Some(ordinal), run),
            // Without a partition, Kubernetes would recreate a deleted pod from its old template.
            Self::Unpaused => ("RollingUpdate", Some(0), None),
        };
        let rolling = partition.map(|ordinal| json!({ "partition": ordinal }));
        json!({
            "metadata": { "annotations": { PAUSED: annotation } },
            "spec": { "updateStrategy": { "type": kind, "rollingUpdate": rolling } },
        })
    }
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
                ..PodState::default()
            }));
            let chosen = replaceable(&pods, letters.len().try_into().unwrap());
            assert_eq!(String::from_iter(chosen.iter().map(|pod| &*pod.name)), expected);
        }
    }
}
