// The page and raftctl in a cluster that also has a node of the released program. raftctl's own tests compare the page
// with the status in each condition.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { PHONE, checkAppearance, waitForText } from "./browser.mjs";
import { DEMO_CHAT, Node, TIMEOUT_MS, call, eventually, freePorts, newFolder } from "./cluster.mjs";
import { open } from "./page.mjs";

const RELEASED = process.env.RELEASED ?? "";
const SECRET = "9f2c41d07be35a86c1f4e0d29b7a6358";

/**
 * Waits until `raftctl status` exits with 0 and prints all `patterns`.
 * @param {string} folder The folder of the raftctl to run.
 * @param {Node[]} nodes
 * @param {RegExp[]} patterns
 */
function expectStatus(folder, nodes, patterns) {
  const args = ["--node", nodes.map((node) => node.url).join(), "status"];
  return eventually(() => {
    const { status, stdout, stderr } = spawnSync(join(folder, "raftctl"), args, { encoding: "utf8", timeout: TIMEOUT_MS });
    assert.equal(status, 0, `${stdout}${stderr}`);
    for (const pattern of patterns) assert.match(stdout, pattern);
    return stdout;
  });
}

test("both releases show the conditions and the warnings of a mixed cluster", { skip: !RELEASED }, async (t) => {
  const port = await freePorts(6);
  const secretFile = join(newFolder(), "cluster.secret");
  writeFileSync(secretFile, SECRET, { mode: 0o600 });
  const peers = [1, 2, 3].map((id) => `${id}=127.0.0.1:${port + id - 1}`).join();
  const args = ["--peers", peers, "--cluster-secret-file", secretFile];
  const nodes = [DEMO_CHAT, DEMO_CHAT, join(RELEASED, "demo-chat")]
    .map((program, place) => new Node(String(place + 1), port + 3 + place, args, program));
  t.after(() => Promise.all(nodes.map((node) => node.kill())));
  const [first, second, old] = nodes, current = dirname(DEMO_CHAT);

  const page = await open(t, await eventually(async () => (await call(`${first.url}/v1/cluster`)) && first.url));
  await waitForText(page, "#reason", /^All 3 voters are healthy/);
  await waitForText(page, "#members tr[data-node='3'] .tag", /^Healthy$/);
  await waitForText(page, "#verdict .good", /One more voter can fail/);
  const [secrets] = await waitForText(page, "#secrets", /^Secret: \w{8} on all nodes$/);
  await checkAppearance(page, "mixed");
  await page.setViewportSize(PHONE);
  await checkAppearance(page, "mixed-phone");

  mkdirSync(join(second.data, "set-aside/entry-1"), { recursive: true });
  await waitForText(page, "#warnings", /StateSetAside on node 2/);
  for (const folder of [current, RELEASED]) {
    for (const node of [first, old]) {
      await expectStatus(folder, [node], [/^3 +\w+ +healthy {2}/m, /Warning from node 2: /, RegExp(secrets)]);
    }
  }

  // Behind a load balancer, the page can receive the report of the released program.
  const oldReport = await call(`${old.url}/v1/cluster`);
  await page.route("**/v1/cluster", (route) => route.fulfill({ json: oldReport }));
  await waitForText(page, "#connection", /Live from node 3/);
  await waitForText(page, "#warnings", /StateSetAside on node 2/);
  await waitForText(page, "#members tr[data-node='1'] .tag", /^Healthy$/);
});
