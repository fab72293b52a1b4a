// The chat's unsent messages: reloads, copied tabs, lost permissions and cancellations.
//
// Invariant: a test that expects a message not to be sent waits for a later message, which would follow it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { checkAppearance, send, waitForText } from "./browser.mjs";
import { eventually, startCluster } from "./cluster.mjs";
import { logIn, open, waitForMessages } from "./page.mjs";

/** @import { TestContext } from "node:test" */
/** @import { Page } from "playwright-core" */

/**
 * Opens the page of a cluster whose other node is down. Restarting `other` restores the majority.
 * @param {TestContext} t
 */
async function openWithoutMajority(t) {
  const { leader: other, followers: [own] } = await startCluster(t, { ids: ["1", "2"] });
  await other.kill();
  const page = await open(t, own.url);
  await waitForText(page, "#verdict", /^No majority/);
  return { page, own, other };
}

/**
 * Clicks a button of the unsent message with this text.
 * @param {Page} page
 * @param {string} text
 * @param {string} name
 */
function choose(page, text, name) {
  return page.locator("#chat-outbox .message", { hasText: text }).getByRole("button", { name }).click();
}

test("waiting messages and the draft survive reloads, and are sent once and in order", async (t) => {
  const { page, own, other } = await openWithoutMajority(t);
  await send(page, "ann", "first");
  await send(page, "ann", "second");
  await page.locator("#chat-text").fill("unfinished");

  for (let reloads = 0; reloads < 2; reloads++) {
    await page.reload();
    await waitForText(page, "#chat-outbox", /waiting: the cluster has no leader\s+first.*second/s);
    assert.equal(await page.locator("#chat-text").inputValue(), "unfinished");
  }

  other.restart();
  await waitForMessages(page, [own], ["ann: first", "ann: second"]);
  await page.reload();
  await send(page, "ann", "third");
  await waitForMessages(page, [own], ["ann: first", "ann: second", "ann: third"]);
});

test("a message that is in flight during a reload is applied once", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  // The node commits the first message, but the page receives no answer.
  await page.route("**/v1/commands", (route) => route.fetch(), { times: 1 });
  await send(page, "ann", "first");
  await send(page, "ann", "second");
  await waitForText(page, "#chat", /first/);

  await page.reload();
  await waitForMessages(page, nodes, ["ann: first", "ann: second"]);
});

test("a copied tab does not send the original's messages again", async (t) => {
  const { page, own, other } = await openWithoutMajority(t);
  await send(page, "ann", "first");
  // Like a duplicated tab, a tab that a script opens starts with a copy of the storage.
  const [copy] = await Promise.all([page.waitForEvent("popup"), page.evaluate("void window.open(location.href)")]);
  await waitForText(copy, "#chat-outbox .failed", /possibly sent: this tab was copied/);

  other.restart();
  await waitForMessages(page, [own], ["ann: first"]);
  await send(copy, "ann", "second");
  await waitForMessages(copy, [own], ["ann: first", "ann: second"]);
});

test("a tab with a waiting message asks before it closes", async (t) => {
  const { page } = await openWithoutMajority(t);
  await send(page, "ann", "first");

  const [dialog] = await Promise.all([page.waitForEvent("dialog"), page.close({ runBeforeUnload: true })]);
  assert.equal(dialog.type(), "beforeunload");
  await dialog.dismiss();
  await waitForText(page, "#chat-outbox", /first/);
});

test("a message that is cancelled without a majority is never sent", async (t) => {
  const { page, own, other } = await openWithoutMajority(t);
  for (const text of ["first", "second", "third"]) await send(page, "ann", text);
  for (const text of ["first", "second"]) await choose(page, text, "Cancel");
  assert.deepEqual(await page.locator("#chat-outbox .text").allTextContents(), ["third"]);

  other.restart();
  await waitForMessages(page, [own], ["ann: third"]);
});

