// Real `demo-chat` processes on loopback, and a proxy in front of one of them.
//
// Invariants:
// - Every wait is for a condition, and has a limit.
// - No process or folder outlives the program that has started it.

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

/** The limit of every wait. It is generous, because the machine may be busy. */
export const TIMEOUT_MS = 60_000;

export const DEMO_CHAT = process.env.DEMO_CHAT ?? "target/debug/demo-chat";
const folder = mkdtempSync(join(tmpdir(), "raft-dashboard-"));
/** @type {Set<Program>} */
const running = new Set();
process.on("exit", () => {
  for (const program of running) program.signal("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));

/**
 * Repeats `check` until it does not throw, and returns its result.
 * @template T
 * @param {() => T | Promise<T>} check
 */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(50)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/**
 * Returns the first of `count` consecutive free ports. They are below the ports of outgoing connections, which could
 * otherwise take one while its node restarts.
 * @param {number} count
 */
export function freePorts(count) {
  return eventually(async () => {
    const first = randomInt(10_000, 20_000);
    for (let port = first; port < first + count; port++) {
      const server = createServer().listen(port, "127.0.0.1");
      await once(server, "listening");
      await once(server.close(), "close");
    }
    return first;
  });
}

/** Returns a new, empty folder. */
export const newFolder = () => mkdtempSync(join(folder, "test-"));

/** A run of `demo-chat`, in a process group of its own with the processes that it starts. */
export class Program {
  output = "";
  errors = "";

  /** @param {string[]} args */
  constructor(args, path = DEMO_CHAT) {
    this.child = spawn(path, args, { detached: true });
    this.exited = once(this.child, "exit");
    this.child.stdout.setEncoding("utf8").on("data", (text) => (this.output += text));
    this.child.stderr.setEncoding("utf8").on("data", (text) => (this.errors += text));
    running.add(this);
  }

  /** @param {NodeJS.Signals} signal */
  signal(signal) {
    try {
      if (this.child.pid) process.kill(-this.child.pid, signal);
    } catch {
      // The processes have already exited.
    }
  }

  async kill() {
    if (running.delete(this)) this.signal("SIGKILL");
    await this.exited;
  }

  /** The messages that the terminal shows, each as `sender: text`. */
  messages() {
    const lines = this.output.split("\n").slice(0, -1);
    return lines.map((line) => line.split("\t").slice(1).join(": "));
  }
}

/**
 * Calls the API, and returns its JSON. Throws unless the call succeeds.
 * @param {string} url
 * @param {{body?: unknown, token?: string}} [options] With a body, the method is POST.
 * @returns {Promise<any>}
 */
export async function call(url, { body, token } = {}) {
  const response = await fetch(url, {
    method: body ? "POST" : "GET",
    body: JSON.stringify(body),
    headers: { "Content-Type": "application/json", ...(token && { Authorization: `Bearer ${token}` }) },
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  if (!response.ok) throw new Error(`${url}: ${await response.text()}`);
  return response.json();
}

/** A node that can be killed, and restarted with the same data and addresses. */
export class Node {
  /**
   * @param {string} id
   * @param {number} port The port of the HTTP server.
   * @param {string[]} args
   */
  constructor(id, port, args, path = DEMO_CHAT) {
    this.id = id;
    this.port = port;
    this.url = `http://127.0.0.1:${port}`;
    this.path = path;
    this.data = newFolder();
    this.args = ["node", "--id", id, "--plain", "--data", this.data, "--http", `127.0.0.1:${port}`, ...args];
    this.program = new Program(this.args, path);
  }

  kill() {
    return this.program.kill();
  }

  restart() {
    this.program = new Program(this.args, this.path);
  }
}

/**
 * Starts a cluster, and waits until all its nodes are healthy.
 * @param {{after(cleanup: () => unknown): void}} scope The nodes are killed at its end.
 * @param {{ids?: string[], tokens?: Record<string, string>}} [options] `tokens` has a token for each list of rights,
 *   and one of the lists is `read`.
 */
export async function startCluster(scope, { ids = ["1", "2", "3"], tokens } = {}) {
  const port = await freePorts(2 * ids.length);
  const peers = ids.map((id, place) => `${id}=127.0.0.1:${port + place}`).join();
  // A busy machine must not cause elections. A killed leader is replaced without waiting for these timeouts.
  const shared = ["--peers", peers, "--election-timeout-min", "2s", "--election-timeout-max", "3s"];
  const tokenFile = join(newFolder(), "tokens");
  /** @param {Record<string, string>} tokens */
  const setTokens = (tokens) =>
    writeFileSync(tokenFile, Object.entries(tokens).map((entry) => `${entry.join(" ")}\n`).join(""), { mode: 0o600 });
  if (tokens) {
    setTokens(tokens);
    shared.push("--http-tokens", tokenFile);
  }
  const nodes = ids.map((id, place) => new Node(id, port + ids.length + place, shared));
  scope.after(() => Promise.all(nodes.map((node) => node.kill())));
  const leader = await eventually(async () => {
    const failed = nodes.find((node) => node.program.child.exitCode !== null);
    if (failed) throw new Error(`node ${failed.id} has exited: ${failed.program.errors}`);
    const reports = await Promise.all(nodes.map((node) => call(`${node.url}/v1/cluster`, { token: tokens?.read })));
    const leader = nodes.find((node) => reports.every((report) => report.node.leader === node.id));
    if (leader && reports.every((report) => report.tolerance.healthy === ids.length)) return leader;
    throw new Error(`the cluster is not healthy: ${reports.map((report) => report.reason).join(" ")}`);
  });
  return { nodes, leader, followers: nodes.filter((node) => node !== leader), setTokens };
}

/**
 * Starts a proxy that serves `node` below `prefix`, removes the prefix, and answers 502 while the node is down.
 * @param {{after(cleanup: () => unknown): void}} scope The proxy stops at its end.
 * @param {Node} node
 * @param {string} prefix
 */
export async function startProxy(scope, node, prefix) {
  /** The requested paths that are not below the prefix. @type {string[]} */
  const strayPaths = [];
  const server = createServer((incoming, outgoing) => {
    const { method, headers, url = "" } = incoming;
    if (!`${url}/`.startsWith(`${prefix}/`)) {
      strayPaths.push(url);
      return outgoing.writeHead(404).end();
    }
    const path = url.slice(prefix.length) || "/";
    const forwarded = request({ host: "127.0.0.1", port: node.port, path, method, headers }, (response) => {
      response.on("error", () => outgoing.destroy());
      response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers));
    });
    forwarded.on("error", () => {
      if (outgoing.headersSent) outgoing.destroy();
      else outgoing.writeHead(502, { "Content-Type": "text/html" }).end("<h1>502 Bad Gateway</h1>");
    });
    incoming.pipe(forwarded);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  scope.after(() => server.close().closeAllConnections());
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return { url: `http://127.0.0.1:${port}${prefix}`, strayPaths };
}

/**
 * Starts the three nodes of `make demo`, and waits until the page's node is ready.
 * @param {{after(cleanup: () => unknown): void}} scope The nodes are killed at its end.
 */
export async function startDemo(scope) {
  const port = await freePorts(4);
  const address = `127.0.0.1:${port + 3}`;
  const data = join(newFolder(), "demo");
  const program = new Program(["demo", "--plain", "--data", data, "--port", String(port), "--http", address]);
  scope.after(() => program.kill());
  await eventually(async () => {
    const isReady = await fetch(`http://${address}/readyz`).then((response) => response.ok, () => false);
    if (!isReady) throw new Error(`the demo is not ready: ${program.errors}`);
  });
  return { url: `http://${address}`, data, program };
}
