// The cluster that the Rust test has started, as other clients than the console use it.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";

export const ENDPOINTS = variable("ENDPOINTS").split(",");

/** It is set if authentication is enabled. */
export const ROOT_PASSWORD = process.env.ROOT_PASSWORD;

/** @param {string} name */
export function variable(name) {
  return process.env[name] ?? assert.fail(`the variable ${name} is not set`);
}

/**
 * Starts `etcdctl` as the user root.
 * @param {string[]} args
 */
export function start(args) {
  const flags = [`--endpoints=${ENDPOINTS}`, "--dial-timeout=30s", "--command-timeout=30s"];
  if (ROOT_PASSWORD) flags.push(`--user=root:${ROOT_PASSWORD}`);
  const readsFile = args.some((arg) => arg.startsWith("--snapshot="));
  return spawn(variable("ETCDCTL"), readsFile ? args : [...flags, ...args]);
}

/**
 * Runs a command of `etcdctl` that must succeed. Returns its output.
 * @param {string[]} args
 * @param {string} [input]
 */
export async function etcdctl(args, input) {
  const child = start(args);
  child.stdin.end(input);
  const ended = [text(child.stdout), text(child.stderr), once(child, "exit")];
  const [output, errors] = await Promise.all(ended);
  assert.equal(child.exitCode, 0, `etcdctl ${args.join(" ")}: ${errors}`);
  return String(output).trimEnd();
}

/**
 * Pastes a line into a shell that has no other hint of the cluster. It must succeed.
 * @param {string} line
 */
export async function paste(line) {
  const env = { PATH: `${dirname(variable("ETCDCTL"))}:/usr/bin:/bin` };
  const login = ROOT_PASSWORD ? { ETCDCTL_PASSWORD: ROOT_PASSWORD } : {};
  const options = { env: { ...env, ...login, ETCDCTL_COMMAND_TIMEOUT: "30s" } };
  await promisify(execFile)("bash", ["-c", line], options);
}

/** @param {Record<string, string> | [string, string][]} values */
export async function put(values) {
  const pairs = Array.isArray(values) ? values : Object.entries(values);
  const lines = pairs.map(([key, value]) => `${JSON.stringify({ key, value })}\n`);
  await etcdctl(["import", "-"], lines.join(""));
}

/** @param {string} key */
export function get(key) {
  return etcdctl(["get", "--print-value-only", key]);
}

/** @param {string} prefix */
export async function count(prefix) {
  const answer = await etcdctl(["get", "--prefix", "--limit=1", "--write-out=json", prefix]);
  return JSON.parse(answer).count ?? 0;
}

/**
 * Adds a user whose password is its name, with a role of the same name for one prefix.
 * @param {string} name
 * @param {"read" | "readwrite"} access
 * @param {string} prefix
 */
export async function addUser(name, access, prefix) {
  await etcdctl(["user", "add", name, `--new-user-password=${name}`]);
  await etcdctl(["role", "add", name]);
  await etcdctl(["role", "grant-permission", name, access, prefix, "--prefix"]);
  await etcdctl(["user", "grant-role", name, name]);
}

/**
 * Asks the Rust test for a fault, as integration/src/script.rs describes.
 * @param {"kill-leader" | "heal"} name
 */
export async function fault(name) {
  const answers = createInterface(process.stdin);
  console.log(`fault: ${name}`);
  assert.deepEqual(await once(answers, "line"), ["done"]);
  answers.close();
}
