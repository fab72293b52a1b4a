// A web application in Chromium, on an origin that the node allows and on one that it does not.
// The harness passes the arguments, and limits the time.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { createRequire } from "node:module";
import net from "node:net";

const [tools, executablePath, nodePort, allowedPort, writer, reader] = process.argv.slice(2);
const require = createRequire(`${tools}/`);

async function listen(server, port) {
  await once(server.listen(Number(port), "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

// The pages reach the node through a relay, which can interrupt their streams.
const sockets = [];
let isCut = false;
const relay = net.createServer((client) => {
  if (isCut) return client.destroy();
  const node = net.connect(Number(nodePort), "127.0.0.1");
  for (const socket of [client, node]) sockets.push(socket.on("error", () => {}));
  client.pipe(node).pipe(client);
});
const api = await listen(relay, 0);

const browser = await require("playwright-core").chromium.launch({
  executablePath,
  // Chromium does not start as root with its sandbox.
  chromiumSandbox: process.getuid?.() !== 0,
  args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"],
});

async function openPage(port) {
  const site = http.createServer((_, response) => response.setHeader("Content-Type", "text/html").end("<!doctype html>"));
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  page.on("console", (message) => console.error(message.text()));
  await page.goto(await listen(site, port));
  return page;
}

/** Runs in a page, or in this process. */
async function post({ url, token, headers, body }) {
  const all = { Authorization: `Bearer ${token}`, "Content-Type": "application/json", ...headers };
  const response = await fetch(url, { method: "POST", headers: all, body: JSON.stringify(body) });
  return { status: response.status, ...(await response.json()) };
}
const put = (value, more) => ({ url: `${api}/v1/commands`, token: writer, body: { Put: { key: "page", value } }, ...more });

/** Waits until both streams have `count` commands, or one has ended for good. */
async function received(page, count) {
  const isDone = (count) =>
    streams.some(({ source }) => source.readyState === source.CLOSED) ||
    streams.every(({ values, hasPosition }) => hasPosition && values.length >= count);
  await page.waitForFunction(isDone, count, { polling: 20 });
  return page.evaluate(() => streams.map(({ source, values }) => (source.readyState === source.CLOSED ? "closed" : values)));
}

try {
  const page = await openPage(allowedPort);
  const { session } = await page.evaluate(post, { url: `${api}/v1/sessions`, token: writer });
  await page.addScriptTag({ path: require.resolve("event-source-polyfill") });
  await page.evaluate(
    ([url, token]) => {
      const native = new EventSource(`${url}&access_token=${token}`);
      const polyfill = new EventSourcePolyfill(url, { headers: { Authorization: `Bearer ${token}` } });
      window.streams = [native, polyfill].map((source) => {
        const stream = { source, values: [], hasPosition: false };
        source.addEventListener("progress", () => (stream.hasPosition = true));
        source.addEventListener("command", (event) => stream.values.push(JSON.parse(event.data).command.Put.value));
        return stream;
      });
    },
    [`${api}/v1/log?after=now`, reader],
  );
  assert.deepEqual(await received(page, 0), [[], []]);

  for (const repeated of [false, true]) {
    const answer = await page.evaluate(post, put("first", { headers: { "Raft-Proposal": `${session}.1` } }));
    assert.deepEqual([answer.status, answer.repeated], [200, repeated]);
  }
  // The page can read errors too.
  assert.equal((await page.evaluate(post, put("without the right", { token: reader }))).code, "forbidden");
  assert.deepEqual(await received(page, 1), [["first"], ["first"]]);

  const stranger = await openPage(0);
  await assert.rejects(stranger.evaluate(post, put("from a third origin")), /Failed to fetch/);
  const subscribe = (url) =>
    new Promise((resolve) => {
      const source = new EventSource(url);
      source.onopen = source.onerror = (event) => resolve(event.type);
    });
  assert.equal(await stranger.evaluate(subscribe, `${api}/v1/log?access_token=${reader}`), "error");

  // With `after=now`, a stream gets this command only if it resumes at its position.
  isCut = true;
  for (const socket of sockets) socket.destroy();
  assert.equal((await post(put("second", { url: `http://127.0.0.1:${nodePort}/v1/commands` }))).status, 200);
  isCut = false;
  const both = ["first", "second"];
  assert.deepEqual(await received(page, 2), [both, both]);
} finally {
  await browser.close();
}
process.exit(0);
