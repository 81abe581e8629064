//! Models the objects of a Kubernetes cluster, and chooses which object each update writes.

use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;

/// Resource types whose objects are rarely written.
const OTHER_RESOURCES: [&str; 45] = [
    "apiregistration.k8s.io/apiservices",
    "apiextensions.k8s.io/customresourcedefinitions",
    "certificatesigningrequests",
    "clusterrolebindings",
    "clusterroles",
    "configmaps",
    "controllerrevisions",
    "controllers",
    "cronjobs",
    "csidrivers",
    "csinodes",
    "csistoragecapacities",
    "daemonsets",
    "deployments",
    "deviceclasses",
    "endpointslices",
    "flowschemas",
    "horizontalpodautoscalers",
    "ingress",
    "ingressclasses",
    "ipaddresses",
    "jobs",
    "limitranges",
    "minions",
    "mutatingwebhookconfigurations",
    "namespaces",
    "networkpolicies",
    "persistentvolumeclaims",
    "persistentvolumes",
    "poddisruptionbudgets",
    "podtemplates",
    "priorityclasses",
    "prioritylevelconfigurations",
    "replicasets",
    "resourceclaims",
    "resourcequotas",
    "rolebindings",
    "roles",
    "runtimeclasses",
    "secrets",
    "serviceaccounts",
    "services/endpoints",
    "services/specs",
    "statefulsets",
    "storageclasses",
];

/// The key that the API servers update to agree on which of them compacts.
pub(super) const COMPACTION_KEY: &str = "compact_rev_key";

/// The number of objects of each of the [`OTHER_RESOURCES`].
const OBJECTS_PER_OTHER_RESOURCE: usize = 50;

/// The number of pods. Listing them takes ten pages.
const PODS: usize = 5_000;

/// The number of API servers. Each one rewrites its own master lease key.
pub(super) const API_SERVERS: usize = 4;

/// How often each node lease and each master lease key is rewritten.
const RENEWAL_SECONDS: u64 = 10;

/// The percentage of updates to pods and [`OTHER_RESOURCES`] that delete the object. Its next
/// update creates it again.
const DELETED_PERCENT: u32 = 5;

/// The kind of an object, which determines its size and lifetime.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ObjectKind {
    /// The key that advertises an API server's address. It has an etcd lease, and is rewritten
    /// before the lease expires.
    MasterLease,
    /// A Kubernetes node's heartbeat object. Despite its name, it has no etcd lease.
    NodeLease,
    Pod,
    Other,
    /// A Kubernetes Event. It is written once, and deleted when its etcd lease expires.
    Event,
}

impl ObjectKind {
    /// Returns the range of typical value sizes, in bytes.
    fn sizes(self) -> Range<usize> {
        match self {
            Self::MasterLease => 80..120,
            Self::NodeLease => 250..350,
            Self::Pod => 2_000..10_000,
            Self::Other => 500..2_000,
            Self::Event => 800..1_200,
        }
    }

    fn is_deleted_by_updates(self) -> bool {
        matches!(self, Self::Pod | Self::Other)
    }
}

/// The state of an object, as known to the API server that writes it.
#[derive(Debug)]
pub(super) struct Object {
    pub(super) key: Bytes,
    pub(super) kind: ObjectKind,
    /// The revision of the last acknowledged update, or 0 if the object does not exist.
    pub(super) revision: i64,
    /// The object's revision before that update, or 0 if there is none.
    pub(super) previous_revision: i64,
    /// Whether an update of this object is waiting for its response.
    pub(super) is_in_flight: bool,
    /// Whether an update with an unknown outcome was sent after the last acknowledged one.
    pub(super) is_uncertain: bool,
}

/// All objects of the cluster. Random choices use a fixed seed, so that all compared servers get
/// similar workloads.
#[derive(Debug)]
pub(super) struct Objects {
    pub(super) all: Vec<Object>,
    node_leases: Range<usize>,
    pods: Range<usize>,
    others: Range<usize>,
    updates_per_second: u64,
    rng: Rng,
}

impl Objects {
    /// Creates the model of a cluster with this update rate. None of its objects has been written
    /// yet.
    pub(super) fn new(updates_per_second: u32) -> Self {
        let updates_per_second = u64::from(updates_per_second);
        let mut objects = Self {
            all: Vec::new(),
            node_leases: 0..0,
            pods: 0..0,
            others: 0..0,
            updates_per_second,
            rng: Rng::with_seed(4),
        };
        let masters = (1..=API_SERVERS).map(|n| format!("/registry/masterleases/10.0.0.{n}"));
        objects.add(ObjectKind::MasterLease, masters);
        // Four in ten updates renew a node lease, so this many nodes can be renewed in each
        // interval.
        let nodes = updates_per_second * RENEWAL_SECONDS * 4 / 10;
        let nodes = (0..nodes).map(|n| format!("/registry/leases/kube-node-lease/node-{n:05}"));
        objects.node_leases = objects.add(ObjectKind::NodeLease, nodes);
        let pods = (0..PODS).map(|n| format!("/registry/pods/team-{:02}/pod-{n:05}", n % 50));
        objects.pods = objects.add(ObjectKind::Pod, pods);
        let others = (0..OTHER_RESOURCES.len() * OBJECTS_PER_OTHER_RESOURCE).map(|n| {
            let name = OTHER_RESOURCES[n % OTHER_RESOURCES.len()];
            let n = n / OTHER_RESOURCES.len();
            format!("/registry/{name}/team-{n:02}/object")
        });
        objects.others = objects.add(ObjectKind::Other, others);
        objects
    }

