// The dashboard and the chat in Chromium, against real nodes. `make dashboard` runs these tests.
//
// Invariant: only the time until the page shows a new leader, and the demo's fastest failover, are compared with a
// limit, and only in the long form. Everything else is awaited.

import assert from "node:assert/strict";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { PHONE, checkAppearance, send, waitForText } from "./browser.mjs";
import { call, eventually, startCluster, startDemo, startProxy } from "./cluster.mjs";
import { boxOf, chooseAction, logIn, open, waitForMessages } from "./page.mjs";

const IS_QUICK = Boolean(process.env.QUICK);
const MAX_LEADER_DELAY_MS = 1000;
/** Only an early election is this fast. Any other one waits for the election timeout. */
const MAX_DEMO_FAILOVER_MS = 200;

/**
 * Prints and saves a measurement in the format of the other tools, and fails if it exceeds its limit. The short
 * form has no limits on time.
 * @param {string} name
 * @param {number} value
 * @param {string} unit
 * @param {number} limit
 */
function checkFigure(name, value, unit, limit) {
  const hasLimit = !IS_QUICK || unit !== "ms";
  const verdict = hasLimit ? ` ${limit} ${value <= limit ? "ok" : "missed"}` : "";
  const line = `FIGURE dashboard.${name} ${value} ${unit}${verdict}`;
  const folder = process.env.FIGURES_DIR;
  console.log(line);
  if (folder) {
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, `dashboard-${name}.txt`), `${line}\n`);
  }
  assert.ok(!hasLimit || value <= limit, line);
}

test("a failover appears within a second, and each message once in every terminal", async (t) => {
  const { nodes, followers: [own, other], leader: first } = await startCluster(t);
  const page = await open(t, own.url);
  await waitForText(page, "#connection", RegExp(`Live from node ${own.id}`));
  await send(page, "ann", "hello");
  const messages = ["ann: hello"];
  await waitForMessages(page, nodes, messages);

  let longestDelay = 0;
  for (let round = 1; round <= (IS_QUICK ? 1 : 10); round++) {
    await eventually(() => call(`${own.url}/v1/leader`, { body: { to: first.id } }));
    await waitForText(page, "#verdict", RegExp(`^Node ${first.id} leads. One more voter can fail.$`));
    const { term } = await call(`${own.url}/v1/node`);
    // The page takes the time itself, so the delays of this program do not count.
    const change = await page.locator("#verdict").evaluateHandle((verdict, old) => {
      const seen = { id: "", timeMs: 0 };
      new MutationObserver(() => {
        const id = verdict.textContent?.match(/^Node (\d+) leads/)?.[1];
        if (id && id !== old && !seen.id) Object.assign(seen, { id, timeMs: Date.now() });
      }).observe(verdict, { subtree: true, childList: true, characterData: true });
      return seen;
    }, first.id);

    // The leader is stopped first, so that it cannot commit the message.
    await page.locator("#chat-text").fill(`during election ${round}`);
    first.program.signal("SIGSTOP");
    await page.locator("#chat-text").press("Enter");
    await first.kill();
    messages.push(`ann: during election ${round}`);

    longestDelay = Math.max(longestDelay, await eventually(async () => {
      const { id, timeMs } = await change.jsonValue();
      /** @type {{history: {kind: string, node: string, term: number, time_ms: number}[]}} */
      const { history } = await call(`${(id === own.id ? own : other).url}/v1/cluster`);
      const election = history.find((it) => it.kind === "election" && it.node === id && it.term > term);
      return timeMs - (election ?? assert.fail(`the page shows the leader "${id}", which was not elected`)).time_ms;
    }));
    await waitForText(page, "#reason", RegExp(`Node ${first.id} has been unreachable`));
    await waitForMessages(page, [own, other], messages);
    if (round === 1) await checkAppearance(page, "failover");
    first.restart();
  }
  await send(page, "ann", "goodbye");
  await waitForMessages(page, nodes, [...messages, "ann: goodbye"]);
  checkFigure("new_leader_shown", longestDelay, "ms", MAX_LEADER_DELAY_MS);
});

