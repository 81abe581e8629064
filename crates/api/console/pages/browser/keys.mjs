// Browsing and changing keys. Each test has a prefix of its own.

import assert from "node:assert/strict";
import { count, etcdctl, get, put } from "./cluster.mjs";
import {
  button,
  click,
  eventually,
  follow,
  go,
  row,
  see,
  seeLive,
  seeLoaded,
  seeRows,
  seeValue,
} from "./session.mjs";

/** @import { Tests } from "./session.mjs" */

/** @type {Tests} */
export const browsing = {
  async "an edit does not overwrite the change of another client"(session) {
    await put({ "/conflict/a": "old" });
    const page = await session.open("keys?key=/conflict/a");
    const dialog = page.getByRole("dialog");
    await click(page, "Edit");
    await dialog.getByRole("textbox", { name: "Value" }).fill("mine");
    await put({ "/conflict/a": "theirs" });
    // The page behind the dialog already has the new version.
    await see(page, "theirs");
    await click(dialog, "Save");
    await see(dialog, "Another client has changed the key");
    await see(dialog, "+theirs");
    assert(await button(dialog, "Save").isDisabled());
    assert.equal(await get("/conflict/a"), "theirs");

    await dialog.getByLabel("Replace that value with mine").check();
    await click(dialog, "Overwrite");
    await seeValue(page, "mine");
    assert.equal(await get("/conflict/a"), "mine");
  },

  async "changes arrive without a reload"(session) {
    await put({ "/live/a": "1" });
    const page = await session.open("keys?search=/live/");
    const changes = page.getByRole("table", { name: "Live changes" }).getByRole("row");
    await seeLive(page);
    await put({ "/live/b": "arrived" });
    await see(changes.filter({ hasText: "/live/b" }), "arrived");
    await seeRows(page, ["/live/a", "/live/b"]);
    await etcdctl(["del", "/live/a"]);
    await see(changes.filter({ hasText: "/live/a" }), "deleted");
    await seeRows(page, ["/live/b"]);

    await row(page, "/live/b").click();
    await seeValue(page, "arrived");
    await put({ "/live/b": "changed" });
    await seeValue(page, "changed");
  },
};

