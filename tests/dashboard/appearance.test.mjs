// What the page shows: the chat's history and its events, the layout at each width, the theme and the dialogs.
//
// Invariant: layouts are measured in the browser, so the tests do not depend on the rules of the style sheets.

import assert from "node:assert/strict";
import { test } from "node:test";
import { checkAppearance, send, waitForText } from "./browser.mjs";
import { call, eventually, startCluster, startDemo } from "./cluster.mjs";
import { boxOf, chooseAction, open, waitForMessages } from "./page.mjs";

/** @import { Page } from "playwright-core" */
/** @import { Node } from "./cluster.mjs" */

/**
 * Sends messages in the terminal of a node, and waits until it shows them.
 * @param {Node} node
 * @param {string[]} texts
 */
function type(node, texts) {
  node.program.child.stdin.write(texts.map((text) => `${text}\n`).join(""));
  return eventually(() => assert.equal(node.program.messages().at(-1), `node-${node.id}: ${texts.at(-1)}`));
}

/** @param {number} first @param {number} count */
const numbered = (first, count) => Array.from({ length: count }, (_, place) => `message ${first + place}`);

/**
 * Returns the texts of the chat's messages and notes.
 * @param {Page} page
 */
const rowsOf = (page) => page.locator("#chat .text, #chat .event").allTextContents();

test("without a majority, a new page shows the history, and continues it", async (t) => {
  const { leader: other, followers: [own] } = await startCluster(t, { ids: ["1", "2"] });
  await type(own, ["first", "second"]);
  await other.kill();
  await eventually(async () => assert.equal((await call(`${own.url}/v1/node`)).leader, null));

  const page = await open(t, own.url);
  const history = own.program.messages();
  await waitForMessages(page, [], history);
  await waitForText(page, "#chat-status", /no leader/);
  await checkAppearance(page, "history");

  other.restart();
  await send(page, "ann", "third");
  await waitForMessages(page, [own], [...history, "ann: third"]);
  await waitForText(page, "#chat-status", /^$/);
});

test("the chat says when it leaves out earlier messages, and leaves out their events too", async (t) => {
  const { nodes: [node] } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, node.url);
  await type(node, ["message 0"]);
  await eventually(async () => assert.deepEqual(await rowsOf(page), ["Node 1 leads term 1", "message 0"]));

  await type(node, numbered(1, 600));
  await eventually(async () => {
    const note = "Earlier messages are not shown: the page keeps 500 rows";
    assert.deepEqual(await rowsOf(page), [note, ...numbered(102, 499)]);
  });

  await page.reload();
  await eventually(async () => {
    const note = "Earlier messages are not shown: the page starts with the last 100 entries of the log";
    assert.deepEqual(await rowsOf(page), [note, ...numbered(501, 100)]);
  });
  await page.locator("#chat").evaluate((chat) => chat.scrollTo(0, 0));
  await checkAppearance(page, "earlier");
});

test("an event keeps its place among the messages, however late the page learns of it", async (t) => {
  const { leader, followers: [other] } = await startCluster(t);
  const page = await open(t, leader.url);
  await waitForText(page, "#chat", /leads/);
  await page.route("**/v1/cluster", (route) => route.abort());

  await type(leader, ["before"]);
  await other.kill();
  await eventually(async () => assert.equal((await call(`${leader.url}/v1/cluster`)).tolerance.healthy, 2));
  await type(leader, ["after"]);
  await waitForText(page, "#chat", /after/);
  await page.unrouteAll();

  const expected = ["before", `Node ${other.id} lost`, "after"];
  await eventually(async () => assert.deepEqual((await rowsOf(page)).slice(-3), expected));
  await page.reload();
  await eventually(async () => assert.deepEqual((await rowsOf(page)).slice(-3), expected));
});

/** The widths and heights of windows, on both sides of the change to one column. */
const SIZES = [[1440, 960], [1280, 560], [1161, 800], [1160, 800], [768, 1024], [390, 844], [320, 568]];