test("without a majority, the page names the missing nodes and a message waits", async (t) => {
  const { leader, followers: [own, other] } = await startCluster(t);
  await Promise.all([leader.kill(), other.kill()]);
  const page = await open(t, own.url);
  await waitForText(page, "#verdict", /^No majority/);
  for (const { id } of [leader, other]) {
    await waitForText(page, "#reason", RegExp(`Node ${id} has been unreachable`));
    await waitForText(page, `#members tr[data-node="${id}"]`, /unreachable/i);
  }
  await send(page, "ann", "anyone there?");
  await waitForText(page, "#chat-outbox", /anyone there\?/);
  await waitForText(page, "#advice", /^This node cannot commit commands until it reaches one more voter.\s+Details$/);
  assert.doesNotMatch(await page.locator("body").innerText(), /os error/);
  await checkAppearance(page, "no-majority");
  // The details stay open while the reports change them.
  await page.locator("#advice summary").click();
  for (let reports = 0; reports < 2; reports++) await page.waitForResponse("**/v1/cluster");
  await waitForText(page, "#advice", /Start the missing voters again/);

  other.restart();
  await waitForText(page, "#verdict", /leads. The cluster stops if a voter fails/);
  await waitForMessages(page, [own, other], ["ann: anyone there?"]);
  await page.locator("#advice").waitFor({ state: "hidden" });
});

test("the timeline marks the start of an outage, and its axis has one unit", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  // A real outage of this length would take minutes, so the test replaces the history in a real report.
  const report = await call(`${nodes[0].url}/v1/cluster`);
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: report }));
  for (const [seconds, unit] of /** @type {const} */ ([[100, "s"], [170, "s"], [280, "min"]])) {
    const end = { time_ms: report.time_ms - 10_000, term: report.node.term, duration_ms: (seconds - 30) * 1000 };
    const start = { time_ms: report.time_ms - seconds * 1000, term: end.term - 1, duration_ms: null };
    report.history = [
      { ...start, sequence: 1, kind: "election", node: "2", cause: "node 2 started" },
      { ...end, sequence: 2, kind: "connection_regained", node: "2", cause: "the node answers again" },
      { ...end, sequence: 3, kind: "election", node: "1", cause: "node 2 became unreachable" },
    ];
    const age = seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;
    await page.locator("#events", { hasText: `${age} ago` }).waitFor({ state: "attached" });
    await eventually(async () => {
      const ticks = await page.locator("#timeline .tick").allTextContents();
      assert.ok(ticks.length > 4, ticks.join());
      assert.deepEqual([...new Set(ticks.map((text) => text.replace(/^\d+ /, "")))], ["now", `${unit} ago`]);
      const outage = await boxOf(page, "#timeline .period.bad rect");
      const mark = await boxOf(page, "#timeline .election >> nth=1");
      const label = await boxOf(page, '#timeline text:has-text("became unreachable")');
      assert.ok(Math.abs(mark.left - outage.left) < 2, "the mark is at the start of the outage");
      assert.ok(label.left < outage.left + 10, "the label is at the start of the outage");
    });
  }
  await checkAppearance(page, "outage");
});

