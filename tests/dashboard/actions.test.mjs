// What the page offers an administrator, and when it withdraws an offer.

import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { checkAppearance, waitForText } from "./browser.mjs";
import { DEMO_CHAT, Program, call, eventually, freePorts, newFolder, startCluster, startDemo } from "./cluster.mjs";
import { chooseAction, open } from "./page.mjs";

test("the demo does not offer to remove the node that runs it", async (t) => {
  const page = await open(t, (await startDemo(t)).url);
  for (const [id, count] of [[1, 0], [2, 1]]) {
    await page.getByRole("button", { name: `Actions for node ${id}` }).click();
    assert.equal(await page.locator("#menu").getByRole("button", { name: /^Remove/ }).count(), count);
    await page.keyboard.press("Escape");
  }
});

test("a confirmation says that its figures are old when the page loses its node", async (t) => {
  const { leader, followers: [own] } = await startCluster(t);
  const page = await open(t, own.url);
  const dialog = await chooseAction(page, leader.id, /demote/i);
  await waitForText(page, "#effect", /Now\s+3\s+3/);

  await own.kill();
  await waitForText(page, "#effect", /these figures are old/);
  assert.ok(await dialog.getByRole("button", { name: "Confirm" }).isDisabled());
  await checkAppearance(page, "old-figures");
});

test("the page compares the replicas", async (t) => {
  // The chat has no state machine.
  const port = await freePorts(2), address = `127.0.0.1:${port}`, url = `http://127.0.0.1:${port + 1}`;
  const args = ["--at", address, "--cluster-start", address, "--data", newFolder(), "--http", new URL(url).host];
  const kv = new Program(args, join(dirname(DEMO_CHAT), "kv"));
  t.after(() => kv.kill());
  await eventually(async () => assert.ok((await call(`${url}/v1/node`)).leader));

  const page = await open(t, url);
  await page.getByRole("button", { name: "Compare the replicas" }).click();
  await checkAppearance(page, "compare");
  await page.getByRole("button", { name: "Confirm" }).click();
  await waitForText(page, "#outcome", /^At entry \d+/);
  await waitForText(page, "#comparison", /^Last comparison/);
});
