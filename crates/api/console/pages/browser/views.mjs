// All views, a failure of the leader, and `etcdctl console`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { ENDPOINTS, etcdctl, fault, get, put, start } from "./cluster.mjs";
import {
  button,
  click,
  eventually,
  follow,
  go,
  row,
  see,
  seeLive,
  seeRows,
  seeValue,
  tour,
} from "./session.mjs";

/** @import { Page } from "playwright-core" */
/** @import { Session, Tests } from "./session.mjs" */

const ALL_VIEWS = [
  "Cluster",
  "Keys",
  "Space",
  "Traffic",
  "Quotas",
  "Leases",
  "Locks and elections",
  "Members",
  "Events",
  "Users and roles",
];

/** @type {Tests} */
export const views = {
  async "each view loads without an error"(session) {
    const lock = start(["lock", "/jobs"]);
    session.cleanups.push(() => lock.kill());
    await once(lock.stdout, "data");
    const page = await session.open("cluster");
    await see(page, "3 of 3 voters up");
    await page.locator("canvas").first().waitFor();
    assert.deepEqual(await tour(page), ALL_VIEWS);
    await go(page, "usage", { tab: "locks" });
    const sessions = page.getByRole("table", { name: "Sessions of /jobs" });
    await see(sessions, "holder");
    await sessions.getByRole("link").last().click();
    await see(page.getByRole("table", { name: "Keys of the lease" }), "/jobs/");
  },
};

const UNREACHABLE = /is unreachable\. The data .* stale/;

/** @type {Tests} */
export const failover = {
  async "the picture follows the death and the return of the leader"(session) {
    const pages = await Promise.all(ENDPOINTS.map((url) => session.open("cluster", url)));
    for (const page of pages) await see(page, "3 of 3 voters up");
    session.expect(/Failed to load resource/);
    await fault("kill-leader");

    // The member `m0` has the first endpoint.
    const killed = await eventually(async () => {
      const texts = await Promise.all(pages.map((page) => page.innerText("body")));
      const position = texts.findIndex((text) => UNREACHABLE.test(text));
      assert(position >= 0, "the page of the killed member says that it is unreachable");
      return position;
    });
    const page = pages[(killed + 1) % pages.length] ?? assert.fail();
    await see(page.getByRole("article", { name: `m${killed}` }), /^down$/);
    await see(page.getByRole("article"), /^leader$/);
    await see(page, "2 of 3 voters up");
    await see(page, "no voter may fail");
    await see(page, "Dashed lines mark changes of leader");
    await click(page, "Examine again");
    await see(page.getByRole("region", { name: "Findings" }), `m${killed} does not answer`);

    await fault("heal");
    for (const page of pages) {
      await see(page, "3 of 3 voters up");
      await page.getByText(UNREACHABLE).waitFor({ state: "detached" });
    }
  },
};

/** @type {Tests} */
export const etcd = {
  async "etcdctl shows etcd to a browser that has the secret"(session) {
    await put({ "/etcd/a/1": "one", "/etcd/b": "two" });
    const page = await openLocal(session);
    await see(page, "3 of 3 voters up");
    session.expect(/status of 501.*api\/(events|top|quotas)$/);
    assert.deepEqual(await tour(page), ALL_VIEWS);
    await follow(page, "Events");
    await see(page, "Not available: events need a member that runs etcdd");

    await follow(page, "Keys");
    await seeRows(page, ["/etcd/", "/etcd/a/", "/etcd/b"]);
    await seeLive(page);
    await put({ "/etcd/c": "three" });
    await see(page.getByRole("table", { name: "Live changes" }), "three");
    await row(page, "/etcd/b").click();
    await click(page, "Edit");
    await page.getByRole("textbox", { name: "Value" }).fill("edited");
    await click(page, "Save");
    await seeValue(page, "edited");
    assert.equal(await get("/etcd/b"), "edited");
  },
};

/** @type {Tests} */
export const snapshot = {
  async "etcdctl shows a downloaded snapshot, and offers no change"(session) {
    await put({ "/file/a": "first", "/file/b": "" });
    await put({ "/file/a": "second" });
    const member = await session.open("cluster");
    await see(member, /^last backup .* ago$/);
    await follow(member, "Members");
    await member.getByRole("button", { name: "Download" }).click();
    const confirm = click(member.getByRole("dialog"), "Download");
    const [download] = await Promise.all([member.waitForEvent("download"), confirm]);
    const file = await download.path();
    await etcdctl(["del", "--prefix", "/file/"]);

    const page = await openLocal(session, `--snapshot=${file}`);
    await see(page, "read-only file");
    await seeRows(page, ["/file/", "/file/a", "/file/b"]);
    assert.equal(await button(page, "New key").count(), 0);
    await row(page, "/file/a").click();
    await seeValue(page, "second");
    assert.equal(await button(page, "Edit").or(button(page, "Delete")).count(), 0);
    await follow(page, "History");
    await see(page, "-first");
    assert.deepEqual(await tour(page), ["Keys", "Space", "Leases", "Locks and elections"]);
  },
};

/**
 * Opens `etcdctl console`, at first without the secret.
 * @type {(session: Session, ...flags: string[]) => Promise<Page>}
 */
async function openLocal(session, ...flags) {
  const url = await session.serve(...flags);
  session.expect(/status of 403.*api\/info$/);
  const page = await session.visit(url.replace(/#.*/, ""));
  await see(page, "Open the URL that etcdctl console has printed.");
  await page.goto(url);
  await page.getByRole("navigation", { name: "Views" }).waitFor();
  assert.doesNotMatch(page.url(), /secret/);
  return page;
}