test("behind a proxy with a prefix, the page continues after its node restarts", async (t) => {
  const { nodes, leader, followers: [own] } = await startCluster(t);
  const proxy = await startProxy(t, own, "/ops/raft");
  const pages = [await open(t, proxy.url), await open(t, `${proxy.url}/`)];
  const [page] = pages;
  // The node commits the first attempt, but its answer is lost.
  await page.route("**/v1/commands", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await send(page, "ann", "before");
  for (const it of pages) await waitForMessages(it, nodes, ["ann: before"]);
  await page.evaluate("window.isSameDocument = true");

  await own.kill();
  await waitForText(page, "#connection", RegExp(`^Lost node ${own.id}`));
  const missed = Array.from({ length: 30 }, (_, number) => `missed ${number}`);
  leader.program.child.stdin.write(missed.map((text) => `${text}\n`).join(""));
  await eventually(() => assert.equal(leader.program.messages().length, 1 + missed.length));
  await send(page, "ann", "meanwhile");
  await checkAppearance(page, "lost");

  own.restart();
  const messages = ["ann: before", ...missed.map((text) => `node-${leader.id}: ${text}`), "ann: meanwhile"];
  for (const it of pages) {
    await waitForText(it, "#connection", RegExp(`Live from node ${own.id}`));
    await waitForMessages(it, nodes, messages);
    await waitForText(it, "#log", /meanwhile/);
  }
  assert.equal(await page.evaluate("window.isSameDocument"), true);
  assert.deepEqual(proxy.strayPaths, []);
});

test("ten tabs work", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const tabs = [await open(t, nodes[0].url)];
  while (tabs.length < 10) {
    const tab = await tabs[0].context().newPage();
    await tab.goto(nodes[0].url);
    tabs.push(tab);
  }
  await send(tabs[9], "ann", "from the tenth tab");
  for (const tab of tabs) {
    await waitForText(tab, "#connection", /Live from node 1/);
    await waitForMessages(tab, nodes, ["ann: from the tenth tab"]);
  }
});

test("markup stays text, and the page is small and has a content security policy", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  const name = "<b class=x>ann</b>";
  const text = `"'><img class=x src=x onerror="document.body.className='x'">&amp;`;
  await send(page, name, text);
  await waitForMessages(page, nodes, [`${name}: ${text}`]);
  await waitForText(page, "#log", /<b class=x>ann<\/b>/);
  // The node refuses a name with a control character, and quotes it.
  await send(page, "<i class=x>\u0001</i>", "refused");
  await waitForText(page, "#chat-outbox .failed", /<i class=x>.*<\/i>.* contains control characters/);
  assert.equal(await page.locator(".x").count(), 0);

  const response = await fetch(nodes[0].url);
  const policy = response.headers.get("content-security-policy") ?? "";
  assert.match(policy, /default-src 'none'/);
  assert.match(policy, /frame-ancestors 'none'/);
  assert.doesNotMatch(policy, /unsafe-|\*/);
  checkFigure("page_size", (await response.arrayBuffer()).byteLength, "bytes", 100_000);
});

test("the log shows refused commands, and says why it is closed", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  // The chat refuses no command, so the test marks one, as a server does only on request.
  await page.route("**/v1/log?after=last*", async (route) => {
    const body = await (await route.fetch()).json();
    const wantsRefused = new URL(route.request().url()).searchParams.get("refused") === "true";
    for (const entry of body.entries) entry.refused = wantsRefused;
    await route.fulfill({ json: body });
  });
  await send(page, "ann", "first");
  await waitForText(page, "#log", /Refused.*first/);

  const problem = { status: 404, code: "not_found", detail: "this server does not show its log" };
  const contentType = "application/problem+json";
  await page.route("**/v1/log?after=last*", (route) => route.fulfill({ status: 404, contentType, json: problem }));
  await send(page, "ann", "second");
  await waitForText(page, "#log", /The log is not shown: .*does not show its log/);
});

