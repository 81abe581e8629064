// Tests of the functions that need no browser.

import "./keys.mjs";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { display, fromDisplay, fromText, prefixEnd, quote } from "../src/bytes";
import { availability, memberState, quorumOf, quorumState } from "../src/cluster/health";
import { extend } from "../src/cluster/samples";
import { formatDateTime } from "../src/ui/format";
import { describe, keyArguments, keysOf, rangeOf } from "../src/users/permission";

const AWKWARD = [
  ...[
    "",
    "/a/b",
    "it's",
    "$(id) `id` !",
    "a\\x41\\",
    "größe 🔑",
    "\n'\u202e",
    "\ufeffa",
    "~",
    "*",
  ].map(fromText),
  Uint8Array.of(0xff, 0x61, 0xe2, 0x82),
];

function member(id, { requests = 0, fast = 0, slow = 0, term = "2", up = true } = {}) {
  const buckets = [
    { le_ms: 10, count: fast },
    { le_ms: 20, count: fast + slow },
  ];
  const latency = { buckets, count: fast + slow, sum_ms: 0 };
  return {
    id,
    name: id,
    status: up ? { raft_term: term, db_bytes: 1, db_in_use_bytes: 1 } : null,
    counters: up ? { requests, watchers: 1, latency, latency_of: "requests" } : null,
  };
}

/** The samples of surveys that are two seconds apart. Each survey is a leader and members. */
function samples(...surveys) {
  return surveys.reduce(
    (history, [leader, ...members], index) => extend(history, { leader, members }, 2 * index),
    { samples: [] },
  ).samples;
}

test("displayed bytes can be read back", () => {
  for (const bytes of AWKWARD) assert.deepEqual(fromDisplay(display(bytes)), bytes);
  assert.equal(display(fromText("ä\0\u202e")), "ä\\x00\\xe2\\x80\\xae");
});

test("the shell receives the bytes that were quoted", () => {
  for (const bytes of AWKWARD) {
    const printed = execFileSync("bash", ["-c", `printf %s ${quote(bytes)}`]);
    assert.deepEqual(new Uint8Array(printed), bytes);
  }
});

test("the end of a prefix skips bytes that cannot grow", () => {
  assert.deepEqual(prefixEnd(Uint8Array.of(1, 0xff)), Uint8Array.of(2));
  assert.deepEqual(prefixEnd(Uint8Array.of(0xff)), Uint8Array.of(0));
});

test("a permission is shown in the form in which it was granted", () => {
  for (const [kind, key, text] of [
    ["prefix", "", "all keys"],
    ["prefix", "/a/", "prefix /a/"],
    ["key", "a", "key a"],
    ["range", "a", "from a until before z"],
    ["from-key", "a", "from a"],
  ]) {
    assert.equal(describe(keysOf(rangeOf({ kind, key: fromText(key), end: fromText("z") }))), text);
  }
});

test("a key that looks like a flag follows two dashes", () => {
  const key = fromText("--all");
  assert.deepEqual(keyArguments({ kind: "prefix", key }, "r"), ["--prefix", "--", "r", key]);
});

test("learners do not count for the quorum, and unknown voters do not count as failed", () => {
  const state = (...members) => quorumState(quorumOf(members)).text;
  const [up, down] = [member("a"), member("b", { up: false })];
  assert.equal(state(up, up, up), "1 may fail");
  assert.equal(state(up, up, down), "no voter may fail");
  assert.equal(state(up, down, down, { ...up, is_learner: true }), "quorum lost");
  assert.equal(state(up, down, { ...down, is_unknown: true }), "quorum unknown");
  const connected = { ...down, is_unknown: true, is_connected: true };
  assert.equal(state(up, connected, connected), "1 may fail");
});

test("the members of a journal have no quorum", () => {
  const [up, down] = [member("a"), member("b", { up: false })];
  const survey = { leader: "a", has_journal: true, members: [up, down, down] };
  assert.deepEqual(availability(survey), {
    count: "1 of 3 members up",
    text: "journal",
    tone: "neutral",
  });
  assert.equal(availability({ ...survey, leader: null }).tone, "danger");
  assert.equal(availability({ ...survey, has_journal: false }).count, "1 of 3 voters up, quorum 2");
});

test("a learner that serves is a replica", () => {
  const learner = { name: "b", is_learner: true, status: { errors: [], lag: 0 } };
  const role = (is_replica) => memberState({ ...learner, is_replica }, { leader: "a" }).text;
  assert.deepEqual([false, true].map(role), ["learner", "replica"]);
});

test("rates and quantiles cover one period, and omit a member that has restarted", () => {
  const [, sample] = samples(
    ["a", member("a", { requests: 10, slow: 500 }), member("b", { requests: 900 })],
    ["a", member("a", { requests: 110, fast: 50, slow: 550 }), member("b", { requests: 1 })],
  );
  assert.equal(sample.requests, 50);
  assert.equal(sample.median, 0.01);
  assert.equal(sample.slow.toFixed(4), "0.0198");
});

test("each election is marked once, also if the same member wins", () => {
  const members = (term) => [member("a", { term }), member("b", { term })];
  const marks = samples(
    ["a", ...members("2")],
    [null, ...members("3")],
    ["b", ...members("3")],
    ["b", ...members("3")],
    ["b", ...members("4")],
  ).map((sample) => sample.elected);
  assert.deepEqual(marks, [undefined, undefined, "b", undefined, "b"]);
});

test("a time has the offset of the local zone", () => {
  const time = Date.parse("2026-01-31T00:04:05Z");
  for (const [zone, expected] of [
    ["UTC", "2026-01-31 00:04:05 +00:00"],
    ["Asia/Kolkata", "2026-01-31 05:34:05 +05:30"],
    ["America/St_Johns", "2026-01-30 20:34:05 -03:30"],
  ]) {
    process.env.TZ = zone;
    assert.equal(formatDateTime(time), expected);
  }
});
