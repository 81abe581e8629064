// The tabs and programs of one test, and the ways to find things in a page.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { ENDPOINTS, ROOT_PASSWORD, start } from "./cluster.mjs";

/** @import { AddressInfo } from "node:net" */
/** @import { BrowserContext, Locator, Page } from "playwright-core" */
/** @typedef {Record<string, (session: Session) => Promise<void>>} Tests */

/** A wait fails after this time. The Rust test ends a script that is silent for a minute. */
const PATIENCE_MS = 45_000;

/** The pause between two checks of a condition. */
const POLL_MS = 50;

export class Session {
  /** What the pages have logged as errors. These include violations of the security policy. */
  errors = /** @type {string[]} */ ([]);
  expected = /** @type {RegExp[]} */ ([]);
  cleanups = /** @type {(() => unknown)[]} */ ([]);

  /** @param {BrowserContext} context */
  constructor(context) {
    this.context = context;
    context.setDefaultTimeout(PATIENCE_MS);
    context.on("weberror", (error) => this.errors.push(String(error.error().stack)));
    context.on("console", (message) => {
      if (message.type() !== "error") return;
      this.errors.push(`${message.text()} at ${message.location().url}`);
    });
  }

  /**
   * Accepts errors that the test causes. Chromium logs one for each call that fails.
   * @param {RegExp} error
   */
  expect(error) {
    this.expected.push(error);
  }

  unexpectedErrors() {
    return this.errors.filter((error) => !this.expected.some((known) => known.test(error)));
  }

  /** @param {string} url */
  async visit(url) {
    const page = await this.context.newPage();
    await page.goto(url);
    return page;
  }

  /**
   * Opens a view of a member's console, as root if authentication is enabled.
   * @param {string} view
   */
  async open(view, endpoint = ENDPOINTS[0]) {
    const page = await this.visit(`${endpoint}/console/#/${view}`);
    if (ROOT_PASSWORD) await logIn(page, "root", ROOT_PASSWORD);
    await page.getByRole("navigation", { name: "Views" }).waitFor();
    return page;
  }

  /**
   * Starts `etcdctl console`. Returns the URL that it prints.
   * @param {string[]} flags
   */
  async serve(...flags) {
    const child = start(["console", ...flags]);
    this.cleanups.push(() => child.kill());
    child.stderr.pipe(process.stderr);
    for await (const line of createInterface(child.stdout)) {
      if (line.includes("#secret=")) return line.trim();
    }
    return assert.fail("etcdctl console has printed no URL");
  }

  /** Starts a server with an empty page on a loopback address. Returns its URL. */
  async otherSite() {
    const server = createServer((_, response) => {
      response.setHeader("Content-Type", "text/html").end("<!doctype html>");
    });
    this.cleanups.push(() => server.close().closeAllConnections());
    await once(server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${/** @type {AddressInfo} */ (server.address()).port}`;
  }

  async close() {
    await this.context.close();
    for (const cleanup of this.cleanups) await cleanup();
  }
}

/**
 * Repeats a check until it does not throw.
 * @template T
 * @param {() => Promise<T>} check
 */
export async function eventually(check) {
  for (const deadline = Date.now() + PATIENCE_MS; ; await delay(POLL_MS)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/** @type {(page: Page, name: string, password: string) => Promise<void>} */
export async function logIn(page, name, password) {
  await page.getByLabel("User", { exact: true }).fill(name);
  await page.getByLabel("Password").fill(password);
  await click(page, "Log in");
}

/**
 * Enters the URL of a view in the same tab, and waits until the page has handled that.
 * @type {(page: Page, view: string, params?: Record<string, string>) => Promise<void>}
 */
export async function go(page, view, params = {}) {
  await page.goto(new URL(`#/${view}?${new URLSearchParams(params)}`, page.url()).href);
  await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(resolve)));
}

/** @type {(scope: Page | Locator, name: string) => Locator} */
export function button(scope, name) {
  return scope.getByRole("button", { name, exact: true });
}

/** @type {(scope: Page | Locator, name: string) => Promise<void>} */
export function click(scope, name) {
  return button(scope, name).click();
}

/** @type {(scope: Page | Locator, name: string) => Promise<void>} */
export function follow(scope, name) {
  return scope.getByRole("link", { name, exact: true }).click();
}

/**
 * Waits until a text is visible.
 * @type {(scope: Page | Locator, text: string | RegExp) => Promise<void>}
 */
export function see(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

/**
 * The row of the tree for a key or a prefix.
 * @type {(page: Page, name: string) => Locator}
 */
export function row(page, name) {
  return page.getByRole("tree").getByTitle(name, { exact: true });
}

/**
 * Waits until the tree has exactly the rows of these keys and prefixes.
 * @type {(page: Page, names: string[]) => Promise<void>}
 */
export function seeRows(page, names) {
  const rows = page.getByRole("treeitem");
  const titles = () =>
    rows.evaluateAll((all) => all.map((one) => one.getAttribute("title")?.split("\n")[0]));
  return eventually(async () => assert.deepEqual(await titles(), names));
}

/**
 * Waits until the value of the selected key contains a text.
 * @type {(page: Page, text: string) => Promise<void>}
 */
export function seeValue(page, text) {
  return see(page.getByRole("region", { name: "Value", exact: true }), text);
}

/**
 * Waits until the page follows the changes of the selected key or prefix.
 * @param {Page} page
 */
export function seeLive(page) {
  return see(page, /^live$/);
}

/**
 * Waits until the view has loaded its data, and checks that it reports no failure.
 * @param {Page} page
 */
export async function seeLoaded(page) {
  const main = page.getByRole("main");
  await main.getByRole("heading", { level: 1 }).waitFor({ state: "attached" });
  await eventually(async () => {
    assert.doesNotMatch(await main.innerText(), /Loading…|Examining…|Connecting…|does not exist/);
    assert.deepEqual(await page.getByRole("alert").allInnerTexts(), []);
  });
}

/**
 * Opens each view that the page offers, and each tab of the view Usage. Returns their titles.
 * @param {Page} page
 */
export async function tour(page) {
  /** @type {(name: string) => Promise<string[]>} */
  const openEach = async (name) => {
    const navigation = page.getByRole("navigation", { name, exact: true });
    await navigation.waitFor();
    const opened = [];
    for (const title of await navigation.getByRole("link").allInnerTexts()) {
      await follow(navigation, title);
      await see(navigation.locator("[aria-current=page], [aria-current=true]"), title);
      await seeLoaded(page);
      opened.push(...(title === "Usage" ? await openEach(title) : [title]));
    }
    return opened;
  };
  return openEach("Views");
}