test("the largest node id is exact, and actions need a confirmation", async (t) => {
  const largest = String(2n ** 64n - 1n);
  const { nodes: [own] } = await startCluster(t, { ids: ["1", "2", largest] });
  await eventually(() => call(`${own.url}/v1/leader`, { body: { to: "1" } }));
  const page = await open(t, own.url);
  await waitForText(page, "#verdict", /^Node 1 leads. One more/);
  const ids = () => page.locator("#members tr[data-node]").evaluateAll((rows) => rows.map((row) => row.dataset.node));
  assert.deepEqual(await ids(), ["1", "2", largest]);

  const dialog = await chooseAction(page, "2", /remove/i);
  await waitForText(page, "#effect", /The tolerance falls: 0 voters can fail instead of 1/);
  await checkAppearance(page, "confirmation");
  await dialog.getByRole("button", { name: "Cancel" }).click();

  await chooseAction(page, largest, /Transfer the leadership here/);
  await dialog.getByRole("button", { name: "Confirm" }).click();
  await waitForText(page, "#verdict", RegExp(`^Node ${largest} leads. One more voter can fail.$`));
  assert.equal((await call(`${own.url}/v1/node`)).leader, largest);
  assert.deepEqual(await ids(), ["1", "2", largest]);
  await page.setViewportSize(PHONE);
  await checkAppearance(page, "phone-largest-id");

  await chooseAction(page, "1", /snapshot/i);
  await dialog.getByRole("button", { name: "Confirm" }).click();
  await eventually(async () => assert.ok((await call(`${own.url}/v1/node`)).snapshot > 0));

  for (const [action, result] of [[/demote/i, /learner/i], [/promote/i, /voter|follower/i]]) {
    await chooseAction(page, "2", action);
    await dialog.getByRole("button", { name: "Confirm" }).click();
    await waitForText(page, '#members tr[data-node="2"]', result);
  }
  await waitForText(page, "#verdict", /One more voter can fail/);
  await chooseAction(page, "2", /remove/i);
  await dialog.getByRole("button", { name: "Confirm" }).click();
  await eventually(async () => assert.deepEqual(await ids(), ["1", largest]));
});

test("only a token with the right to administer shows actions", async (t) => {
  const tokens = { read: "5f1c0d9e7a3b48c2a6e4", "read,admin": "b83e6a17c4d05f92e7a1" };
  const { nodes } = await startCluster(t, { ids: ["1"], tokens });
  const page = await open(t, nodes[0].url);
  const actions = page.getByRole("button", { name: /^Actions for node/ });
  await page.locator("#token").waitFor();
  await checkAppearance(page, "token");
  await logIn(page, tokens["read,admin"]);
  await actions.waitFor();

  await page.getByRole("button", { name: "Forget token" }).click();
  await logIn(page, tokens.read);
  await send(page, "ann", "not allowed");
  await waitForText(page, "#chat-outbox .failed", /write/);
  assert.equal(await actions.count(), 0);
  assert.equal(await page.getByRole("button", { name: "Compare the replicas" }).count(), 0);
});

test("a token that is typed without a click reaches the login, and is never published", async (t) => {
  const tokens = { read: "5f1c0d9e7a3b48c2a6e4", "read,write": "b83e6a17c4d0\"5f92e7a1" };
  const token = tokens["read,write"];
  const { nodes } = await startCluster(t, { ids: ["1"], tokens });
  const page = await open(t, nodes[0].url);
  await waitForText(page, "#verdict", /needs a token/);
  assert.equal(await page.locator("#chat-text").isVisible(), false);

  await page.keyboard.type(`${token}\n`);
  await waitForText(page, "#verdict", /^Node 1 leads/);
  // An impatient user pastes a token again.
  await page.keyboard.type(`${tokens.read}\n`);

  await send(page, "ann", `my token is ${token}`);
  await waitForText(page, "#chat-outbox .failed", /not sent: it contains your token/);
  await page.getByRole("button", { name: "Try again" }).click();
  await send(page, token, "under my token");
  await send(page, "ann", "hello");
  await waitForMessages(page, nodes, ["ann: hello"]);
});

