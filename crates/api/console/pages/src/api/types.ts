// The JSON of the console's own calls. `crates/api/console/src` answers them.
//
// Requests
//   Every call is `POST api/<name>`, relative to the page at `/console/`, with a JSON body and the
//   header `X-Console`. Its value is the secret, or `1` if there is none. `etcdctl console` prints
//   `http://127.0.0.1:PORT/console/#secret=HEX`. The page moves the secret from the fragment to
//   `sessionStorage`. After a login, `Authorization` has the token. There are no cookies.
//
// etcd's calls
//   `POST api/v3/...` has the paths and the JSON of etcd's gateway, such as `api/v3/kv/range`. It
//   omits fields with default values. A stream, such as `api/v3/watch`, has `{"result": ...}` or
//   `{"error": Failure}` on each line. A watch sends its requests in the body, and ends when the
//   fetch is aborted. There are no websockets, and a browser opens at most six connections.
//
// Errors
//   An answer whose HTTP status is not 200 is a `Failure`. If the secret is wrong, its message is
//   "console: wrong secret" and its code is 7.
//
// The answers below omit no field. A number that can exceed 2^53 is a string.

/** Bytes in standard Base64 with padding. */
export type Base64 = string;

/** A 64-bit integer in decimal. */
export type Int64 = string;

/** A gRPC status. 7 is PermissionDenied, 12 Unimplemented, 14 Unavailable, 16 Unauthenticated. */
export interface Failure {
  code: number;
  message: string;
}

/** The request and the answer of each call. */
export interface Calls {
  info: [InfoRequest, Info];
  /** Unlike `info`, it appends nothing to the log of etcd. */
  ping: [Record<string, never>, Pick<Info, "needs_login">];
  tree: [TreeRequest, Tree];
  sizes: [SizesRequest, Sizes];
  usage: [UsageRequest, Usage];
  object: [ObjectRequest, KubernetesObject];
  /** The Unix time of each revision for which it is known. */
  times: [{ revisions: Int64[] }, { seconds: Record<Int64, number> }];
  top: [TopRequest, Top];
  quotas: [Record<string, never>, Quotas];
  events: [Record<string, never>, { events: ClusterEvent[] }];
  survey: [Record<string, never>, Survey];
  doctor: [Record<string, never>, Report];
  "move-leader": [MoveLeaderRequest, Record<string, never>];
}

// `POST api/snapshot` answers with the bytes of a snapshot file. The body fails if it is incomplete.

// info

export interface InfoRequest {
  /** The name with which the page has logged in. A token does not contain it. */
  user?: string;
}

/** `info` also succeeds without a login, and with an expired token. */
export interface Info {
  /** A member's own console, `etcdctl console` for a cluster, or for a file that cannot change. */
  mode: "member" | "cluster" | "snapshot";
  /** The member's name, the endpoints, or the path of the file. */
  source: string;
  /** The words between `etcdctl` and a command, not quoted. They contain no password. */
  etcdctl_flags: string[];
  auth_enabled: boolean;
  /** Whether the page must call `api/v3/auth/authenticate`, and then `info` again. */
  needs_login: boolean;
  /** The user of the login, or of the flags of `etcdctl console`. */
  user: string | null;
  /** Whether the user has the role `root`, or authentication is off. */
  is_root: boolean;
  /** Whether the rights are guessed, because the cluster has no quorum or does not tell them. */
  is_guess: boolean;
  /** What the user may read and write: sorted, without overlaps. */
  readable: KeyRange[];
  writable: KeyRange[];
}

/** The keys from `start` up to, but without, `end`. All keys are `{start: "", end: null}`. */
export interface KeyRange {
  start: Base64;
  end: Base64 | null;
}

// tree, sizes and usage

/** Which keys a call reads. */
export interface Scope {
  /** Pass `Info.readable`. The call then ignores other keys, instead of failing. Default: all. */
  within?: KeyRange[];
}

/**
 * The entries directly below a prefix, in the order of keys. The prefix need not end with the
 * separator, so this call is also the search. As in `etcdctl du`, the first byte after the prefix
 * ends no level: the entry of `/a/b` below the empty prefix is `/a/`.
 */
export interface TreeRequest extends Scope {
  prefix: Base64;
  /** `Tree.next` of the previous page. */
  from?: Base64;
  /** By default 200, at most 1000. */
  limit?: number;
  /** One ASCII character; by default `/`. */
  separator?: string;
}

export interface Tree {
  revision: Int64;
  entries: Entry[];
  /** Set if more entries may follow. A slow server returns short pages. */
  next: Base64 | null;
}

/** A key, or all keys with a prefix. A key that equals the requested prefix is an entry, too. */
export interface Entry {
  /** The whole key or prefix. */
  name: Base64;
  is_prefix: boolean;
}

/** At most 100 entries. Ask for the visible ones, some 25 at a time. */
export interface SizesRequest extends Scope {
  entries: Entry[];
}

export interface Sizes {
  /** In the order of the request. A key that does not exist has 0 keys. */
  sizes: Size[];
}

export interface Size {
  /** Always exact. */
  keys: number;
  /** The length of the keys and their values. */
  bytes: number;
  /** Whether `bytes` is computed from a sample. */
  estimated: boolean;
  /** For a key with an object of Kubernetes: `Pod cart/web`, or `encrypted with aescbc`. */
  object: string | null;
}

