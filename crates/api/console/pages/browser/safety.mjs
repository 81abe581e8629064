// Logins, permissions, markup, secrets, and pages of other origins.

import assert from "node:assert/strict";
import { addUser, count, ENDPOINTS, etcdctl, get, put, variable } from "./cluster.mjs";
import {
  button,
  click,
  eventually,
  follow,
  go,
  logIn,
  row,
  see,
  seeLive,
  seeLoaded,
  seeRows,
  seeValue,
  tour,
} from "./session.mjs";

/** @import { Tests } from "./session.mjs" */

const CONSOLE = `${ENDPOINTS[0]}/console/`;

/** @type {Tests} */
export const logins = {
  async "a login needs the password, and lasts until the user logs out"(session) {
    await put({ "/login/a": "private" });
    const page = await session.visit(`${CONSOLE}#/keys?key=/login/a`);
    session.expect(/status of 400.*auth\/authenticate$/);
    await logIn(page, "root", "wrong");
    await see(page.getByRole("alert"), "invalid user ID or password");
    assert.equal(await page.getByRole("navigation").count(), 0);

    await logIn(page, "root", variable("ROOT_PASSWORD"));
    await seeValue(page, "private");
    await page.reload();
    await seeValue(page, "private");
    assert.deepEqual(session.unexpectedErrors(), []);
    // Until the reload replaces it, the page may make calls, which now have no token.
    session.expect(/status of 400.*\/console\/api\//);
    await click(page, "Log out");
    await button(page, "Log in").waitFor();
    assert.doesNotMatch(await page.content(), /private/);
  },

  async "a user of one prefix sees only that"(session) {
    await put({ "/teams/ann/a": "hers", "/teams/foreign/a": "foreign", "/foreign": "foreign" });
    await addUser("ann", "readwrite", "/teams/ann/");
    const page = await session.visit(CONSOLE);
    await logIn(page, "ann", "ann");
    await seeRows(page, ["/teams/", "/teams/ann/", "/teams/ann/a"]);
    await see(row(page, "/teams/"), /^1$/);
    await seeLive(page);
    await put({ "/teams/foreign/b": "foreign" });
    await put({ "/teams/ann/b": "new" });
    await see(page.getByRole("table", { name: "Live changes" }), "/teams/ann/b");
    assert.doesNotMatch(await page.content(), /foreign/);

    await row(page, "/teams/ann/a").click();
    await click(page, "Edit");
    await page.getByRole("textbox", { name: "Value" }).fill("edited");
    await click(page, "Save");
    await seeValue(page, "edited");
    assert.equal(await get("/teams/ann/a"), "edited");
    await go(page, "usage", { prefix: "/teams/" });
    await see(page.getByRole("table", { name: "Sizes" }), "ann/");
    assert.doesNotMatch(await page.content(), /foreign/);
    const lease = (await etcdctl(["lease", "grant", "600"])).split(" ")[1] ?? "";
    await etcdctl(["put", "/teams/ann/leased", "", `--lease=${lease}`]);
    await go(page, "usage", { tab: "leases" });
    await see(page.getByRole("table", { name: "Leases" }), "/teams/ann/leased");
    assert.doesNotMatch(await page.content(), /lease list/);
    const offered = ["Cluster", "Keys", "Space", "Leases", "Locks and elections"];
    assert.deepEqual(await tour(page), offered);
    assert.deepEqual(session.unexpectedErrors(), []);

    session.expect(/status of 403.*kv\/range$/);
    await go(page, "keys", { key: "/teams/foreign/a" });
    await see(page, "Your user has no permission to see this.");
    assert.equal(await button(page, "Edit").count(), 0);
    await go(page, "users");
    await see(page, "not available to you");
  },
};

/** If a page takes this for HTML, it gets an element with the class `injected`. */
const MARKUP = `"'><b class=injected>bold<img src=x onerror=alert(1)>`;

/** @type {Tests} */
export const markup = {
  async "keys, values and names with HTML stay text"(session) {
    const [prefix, key] = [`/html/${MARKUP}/`, `/html/${MARKUP}/${MARKUP}`];
    await put({ [key]: "plain" });
    await addUser(MARKUP, "read", prefix);
    const page = await session.open("keys?search=/html/");
    /** @param {import("playwright-core").Locator} scope */
    const check = async (scope) => {
      await see(scope, MARKUP);
      assert.equal(await page.locator(".injected").count(), 0);
    };
    await seeLive(page);
    await put({ [key]: MARKUP });
    await check(page.getByRole("table", { name: "Live changes" }));
    await check(row(page, key));
    await row(page, key).click();
    await check(page.getByRole("region", { name: "Value", exact: true }));
    await follow(page, "History");
    await check(page.getByRole("region", { name: "Differences" }));
    await click(page, "Delete");
    await check(page.getByRole("dialog"));
    await click(page, "Cancel");
    await put({ [key]: JSON.stringify({ [MARKUP.slice(1)]: [MARKUP] }) });
    for (const format of ["json", "yaml"]) {
      await go(page, "keys", { key, format });
      await seeValue(page, "<b class=injected>");
    }
    await go(page, "usage", { prefix: "/html/" });
    await check(page.locator(".treemap"));
    await check(page.getByRole("table", { name: "Sizes" }));
    await go(page, "users", { user: MARKUP });
    await check(page.getByRole("table", { name: "Roles of the user" }));
    await go(page, "users", { role: MARKUP });
    await check(page.getByRole("table", { name: "Permissions of the role" }));
  },
};

/** @type {Tests} */
export const safety = {
  async "a secret of Kubernetes is hidden until the user asks for it"(session) {
    const key = "/registry/secrets/shop/database";
    /** @type {(password: string) => string} */
    const secret = (password) => {
      const metadata = { name: "database", namespace: "shop" };
      return JSON.stringify({ apiVersion: "v1", kind: "Secret", metadata, data: { password } });
    };
    await put({ [key]: secret("aHVudGVyMQ==") });
    const page = await session.open("keys?search=/registry/");
    /** @param {string} text */
    const seeHidden = async (text) => {
      await see(page, text);
      assert.doesNotMatch(await page.content(), /aHVudGVy|hunter/);
    };
    await seeLive(page);
    await put({ [key]: secret("aHVudGVyMg==") });
    await seeHidden("(secret)");
    await go(page, "keys", { key });
    await seeHidden("This value is a secret.");
    const formats = page.getByRole("navigation", { name: "Format" });
    for (const format of await formats.getByRole("link").allInnerTexts()) {
      await follow(formats, format);
      await see(formats.locator("[aria-current]"), format);
      await seeHidden("This value is a secret.");
    }
    await follow(page, "History");
    await page.getByRole("navigation", { name: "Versions" }).waitFor();
    await seeHidden("This value is a secret.");
    await click(page, "Edit");
    await see(page.getByRole("dialog"), "This value is a secret.");
    await seeHidden("Edit key");
    await click(page, "Cancel");

    await click(page, "Show secret");
    await see(page, "aHVudGVyMg==");
    await click(page, "Hide secret");
    await seeHidden("This value is a secret.");
    await click(page, "Show secret");
    await page.reload();
    await seeHidden("This value is a secret.");
  },

  async "a page of another origin cannot frame the console or make it act"(session) {
    // The user has the console open in another tab.
    await seeLoaded(await session.open("keys"));
    const page = await session.visit(await session.otherSite());

    session.expect(/frame-ancestors/);
    await page.setContent(`<iframe src="${CONSOLE}"></iframe>`);
    await eventually(async () => assert.match(session.errors.join(), /frame-ancestors/));
    assert.match(page.frames()[1]?.url() ?? "", /^chrome-error:/);

    session.expect(/api\/v3\/kv\/put/);
    const url = `${CONSOLE}api/v3/kv/put`;
    const body = JSON.stringify({ key: btoa("/origin/a") });
    /** @type {RequestInit[]} */
    const requests = [{ headers: { "X-Console": "1" } }, {}, { mode: "no-cors" }];
    for (const options of requests) {
      const request = { ...options, method: "POST", body };
      const sent = page.evaluate(async ({ url, request }) => (await fetch(url, request)).type, {
        url,
        request,
      });
      await assert.rejects(sent, /Failed to fetch/);
    }
    // A browser sends this form as `name=value`, which is valid JSON.
    const field = `<input name='${body.slice(0, -1)},"rest":"' value='"}'>`;
    await page.setContent(
      `<form method=post enctype=text/plain action="${url}">${field}<button>Send`,
    );
    // The refusal becomes the page. It names no icon, so the browser may ask for the default one.
    session.expect(/404 .*\/favicon\.ico$/);
    const [answer] = await Promise.all([page.waitForResponse(url), click(page, "Send")]);
    assert.equal(answer.status(), 403);
    assert.equal(await count("/origin/"), 0);
  },
};
