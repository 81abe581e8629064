// Runs a suite of tests in headless Chromium: `node main.mjs SUITE [PART OF A TEST'S NAME]`.
// integration/tests/blackbox/console/browser.rs starts the cluster, and sets the variables.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { variable } from "./cluster.mjs";
import { browsing, editing, manyKeys } from "./keys.mjs";
import { logins, markup, safety } from "./safety.mjs";
import { Session } from "./session.mjs";
import { upkeep } from "./upkeep.mjs";
import { etcd, failover, snapshot, views } from "./views.mjs";

/**
 * Unlike `import`, `require` looks in `NODE_PATH`, where integration/setup has put the package.
 * @type {typeof import("playwright-core")}
 */
const { chromium } = createRequire(import.meta.url)("playwright-core");

/** @type {Record<string, import("./session.mjs").Tests>} */
const SUITES = {
  "without-login": {
    ...browsing,
    ...editing,
    ...markup,
    ...safety,
    ...views,
    ...failover,
    ...manyKeys,
  },
  "with-login": {
    ...logins,
    ...browsing,
    ...markup,
    ...views,
    ...upkeep,
    ...failover,
    ...manyKeys,
  },
  etcd,
  snapshot,
};

/** With these flags, Chromium connects to no other host. */
const FLAGS = [
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-gpu",
  "--disable-quic",
  "--disable-sync",
  "--no-proxy-server",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
];

/** The Rust test shows the last 60 lines, so the text of a page is printed as one. */
const SHOWN_CHARACTERS = 3000;

const [suite = "", part = ""] = process.argv.slice(2);
const tests = Object.entries(SUITES[suite] ?? {}).filter(([name]) => name.includes(part));
assert(tests.length > 0, `no such test; the suites are ${Object.keys(SUITES)}`);

const browser = await chromium.launch({ executablePath: variable("CHROMIUM"), args: FLAGS });
try {
  for (const [name, test] of tests) {
    const session = new Session(await browser.newContext({ locale: "en-US" }));
    try {
      await test(session);
      assert.deepEqual(session.unexpectedErrors(), []);
      console.log(`covered: ${name}`);
    } catch (error) {
      console.log(`failed: ${name}; errors: ${JSON.stringify(session.errors.slice(-10))}`);
      for (const page of session.context.pages()) {
        const text = await page.innerText("body").catch(String);
        console.log(page.url(), JSON.stringify(text.slice(0, SHOWN_CHARACTERS)));
      }
      throw error;
    } finally {
      await session.close();
    }
  }
} finally {
  await browser.close();
}