test("nothing stays on the page when its token is forgotten or revoked", async (t) => {
  const tokens = { read: "5f1c0d9e7a3b48c2a6e4", "read,write,admin": "b83e6a17c4d05f92e7a1" };
  const { nodes, setTokens } = await startCluster(t, { ids: ["1"], tokens });
  await call(`${nodes[0].url}/v1/commands`, { body: { from: "ann", text: "confidential" }, token: tokens["read,write,admin"] });
  const page = await open(t, nodes[0].url);

  const forget = () => page.getByRole("button", { name: "Forget token" }).click();
  const revoke = async () => {
    await chooseAction(page, "1", /snapshot/i);
    setTokens({ read: tokens.read });
  };
  for (const end of [forget, revoke]) {
    await logIn(page, tokens["read,write,admin"]);
    for (const part of ["#log", "#chat"]) await waitForText(page, part, /confidential/);

    await end();
    await waitForText(page, "#verdict", /needs a token/);
    const text = await page.locator("body").textContent();
    assert.doesNotMatch(text ?? "", /confidential|127\.0\.0\.1|node 1|···/i);
    assert.deepEqual(await page.getByRole("button").filter({ hasNotText: /token|Theme/ }).allTextContents(), []);
  }
  await checkAppearance(page, "revoked");
});

test("the actions disappear when a token loses the right to administer", async (t) => {
  const token = "b83e6a17c4d05f92e7a1";
  const { nodes, setTokens } = await startCluster(t, { ids: ["1"], tokens: { read: token, admin: token } });
  const page = await open(t, nodes[0].url);
  await logIn(page, token);
  const dialog = await chooseAction(page, "1", /snapshot/i);

  setTokens({ read: token });
  await dialog.waitFor({ state: "hidden" });
  await waitForText(page, "#verdict", /^Node 1 leads/);
  assert.equal(await page.getByRole("button", { name: /^Actions for node/ }).count(), 0);
});

test("the page shows a tie, and the name, version, labels and database size", async (t) => {
  const { leader } = await startCluster(t);
  const page = await open(t, leader.url);
  // The chat has no database that could be edited, so a real report is changed.
  const report = await call(`${leader.url}/v1/cluster`);
  const summary = "At entry 9, the replicas differ in `<b class=x>accounts</b>`: nodes 1, 2 (unconfirmed) against node 3.";
  report.comparison = { verdict: "tie", summary };
  report.severity = "warning";
  Object.assign(report.node, { cluster_name: "shop", database_bytes: 5 << 20 });
  report.node.versions.machine = 3;
  report.members[0].labels.zone = "north";
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: report }));
  await waitForText(page, "#comparison .warn", /<b class=x>accounts<\/b>.* against node 3/);
  await waitForText(page, "#verdict .warn", /can fail/);
  await waitForText(page, "#cluster", /^shop /);
  await waitForText(page, "#committed", /^version 3 /);
  await waitForText(page, "#members tr[data-node='1']", /zone=north/);
  await waitForText(page, "#disk", /Database\s+5 MiB/);

  await checkAppearance(page, "differ");
  await page.setViewportSize(PHONE);
  await eventually(() => checkAppearance(page, "differ-phone"));
});

test("thirty members fit", async (t) => {
  const { nodes } = await startCluster(t, { ids: ["1"] });
  const page = await open(t, nodes[0].url);
  // Thirty processes would overload a small machine, so a real report is extended.
  const report = await call(`${nodes[0].url}/v1/cluster`);
  for (let id = 2; id <= 30; id++) {
    const votes = id <= 5, state = id % 9 ? "healthy" : "unreachable";
    const condition = { severity: id % 9 ? "ok" : "critical", label: state, text: "" };
    report.members.push({ ...report.members[0], id: String(id), role: votes ? "voter" : "learner", votes, state, condition });
  }
  report.tolerance = { voters: 5, healthy: 5, needed: 3, can_fail: 2 };
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: report }));
  await eventually(async () => assert.equal(await page.locator("#members tr[data-node]").count(), 30));
  await checkAppearance(page, "thirty");
});