test("waiting messages leave the box and Send inside the chat, at every width", async (t) => {
  const { url } = await startDemo(t);
  const page = await open(t, url);
  await send(page, "ann", "hello");
  await waitForMessages(page, [], ["ann: hello"]);
  for (const id of [2, 3]) await fetch(`${url}/v1/demo/nodes/${id}`, { method: "DELETE" });
  await waitForText(page, "#verdict", /^No majority/);
  for (const text of ["Is anyone there?", "I will wait.", "Still waiting."]) await send(page, "ann", text);
  await waitForText(page, "#chat-status", /no leader/);
  await waitForText(page, "#chat-count", /^3 messages/);

  for (const [width, height] of SIZES) {
    await page.setViewportSize({ width, height });
    await eventually(async () => {
      const [panel, form] = await Promise.all(["#panel", "#chat-box form"].map((it) => boxOf(page, it)));
      assert.ok(form.bottom <= panel.bottom, `at ${width} px, the form ends ${form.bottom - panel.bottom} px too low`);
      if (width > 1160 && height >= 800) assert.ok(form.bottom - panel.top < height, `at ${width} px, the chat is too tall`);
      await checkAppearance(page, `waiting-${width}`);
    });
  }
});

test("no column is cut off at any width, also with long states and an old command", async (t) => {
  const { leader } = await startCluster(t, { ids: ["1", "2", String(2n ** 64n - 1n)] });
  await type(leader, ["hello"]);
  const page = await open(t, leader.url);
  // Real members would need minutes and full disks for these values, so a real report is changed.
  const report = await call(`${leader.url}/v1/cluster`);
  Object.assign(report.members[0], { condition: { severity: "warning", label: "stuck at entry 123456789" }, lag: 1_234_567 });
  Object.assign(report.members[1], { condition: { severity: "critical", label: "unreachable for 100 min" } });
  report.node.subscribers[0] = { name: "search-index", position: 12_345_678, lag: 1_234_567 };
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: report }));
  // The time of a command from another day includes its date.
  await page.clock.setSystemTime(Date.now() + 48 * 3_600_000);
  await page.reload();
  await waitForText(page, "#log", /\/.*hello/s);

  for (let width = 1640; width >= 320; width -= 20) {
    await page.setViewportSize({ width, height: 800 });
    if ([1440, 1280, 320].includes(width)) await eventually(() => checkAppearance(page, `columns-${width}`));
    for (const table of ["#members", "#log", "#subscribers"]) {
      const excess = await page.locator(table).evaluate((it) => it.scrollWidth - (it.parentElement?.clientWidth ?? 0));
      assert.ok(excess <= 0, `at ${width} px, ${table} is ${excess} px too wide`);
    }
    for (const cell of ["#log td:last-child", "#subscribers td.name"]) {
      const { left, right } = await boxOf(page, `${cell} >> nth=0`);
      assert.ok(right - left >= 90, `at ${width} px, ${cell} has only ${right - left} px`);
    }
  }
});

test("the theme is remembered", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.getByRole("button", { name: "Theme" }).click();
  const dark = await background();
  assert.notEqual(dark, light);

  await page.reload();
  assert.equal(await background(), dark);
});

test("the snapshot's dialog does not claim that the log is removed", async (t) => {
  const { nodes: [node] } = await startCluster(t, { ids: ["1"] });
  await type(node, ["hello"]);
  const page = await open(t, node.url);
  const dialog = await chooseAction(page, "1", /snapshot/i);
  assert.match(await page.locator("#consequence").innerText(), /log keeps all entries that its settings require/);

  await dialog.getByRole("button", { name: "Confirm" }).click();
  await waitForText(page, "#outcome", /has taken a snapshot/);
  assert.equal((await call(`${node.url}/v1/log?after=start`)).entries.length, 1);
});

test("an address keeps its port at 1,280 px", async (t) => {
  const { leader } = await startCluster(t);
  const page = await open(t, leader.url);
  const report = await call(`${leader.url}/v1/cluster`);
  report.members[0].address = "raft-0.raft.production.svc.cluster.local:7001";
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: report }));
  await page.setViewportSize({ width: 1280, height: 800 });
  await waitForText(page, "#members", /production/);

  for (let row = 0; row < report.members.length; row++) {
    const [address, port] = await Promise.all([".address", ".port"].map((it) => boxOf(page, `#members ${it} >> nth=${row}`)));
    assert.ok(port.right > port.left && port.right <= address.right + 1, `the port in row ${row} is cut off`);
  }
  await checkAppearance(page, "addresses");
});
