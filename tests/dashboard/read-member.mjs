// Prints as JSON what the page at a URL shows about one member. raftctl's tests compare that with the status.
//
// Usage: node read-member.mjs URL ID

import assert from "node:assert/strict";
import { PHONE, checkAppearance, launch, openWindow, waitForText } from "./browser.mjs";

const [url, id] = process.argv.slice(2);
const browser = await launch();
try {
  const { context, faults } = await openWindow(browser, url);
  const page = await context.newPage();
  await page.goto(url);

  const tag = `#members tr[data-node="${id}"] .tag`;
  const [label] = await waitForText(page, tag, /.+/);
  const text = await page.locator("main").innerText();
  const greenCount = await page.locator(`#verdict .good, ${tag}.good`).count();

  const name = `condition-${label.toLowerCase().replace(/[^a-z]+/g, "-")}`;
  await checkAppearance(page, name);
  await page.setViewportSize(PHONE);
  await checkAppearance(page, `${name}-phone`);

  assert.deepEqual(faults, []);
  console.log(JSON.stringify({ label, text, looks_green: greenCount > 0 }));
} finally {
  await browser.close();
}
