// The changes of users, roles and members.

import assert from "node:assert/strict";
import { ENDPOINTS, etcdctl, paste } from "./cluster.mjs";
import { button, click, eventually, follow, see } from "./session.mjs";

/** @import { Page } from "playwright-core" */
/** @import { Tests } from "./session.mjs" */

/** @type {Tests} */
export const upkeep = {
  async "a user gets a role, and loses it"(session) {
    const page = await session.open("users");
    await act(page, "Add role", "Add", { Name: "reader" });
    await act(page, "Grant permission", "Grant", { Prefix: "/read/" });
    await see(page.getByRole("table", { name: "Permissions of the role" }), "/read/");
    assert.match(await etcdctl(["role", "get", "reader"]), /KV Read:\s+\[\/read\/, \/read0\)/);

    await act(page, "Add user", "Add", { Name: "bob", Password: "b", "Repeat it": "b" });
    await click(page, "Grant role");
    await page.getByRole("combobox", { name: "Role" }).selectOption("reader");
    await click(page, "Grant");
    await see(page.getByRole("table", { name: "Roles of the user" }), "/read/");
    assert.match(await etcdctl(["user", "get", "bob"]), /Roles: reader/);
    await act(page, "Revoke: reader", "Revoke");
    await see(page, "This user has no role");
    await act(page, "Delete user", "Delete");
    assert.doesNotMatch(await etcdctl(["user", "list"]), /bob/);
  },

  async "the commands of dialogs work in a shell"(session) {
    const [page, name] = [await session.open("users"), "it's $HOME"];
    const dialog = page.getByRole("dialog");
    await click(page, "Add role");
    await dialog.getByLabel("Name", { exact: true }).fill(name);
    await see(dialog, /HOME/);
    await paste(await dialog.locator(".command code").innerText());
    assert.ok((await etcdctl(["role", "list"])).split("\n").includes(name));
    await etcdctl(["role", "delete", name]);
  },

  async "members are added and removed, and the leader is moved"(session) {
    const page = await session.open("members");
    const dialog = page.getByRole("dialog");
    const { revision } = JSON.parse(await etcdctl(["get", "a", "--write-out=json"])).header;
    await act(page, "Compact", "Compact");
    await see(page, "is compacted");
    await etcdctl(["get", "a", `--rev=${revision - 1}`]);

    await click(page, "Add member");
    await dialog.getByLabel("Name").fill("m3");
    await dialog.getByLabel("Peer URLs").fill(await session.otherSite());
    // For some seconds after its start, a cluster refuses changes of members.
    session.expect(/status of 503.*member\/add$/);
    await eventually(async () => {
      if (await button(dialog, "Add").isVisible()) await click(dialog, "Add");
      await dialog.locator("[aria-busy=true]").waitFor({ state: "detached" });
      assert.match(await dialog.innerText(), /ETCD_NAME=m3/);
    });
    await click(dialog, "Close");
    const learner = page.getByRole("row", { name: "learner, unstarted" });
    await learner.getByRole("button", { name: "Remove" }).click();
    await click(dialog, "Remove");
    await learner.waitFor({ state: "detached" });
    assert.equal((await etcdctl(["member", "list"])).split("\n").length, ENDPOINTS.length);

    const move = page.getByRole("button", { name: "Make leader" }).first();
    const label = (await move.getAttribute("aria-label")) ?? "";
    await act(page, label, "Move leader");
    await see(page.getByRole("row", { name: label.replace("Make leader", "Remove") }), /^leader$/);

    await follow(page, "Events");
    const removal = page.getByRole("row", { name: "was removed" });
    await see(removal, /request/);
    await follow(page, "Elections");
    await removal.waitFor({ state: "detached" });
    await see(page, `(${label.replace("Make leader: ", "")}) became the leader`);
  },
};

/**
 * Opens a dialog, fills its fields, and confirms it. The dialog must show a command.
 * @type {(page: Page, name: string, verb: string, fields?: Record<string, string>) => Promise<void>}
 */
async function act(page, name, verb, fields = {}) {
  const dialog = page.getByRole("dialog");
  await click(page, name);
  for (const [label, value] of Object.entries(fields)) {
    await dialog.getByLabel(label, { exact: true }).fill(value);
  }
  await see(dialog, /^etcdctl /);
  await click(dialog, verb);
  await dialog.waitFor({ state: "detached" });
}
