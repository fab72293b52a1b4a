// The browser of a file of tests, and the steps that those files share.
//
// Invariant: each test has windows of its own, so tests share no storage.

import assert from "node:assert/strict";
import { after } from "node:test";
import { launch, openWindow, waitForText } from "./browser.mjs";
import { eventually } from "./cluster.mjs";

/** @import { TestContext } from "node:test" */
/** @import { Page } from "playwright-core" */
/** @import { Node } from "./cluster.mjs" */

const browser = await launch();
after(() => browser.close());

/**
 * Opens `url` in a new window, which is closed and checked for faults at the end of the test.
 * @param {TestContext} t
 * @param {string} url
 */
export async function open(t, url) {
  const { context, faults } = await openWindow(browser, url);
  t.after(async () => {
    await context.close();
    assert.deepEqual(faults, []);
  });
  const page = await context.newPage();
  await page.goto(url);
  return page;
}

/**
 * Waits until the page and the terminals show exactly these messages, each as `sender: text`.
 * @param {Page} page
 * @param {Node[]} nodes
 * @param {string[]} expected
 */
export function waitForMessages(page, nodes, expected) {
  return eventually(async () => {
    const shown = await page.locator("#chat .message").evaluateAll((messages) =>
      messages.map((it) => `${it.querySelector(".from")?.textContent}: ${it.querySelector(".text")?.textContent}`),
    );
    assert.deepEqual(shown, expected);
    for (const node of nodes) assert.deepEqual(node.program.messages(), expected, `the terminal of node ${node.id}`);
    assert.equal(await page.locator("#chat-outbox .message:not(.failed)").count(), 0);
  });
}

/**
 * Enters a token, and waits until the page shows a cluster that node 1 leads.
 * @param {Page} page
 * @param {string} token
 */
export async function logIn(page, token) {
  await page.locator("#token").fill(token);
  await page.locator("#token").press("Enter");
  await waitForText(page, "#verdict", /^Node 1 leads/);
}

/**
 * Chooses an action in a member's menu, and returns the confirmation.
 * @param {Page} page
 * @param {string} id
 * @param {RegExp} name
 */
export async function chooseAction(page, id, name) {
  await page.getByRole("button", { name: `Actions for node ${id}`, exact: true }).click();
  await page.locator("#menu").getByRole("button", { name }).click();
  return page.locator("dialog#confirm");
}

/**
 * Returns the position and size of an element, relative to the top of the page.
 * @param {Page} page
 * @param {string} selector
 */
export function boxOf(page, selector) {
  return page.locator(selector).evaluate((it) => {
    const { left, right, top, bottom } = it.getBoundingClientRect();
    return { left, right, top: top + scrollY, bottom: bottom + scrollY };
  });
}