/** @type {Tests} */
export const editing = {
  async "a key is created, edited and deleted"(session) {
    const page = await session.open("keys?search=/new/");
    const dialog = page.getByRole("dialog");
    await click(page, "New key");
    await dialog.getByLabel("Key", { exact: true }).fill("/new/a");
    await dialog.getByRole("textbox", { name: "Value" }).fill("first");
    await click(dialog, "Create");
    await seeValue(page, "first");
    await seeRows(page, ["/new/a"]);

    await click(page, "Edit");
    await dialog.getByRole("textbox", { name: "Value" }).fill("second");
    await see(dialog, /^etcdctl .*txn/);
    await click(dialog, "Save");
    await seeValue(page, "second");
    assert.equal(await get("/new/a"), "second");
    await follow(page, "History");
    await see(page, "-first");
    await see(page, "+second");

    await click(page, "Delete");
    await click(dialog, "Delete 1 key");
    await seeRows(page, []);
    assert.equal(await count("/new/"), 0);
  },

  async "text with CRLF is edited as text, and Escape does not discard it"(session) {
    await put({ "/windows/a": "one\r\n" });
    const page = await session.open("keys?key=/windows/a");
    const dialog = page.getByRole("dialog");
    await click(page, "Edit");
    await dialog.getByRole("textbox", { name: "Value" }).fill("one\ntwo");
    await page.keyboard.press("Escape");
    await page.keyboard.press("Escape");
    await see(dialog, "Discard your changes?");
    await click(dialog, "Save");
    await dialog.waitFor({ state: "detached" });
    assert.equal(await get("/windows/a"), "one\r\ntwo");
  },

  async "a part of a name is found, and so are the versions of a deleted key"(session) {
    await put({ "/parts/a-needle": "", "/parts/gone": "first" });
    await put({ "/parts/gone": "second" });
    await etcdctl(["del", "/parts/gone"]);
    const page = await session.open("keys?search=needle");
    await see(page.getByRole("navigation", { name: "Matches" }), "/parts/a-needle");
    await go(page, "keys", { key: "/parts/gone", tab: "history" });
    await see(page.getByRole("navigation", { name: "Versions" }), "version 1");
  },

  async "a deleted key is found, and the command for its version brings it back"(session) {
    await put({ "/undo/a": "first" });
    await etcdctl(["del", "/undo/a"]);
    await put({ "/undo/a": "second" });
    await put({ "/undo/ab": "kept" });
    const page = await session.open("keys?prefix=/undo/");
    await click(page, "Find deleted keys");
    await follow(page.getByRole("navigation", { name: "Deleted keys" }), "/undo/a");
    const versions = page.getByRole("navigation", { name: "Versions" });
    await see(versions, /Deleted at revision \d+/);
    const [written = ""] = (await etcdctl(["history", "/undo/a", "-w=json"])).split("\n");
    if (JSON.parse(written).time) await see(versions, /\d:\d\d:\d\d/);
    const command = await page.locator("code", { hasText: " rollback " }).innerText();
    await etcdctl([...command.slice(command.indexOf("rollback ")).split(" "), "--yes"]);
    assert.deepEqual([await get("/undo/a"), await get("/undo/ab")], ["first", "kept"]);
  },

  async "the deletion of a prefix says the number of keys"(session) {
    await put(Array.from({ length: 30 }, (_, number) => [`/doomed/${number}`, ""]));
    await put({ "/doomed0": "kept" });
    const [, lease] = (await etcdctl(["lease", "grant", "3600"])).split(" ");
    await etcdctl(["put", "/doomed/0", "leased", `--lease=${lease}`]);
    const page = await session.open("keys?prefix=/doomed/");
    const dialog = page.getByRole("dialog");
    await click(page, "Delete prefix");
    await see(dialog, "This deletes 30 keys");
    await see(dialog, "del --prefix /doomed/");
    assert(await button(dialog, "Delete 30 keys").isDisabled());
    await dialog.getByLabel("Type the prefix to confirm").fill("/doomed/");

    await put({ "/doomed/late": "" });
    await click(dialog, "Delete 30 keys");
    await see(dialog, "Nothing was deleted");
    assert.equal(await count("/doomed/"), 31);
    await click(dialog, "Delete 31 keys");
    await dialog.waitFor({ state: "detached" });
    assert.equal(await count("/doomed/"), 0);
    assert.equal(await get("/doomed0"), "kept");

    const undo = await page.locator("code", { hasText: " rollback " }).innerText();
    await put({ "/doomed/later": "kept" });
    await etcdctl([...undo.slice(undo.indexOf("rollback ")).split(" "), "--yes"]);
    assert.equal(await count("/doomed/"), 32);
    assert.deepEqual([await get("/doomed/0"), await get("/doomed/later")], ["leased", "kept"]);
  },

  async "the keyboard is enough to find and edit a key"(session) {
    await put({ "/typed/a/1": "one", "/typed/a/2": "two", "/typed/b/1": "", "/typed/c": "" });
    const page = await session.open("usage");
    /** @type {(key: string, name: string) => Promise<void>} */
    const press = async (key, name) => {
      await page.keyboard.press(key);
      await eventually(async () => {
        const id = await page.locator("[role=tree]:focus").getAttribute("aria-activedescendant");
        assert.equal(await row(page, name).getAttribute("id"), id);
      });
    };
    await seeLoaded(page);
    await page.keyboard.type("gk");
    await page.getByRole("treeitem", { name: "typed/" }).waitFor();
    await page.keyboard.type("//typed/");
    await page.waitForURL(/search=\/typed\/$/);
    const closed = ["/typed/a/", "/typed/b/", "/typed/c"];
    await seeRows(page, closed);
    await press("Enter", "/typed/a/");
    await press("End", "/typed/c");
    await press("ArrowUp", "/typed/b/");
    await press("Home", "/typed/a/");
    await press("ArrowRight", "/typed/a/");
    await seeRows(page, closed.toSpliced(1, 0, "/typed/a/1", "/typed/a/2"));
    await press("ArrowRight", "/typed/a/1");
    await press("ArrowDown", "/typed/a/2");
    await press("Enter", "/typed/a/2");
    await seeValue(page, "two");
    await press("ArrowLeft", "/typed/a/");
    await press("ArrowLeft", "/typed/a/");
    await seeRows(page, closed);

    const edit = button(page, "Edit").and(page.locator(":focus"));
    await eventually(async () => {
      await page.keyboard.press("Tab");
      assert.equal(await edit.count(), 1);
    });
    await page.keyboard.press("Enter");
    await page.locator("dialog textarea:focus").waitFor();
    await page.keyboard.press("Escape");
    await edit.waitFor();
  },
};

