// The logic of the views Keys and Usage that needs no browser.

import assert from "node:assert/strict";
import { test } from "node:test";
import { display, fromText, toBase64 } from "../src/bytes";
import { formatsOf, fromHex, previewOf, render, toHex } from "../src/keys/formats";
import { isSecret } from "../src/keys/kubernetes";
import { swapScript } from "../src/keys/kv";
import { levelsOf } from "../src/keys/place";
import { clip, covers, ofKey, ofPrefix, rangeFields } from "../src/keys/ranges";
import { canPass, commandLine, withFlags, withFlagsInText } from "../src/ui/command";
import { pauseAfter, queueNames } from "../src/usage/lease";

const encoded = (text) => toBase64(fromText(text));
const range = (start, end) => ({ start: encoded(start), end: end === null ? null : encoded(end) });
const shown = (text, format) => render({ value: fromText(text) }, format);

test("JSON keeps large numbers, the order of fields and repeated names", () => {
  const lines = ["{", '  "2": 9007199254740993,', '  "1": [],', '  "1": "a\\",]"', "}"];
  assert.equal(shown('{"2":9007199254740993,"1":[ ],"1":"a\\",]"}', "json"), lines.join("\n"));
});

test("YAML quotes the strings that would change their meaning", () => {
  const json = '{"a":[{"b":"no","c":["1",1]},"x:"],"d":{"e":"f/g"}}';
  const lines = ["a:", '- b: "no"', "  c:", '  - "1"', "  - 1", '- "x:"', "d:", "  e: f/g"];
  assert.equal(shown(json, "yaml"), lines.join("\n"));
});

test("invalid and very deep JSON is text", () => {
  for (const text of ['{"a":', "[".repeat(1000) + "]".repeat(1000)]) {
    assert.deepEqual(formatsOf({ value: fromText(text) }), ["text", "hex"]);
  }
});

test("text shows invisible characters, and hex keeps every byte", () => {
  assert.equal(shown("a\u202e\n\tb\r", "text"), "a\\xe2\\x80\\xae\n\tb\\x0d");
  const bytes = Uint8Array.from({ length: 256 }, (_, byte) => byte);
  assert.deepEqual(fromHex(toHex(bytes)), bytes);
  assert.equal(fromHex("abc"), undefined);
});

test("a secret is recognized by its key or its value, and has no preview", () => {
  const secrets = [
    ["/registry/secrets/a/b", "hunter2"],
    ["/copy", "k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12hunter2"],
    ["/copy", '{"data":"hunter2","kind": "Secret"}'],
  ];
  for (const [key, value] of secrets) {
    assert.equal(previewOf(fromText(key), fromText(value)), "(secret)");
  }
  assert.ok(!isSecret({ key: fromText("/a"), value: fromText('{"kind":"SecretStore"}') }));
});

test("a user's ranges limit what is asked for", () => {
  const ranges = [range("/a/", "/a0"), range("/b", "/b\0"), range("/z", null)];
  const prefix = (text) => ofPrefix(fromText(text));
  assert.ok(covers(ranges, prefix("/a/x")) && covers(ranges, prefix("/z")));
  assert.ok(covers(ranges, ofKey(fromText("/b"))) && covers([range("", null)], prefix("")));
  assert.ok(!covers(ranges, prefix("/a")) && !covers(ranges, prefix("/b")));
  assert.deepEqual(clip(prefix(""), ranges).map(rangeFields), [
    { key: encoded("/a/"), range_end: encoded("/a0") },
    { key: encoded("/b") },
    { key: encoded("/z"), range_end: encoded("\0") },
  ]);
});

test("the first byte of a level does not end it", () => {
  assert.deepEqual(levelsOf(fromText("/a//b/c")).map(display), ["/a/", "/a//b/"]);
});

test("the command of an edit compares the revision and keeps the lease", () => {
  const expected = { modified: "7", lease: "1" };
  assert.equal(
    swapScript({ key: fromText("k"), expected, value: fromText('"\n') }),
    'mod("k") = "7"\n\nput --ignore-lease -- "k" "\\"\\x0a"\n\n',
  );
});

test("a queue is found by keys that end with their own lease", () => {
  const leases = [
    { id: "171", keys: ["/lock/ab", "/other/cd"].map(encoded) },
    { id: "-1", keys: ["/lock/-1", "/vote/-1"].map(encoded) },
  ];
  assert.deepEqual(queueNames(leases).map(display), ["/lock", "/vote"]);
});

test("only the format YAML shows the managed fields of an object", () => {
  const fields = "  managedFields:\n  - manager: a\n    time: b\n";
  const yaml = `metadata:\n  labels:\n    a: b\n${fields}  name: c\nspec:\n${fields}`;
  const content = { value: new Uint8Array(), object: { yaml } };
  const note = "  # The format YAML shows managedFields.\n";
  assert.equal(render(content, "kubernetes"), yaml.replace(fields, note).trimEnd());
  assert.equal(render(content, "yaml"), yaml.trimEnd());
});

test("leases with many keys are read less often", () => {
  assert.deepEqual(
    [undefined, { cost: 10 }, { cost: 25_000 }].map(pauseAfter),
    [5000, 5000, 500_000],
  );
});

test("commands get the flags of the cluster, but keep their own endpoints", () => {
  const flags = ["--endpoints=a,b", "--user=u"];
  const start = "etcdctl --endpoints=a,b --user=u";
  assert.equal(commandLine(flags, ["--endpoints=c", "x"]), "etcdctl --user=u --endpoints=c x");
  assert.equal(withFlags(flags, "etcdctl x --endpoints=c"), "etcdctl --user=u x --endpoints=c");
  assert.equal(withFlags(flags, "etcdctl x && etcdctl y"), `${start} x && ${start} y`);
  assert.equal(withFlags(flags, "etcdctl du '&& etcdctl '"), `${start} du '&& etcdctl '`);
  assert.equal(
    withFlagsInText(flags, "it's `etcdctl x && etcdctl y --endpoints=c`"),
    `it's \`${start} x && etcdctl --user=u y --endpoints=c\``,
  );
});

test("there is no command for an argument that a shell would cut", () => {
  assert.ok(canPass(["del", false, "", fromText("/a\n")]));
  assert.ok(!canPass(["del", "--prefix", fromText("/\0a")]));
  assert.ok(!canPass(["user", "delete", "root\0a"]));
});