test("cancelling a message that may have reached the node tells the outcome", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);

  for (const arrives of [true, false]) {
    const text = arrives ? "arrived" : "delayed";
    await page.route("**/v1/proposals/*", (route) => route.abort());
    await page.route("**/v1/commands", async (route) => {
      if (arrives) await route.fetch();
      await route.abort();
    });
    const [attempt] = await Promise.all([page.waitForRequest("**/v1/commands"), send(page, "ann", text)]);
    await waitForText(page, "#chat-outbox", /waiting: the node does not answer/);
    await choose(page, text, "Cancel");
    await page.reload();
    await waitForText(page, "#chat-outbox", /cancelling: it may still be sent/);
    await checkAppearance(page, "cancelling");

    await page.unrouteAll({ behavior: "wait" });
    if (arrives) {
      await waitForText(page, "#chat-outbox", /sent before it could be cancelled/);
      await choose(page, text, "OK");
    }
    await eventually(async () => assert.equal(await page.locator("#chat-outbox .message").count(), 0));
    const lateAttempt = await page.request.fetch(attempt);
    assert.equal(lateAttempt.ok(), arrives);
  }
  await send(page, "ann", "last");
  await waitForMessages(page, nodes, ["ann: arrived", "ann: last"]);
});

test("unsent text outlasts a forgotten or revoked token, but the token does not", async (t) => {
  const tokens = {
    read: "5f1c0d9e7a3b48c2a6e4",
    "read,write": "b83e6a17c4d0\"5f92e7a1",
    "write,read": "0c4e9a7d13b6f85e2d70",
  };
  const { nodes, setTokens } = await startCluster(t, { ids: ["1"], tokens });
  const page = await open(t, nodes[0].url);
  const forget = () => page.getByRole("button", { name: "Forget token" }).click();
  const revoke = () => setTokens({ read: tokens.read, "write,read": tokens["write,read"] });

  const token = tokens["read,write"];
  const expected = [];
  for (const end of [forget, revoke]) {
    await logIn(page, token);
    await page.route("**/v1/commands", (route) => route.abort());
    await send(page, "ann", `before ${end.name}`);
    await send(page, token, `my token is ${token}`);
    await page.locator("#chat-text").fill(`draft ${token}`);

    await end();
    await waitForText(page, "#verdict", /needs a token/);
    await page.unrouteAll({ behavior: "wait" });
    const stored = await page.evaluate(() => Object.entries({ ...sessionStorage, ...localStorage }));
    assert.doesNotMatch(stored.filter(([key]) => key.startsWith("chat")).join(), /b83e6a17c4d0/);

    await logIn(page, tokens["write,read"]);
    await waitForText(page, "#chat-outbox", /not sent: the page has lost its permission\s+my token is \(token\)/);
    assert.equal(await page.locator("#chat-text").inputValue(), "draft (token)");
    await checkAppearance(page, "unsent");
    await choose(page, "my token", "Discard");
    // Another attempt has the name that the box shows.
    assert.equal(await page.locator("#chat-name").inputValue(), "(token)");
    await page.locator("#chat-name").fill("ann");
    await choose(page, `before ${end.name}`, "Try again");
    expected.push(`ann: before ${end.name}`);
    await waitForMessages(page, nodes, expected);
    await forget();
  }
});

test("a message that is too long says so, and does not hold up the next one", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  await page.locator("#chat-text").evaluate((/** @type {HTMLInputElement} */ it) => {
    it.value = "x ".repeat(550_000);
    it.form?.requestSubmit();
  });
  await waitForText(page, "#chat-outbox .index", /^not sent: .* but the limit is 1048576/);
  assert.doesNotMatch(await page.locator("#chat-outbox .index").innerText(), /serde/);

  // A proxy can have a lower limit.
  await page.route("**/v1/commands", (route) => route.fulfill({ status: 413, body: "too large" }), { times: 1 });
  await send(page, "ann", "refused by a proxy");
  await send(page, "ann", "short");
  await waitForMessages(page, nodes, ["ann: short"]);
  await waitForText(page, "#chat-outbox", /not sent: a proxy answers with 413/);
});

test("a name of only spaces keeps the draft, and another attempt has the current name", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  await send(page, "   ", "hello");
  assert.equal(await page.locator("#chat-text").inputValue(), "hello");

  await page.route("**/v1/commands", (route) => route.fulfill({ status: 400 }), { times: 1 });
  await send(page, "ann", "hello");
  await waitForText(page, "#chat-outbox .failed", /not sent/);
  await page.locator("#chat-name").fill("bob");
  await choose(page, "hello", "Try again");
  await waitForMessages(page, nodes, ["bob: hello"]);
});