    fn add(&mut self, kind: ObjectKind, keys: impl Iterator<Item = String>) -> Range<usize> {
        let first = self.all.len();
        self.all.extend(keys.map(|key| Object {
            key: key.into(),
            kind,
            revision: 0,
            previous_revision: 0,
            is_in_flight: false,
            is_uncertain: false,
        }));
        first..self.all.len()
    }

    /// Chooses the object that the n-th update writes. The object has no update in flight.
    pub(super) fn choose(&mut self, n: u64) -> usize {
        let tens = n / 10;
        let digit = n % 10;
        let chosen = match digit {
            0..=3 => {
                let leases = self.node_leases.clone();
                let next = (tens * 4 + digit) as usize % leases.len();
                self.first_idle(leases, next)
            }
            4..=6 => self.any_idle(self.pods.clone()),
            7 => None,
            // The master lease keys are written one after the other at the start of each interval.
            9 if ((tens % self.updates_per_second) as usize) < API_SERVERS => {
                let master = (tens % self.updates_per_second) as usize;
                (!self.all[master].is_in_flight).then_some(master)
            }
            _ => self.any_idle(self.others.clone()),
        };
        chosen.unwrap_or_else(|| {
            let event = format!("/registry/events/team-{:02}/pod.{n:016x}", n % 50);
            self.add(ObjectKind::Event, [event].into_iter()).start
        })
    }

    fn any_idle(&mut self, among: Range<usize>) -> Option<usize> {
        let from = self.rng.usize(..among.len());
        self.first_idle(among, from)
    }

    fn first_idle(&self, among: Range<usize>, from: usize) -> Option<usize> {
        let len = among.len();
        let candidates = (0..len).map(|step| among.start + (from + step) % len);
        candidates.into_iter().find(|&object| !self.all[object].is_in_flight)
    }

    /// Chooses the size of the object's next value. Returns `None` if the update should delete the
    /// object.
    pub(super) fn next_value_bytes(&mut self, object: usize) -> Option<usize> {
        let Object { kind, revision, .. } = self.all[object];
        let can_be_deleted = kind.is_deleted_by_updates() && revision > 0;
        let is_deleted = can_be_deleted && self.rng.u32(..100) < DELETED_PERCENT;
        (!is_deleted).then(|| self.rng.usize(kind.sizes()))
    }
}

/// Returns the 50 prefixes that an API server watches. The last one is the compaction key.
pub(super) fn watched_prefixes() -> Vec<String> {
    let names = ["masterleases", "leases", "pods", "events"].into_iter().chain(OTHER_RESOURCES);
    let prefixes = names.map(|name| format!("/registry/{name}/"));
    prefixes.chain([COMPACTION_KEY.to_owned()]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::{API_SERVERS, ObjectKind, Objects, watched_prefixes};

    #[test]
    fn leases_are_renewed_every_ten_seconds() {
        let mut objects = Objects::new(100);
        let mut written = BTreeMap::<usize, Vec<u64>>::new();
        for n in 0..3_000 {
            written.entry(objects.choose(n)).or_default().push(n);
        }
        let of = |kind| {
            let all = &objects.all;
            written.iter().filter(move |(object, _)| all[**object].kind == kind)
        };
        assert_eq!(of(ObjectKind::NodeLease).count(), 400);
        assert_eq!(of(ObjectKind::MasterLease).count(), API_SERVERS);
        for (object, times) in of(ObjectKind::NodeLease).chain(of(ObjectKind::MasterLease)) {
            assert!(times.len() == 3, "{object}: {times:?}");
            assert!(times.windows(2).all(|pair| pair[1] - pair[0] == 1_000), "{times:?}");
        }
        assert_eq!(of(ObjectKind::Event).count(), 300);
        assert!(of(ObjectKind::Event).all(|(_, times)| times.len() == 1));
    }

    #[test]
    fn an_object_with_an_update_in_flight_is_not_chosen() {
        let mut objects = Objects::new(100);
        let first = objects.choose(0);
        objects.all[first].is_in_flight = true;
        assert_ne!(objects.choose(0), first);
    }

    #[test]
    fn every_object_is_watched_once() {
        let mut objects = Objects::new(10);
        objects.choose(7);
        let watched_prefixes = watched_prefixes();
        assert_eq!(watched_prefixes.len(), 50);
        for object in &objects.all {
            let watchers =
                watched_prefixes.iter().filter(|prefix| object.key.starts_with(prefix.as_bytes()));
            assert_eq!(watchers.count(), 1, "{:?}", object.key);
        }
    }
}