/** One level of `etcdctl du`. */
export interface UsageRequest extends Scope {
  prefix: Base64;
  /** By default 200, at most 1000. */
  limit?: number;
  separator?: string;
}

export interface Usage {
  /** The sum of `entries` and `rest`. */
  total: Size;
  /** In the order of keys. */
  entries: (Entry & Size)[];
  /** The keys after the last entry. */
  rest: Size | null;
}

// object

/** The server reads the value itself. For an old value, pass its `mod_revision`. */
export interface ObjectRequest {
  key: Base64;
  revision?: Int64;
}

export interface KubernetesObject {
  /** As `Size.object`. A secret begins with `Secret `. */
  description: string | null;
  /** Only for objects in protobuf. It contains the data of secrets. */
  yaml: string | null;
}

// top

/** The answer arrives after one period, and sums all members. It needs `root`; etcd gives code 12. */
export interface TopRequest {
  /** By default 2000, at most 10000. */
  interval_ms?: number;
  /** The levels of a prefix; by default 2. */
  depth?: number;
  by_host?: boolean;
  sort_by?: "requests" | "bytes" | "watchers";
  /** The rows of each list; by default 20. */
  limit?: number;
}

export interface Top {
  /** The number of members that have reported. */
  members: number;
  /** Why the traffic of other members is missing. */
  missing: string[];
  elapsed_ms: number;
  prefixes: Traffic[];
  clients: Traffic[];
}

/** Counts in the period. The last row has an empty name if it sums all others. */
export interface Traffic {
  name: Base64;
  requests: number;
  received_bytes: number;
  sent_bytes: number;
  watchers: number;
}

// events

/** In a list, the newest comes first. */
export interface ClusterEvent {
  time_ms: number;
  kind: string;
  text: string;
  /** Empty if no member that answers knows it. */
  reason: string;
}

// quotas

/** This call needs `root`; etcd and files give code 12. `null` means no limit. */
export interface Quotas {
  quotas: {
    prefix: Base64;
    bytes: number;
    keys: number;
    bytes_max: number | null;
    keys_max: number | null;
  }[];
  users: { user: string; requests_per_second: number | null; watchers_max: number | null }[];
}

// move-leader

/** Unlike etcd's call, this one is sent to the leader. */
export interface MoveLeaderRequest {
  /** `Member.id` */
  target: string;
}

// survey and doctor. Both give code 12 in the mode `snapshot`.

/** The state of all members. It is cheap enough for a call every two seconds. */
export interface Survey {
  /** In hexadecimal, like all IDs below. etcd's calls take IDs in decimal. */
  cluster_id: string;
  /** The member that has listed the members. */
  answered_by: string;
  leader: string | null;
  /** Whether a journal orders the entries. Members then need no quorum, and join by themselves. */
  has_journal: boolean;
  /** `null` if no member saves backups. The age is `null` before the first one. */
  backup: { age_s: number | null; is_overdue: boolean } | null;
  members: Member[];
}

export interface Member {
  id: string;
  /** Empty if the member has never started. */
  name: string;
  peer_urls: string[];
  client_urls: string[];
  is_learner: boolean;
  /** Whether it is a learner that answers all calls. */
  is_replica: boolean;
  /** `null` if the member has not answered; `error` says why. */
  status: MemberStatus | null;
  error: string | null;
  /**
   * Whether the console cannot ask this member, so that it may well be healthy. For example, it
   * requires a client certificate, and a member's console has none.
   */
  is_unknown: boolean;
  /** Whether it is unknown, but the console's own member has a connection to it. */
  is_connected: boolean;
  /** `null` if the member's metrics cannot be read. */
  counters: Counters | null;
}

export interface MemberStatus {
  /** The version of etcd that the member is, or that it can replace. */
  version: string;
  /** The release and the commit of etcdd; `null` if the member's metrics do not name them. */
  release: string | null;
  raft_term: Int64;
  raft_index: Int64;
  revision: Int64;
  /** The entries that the leader has committed and this member has not applied. */
  lag: number;
  db_bytes: number;
  db_in_use_bytes: number;
  quota_bytes: number | null;
  /** Its alarms and other problems, as in `endpoint status`. */
  errors: string[];
  /** How long the console has waited for this status. */
  answer_ms: number;
}

/** Totals since the member's start, except `watchers`. They fall when it restarts. */
export interface Counters {
  requests: number;
  watchers: number;
  leader_changes: number;
  /** The durations of requests, or of the log's syncs if the member does not measure those. */
  latency: Histogram;
  latency_of: "requests" | "syncs";
  /** The mean round trip to each peer, by its ID. */
  round_trips_ms: Record<string, number>;
}

/** Cumulative buckets, ascending. `count` also includes the samples above the last bound. */
export interface Histogram {
  buckets: { le_ms: number; count: number }[];
  count: number;
  sum_ms: number;
}

/** The result of `etcdctl doctor`. It takes some seconds, and hashes the keys of all members. */
export interface Report {
  /** The most severe first. */
  findings: Finding[];
  /** Sentences that also describe a healthy cluster, such as its largest prefixes. */
  facts: string[];
  /** What could not be checked, and why. */
  unchecked: string[];
}

export interface Finding {
  id: string;
  severity: "critical" | "warning" | "info";
  summary: string;
  evidence: string[];
  /** What to do. */
  advice: string;
  /** The command for that. */
  remedy: string;
}