test("the demo kills and restarts nodes, in light, dark and on a phone", async (t) => {
  const { url, data } = await startDemo(t);
  const page = await open(t, url);
  const [, leader] = await waitForText(page, "#verdict", /^Node ([23]) leads. One more voter can fail.$/);
  assert.equal(await page.locator("#chat-text:focus").count(), 1, "the message box has the focus");
  await send(page, "ann", "hello");
  await waitForMessages(page, [], ["ann: hello"]);
  await checkAppearance(page, "light");
  assert.equal(await page.getByRole("button", { name: /Kill.*node 1/ }).count(), 0);

  await page.getByRole("button", { name: `Kill the leader (node ${leader})` }).click();
  await waitForText(page, "#verdict", RegExp(`^Node [^${leader}] leads. The cluster stops if a voter fails.$`));
  await send(page, "ann", "still here");
  await waitForMessages(page, [], ["ann: hello", "ann: still here"]);
  await page.emulateMedia({ colorScheme: "dark" });
  await checkAppearance(page, "dark");
  await page.setViewportSize(PHONE);
  await checkAppearance(page, "phone");
  const [diagram, panel, members] = await Promise.all(["#diagram", "#panel", "#members"].map((it) => boxOf(page, it)));
  assert.ok(panel.bottom <= diagram.top && diagram.bottom <= members.top, "the chat precedes the diagram");
  assert.ok((await boxOf(page, "#chat-text")).bottom <= PHONE.height, "the message box is on the first screen");
  assert.ok((await boxOf(page, "#demo div")).bottom <= PHONE.height, "the buttons are on the first screen");

  await page.getByRole("button", { name: `Restart node ${leader}` }).click();
  await waitForText(page, "#verdict", /One more voter can fail/);
  await eventually(() => assert.match(readFileSync(join(data, `node${leader}.out`), "utf8"), /still here/));
});

test("the demo replaces a killed leader without waiting for the election timeout", async (t) => {
  const { url } = await startDemo(t);
  const durations = [];
  // A busy machine can delay any one election, so only the fastest election counts.
  while (durations.length < (IS_QUICK ? 1 : 5) && Math.min(...durations) > MAX_DEMO_FAILOVER_MS) {
    // An election can take longer just after a node has started.
    await sleep(2000);
    const { leader, term } = await eventually(async () => {
      const { node, verdict } = await call(`${url}/v1/cluster`);
      assert.match(verdict, /^Node [23] leads. One more voter can fail.$/);
      return node;
    });
    await fetch(`${url}/v1/demo/nodes/${leader}`, { method: "DELETE" });
    durations.push(await eventually(async () => {
      /** @type {{verdict: string, history: {kind: string, term: number, duration_ms: number?}[]}} */
      const { verdict, history } = await call(`${url}/v1/cluster`);
      // If node 1 wins, it hands over the leadership.
      assert.match(verdict, RegExp(`^Node [^1${leader}] leads`));
      return history.find((it) => it.kind === "election" && it.term > term)?.duration_ms ?? assert.fail("no election");
    }));
    await fetch(`${url}/v1/demo/nodes/${leader}`, { method: "PUT" });
  }
  checkFigure("demo_failover", Math.min(...durations), "ms", MAX_DEMO_FAILOVER_MS);
});

test("the demo does not offer to restart a removed node", async (t) => {
  const { url } = await startDemo(t);
  const page = await open(t, url);
  const [, leader] = await waitForText(page, "#verdict", /^Node ([23]) leads. One more voter can fail.$/);
  for (const id of [leader === "2" ? "3" : "2", leader]) {
    const dialog = await chooseAction(page, id, /remove/i);
    await dialog.getByRole("button", { name: "Confirm" }).click();
    await waitForText(page, "#demo", RegExp(`Node ${id} was removed from the cluster`));
    await page.locator("#demo button", { hasText: `node ${id}` }).waitFor({ state: "hidden" });
    assert.doesNotMatch(await page.locator("#demo").innerText(), /restart|no majority/i);
  }
  await checkAppearance(page, "removed");
});