/** Half of the keys are directly below one prefix. The others are in groups of this size. */
const GROUP_KEYS = 100;

/** The script prints a line after this many keys, so that it does not seem to hang. */
const BATCH_KEYS = 10_000;

/** The page needs a few pages of the tree. A list of 5,000 keys is already larger. */
const RECEIVED_BYTES_MAX = 150_000;

/** @type {Tests} */
export const manyKeys = {
  async "the page reads only what it shows of many keys"(session) {
    const half = Math.ceil(Number(process.env.ETCDD_KEYS ?? 10_000) / 2 / GROUP_KEYS) * GROUP_KEYS;
    /** @type {(number: number) => string} */
    const padded = (number) => String(number).padStart(8, "0");
    /** @type {(number: number) => string} */
    const flat = (number) => `/many/flat/${padded(number)}`;
    /** @type {(number: number) => string} */
    const group = (number) => `/many/groups/${padded(Math.floor(number / GROUP_KEYS))}/`;
    for (let first = 0; first < half; first += BATCH_KEYS) {
      const numbers = Array.from(
        { length: Math.min(BATCH_KEYS, half - first) },
        (_, at) => first + at,
      );
      await Promise.all([
        put(numbers.map((at) => [flat(at), `value ${at}`])),
        put(numbers.map((at) => [group(at) + padded(at), `value ${at}`])),
      ]);
      console.log(`written: ${2 * (first + numbers.length)} keys`);
    }

    const page = await session.open("users");
    let received = 0;
    page.on("response", (response) => {
      // These calls are periodic, so their sum would depend on the speed of the machine.
      if (/\/(info|survey)$/.test(response.url())) return;
      received += Number(response.headers()["content-length"] ?? 0);
    });
    await go(page, "keys", { search: "/many/" });
    await see(page, `${(2 * half).toLocaleString("en-US")} keys`);
    await see(row(page, "/many/flat/"), half.toLocaleString("en-US"));

    await row(page, "/many/groups/").click();
    await see(row(page, group(0)), new RegExp(`^${GROUP_KEYS}$`));
    await row(page, "/many/flat/").click();
    await row(page, flat(3)).click();
    await seeValue(page, "value 3");

    await page.getByLabel("Search by prefix").fill("/many/flat/");
    await row(page, "/many/flat/").waitFor({ state: "detached" });
    await row(page, flat(0)).waitFor();
    await page.getByRole("tree").press("End");
    await page.getByRole("treeitem", { name: "Show more" }).click();
    await row(page, flat(200)).waitFor();
    assert((await page.getByRole("treeitem").count()) < 100, "only visible rows are elements");

    await page.getByLabel("Search by prefix").fill(flat(half - 1));
    await row(page, flat(half - 1)).click();
    await seeValue(page, `value ${half - 1}`);
    await go(page, "usage", { prefix: "/many/" });
    await see(page.getByRole("row", { name: "groups/" }), half.toLocaleString("en-US"));
    assert(received > 0 && received < RECEIVED_BYTES_MAX, `the page has read ${received} bytes`);
  },
};
