// What all parts of the page share: the types of the API, requests, elements and the formats of numbers.
//
// Invariants:
// - Data enters the document only as text or as the value of an attribute, never as markup.
// - The user's token is sent only in the header `Authorization`, also if the user has typed it into another field.
// - Node ids remain strings, because a JavaScript number cannot hold them all.

/**
 * The fields that the page uses. `src/wire/` describes them.
 * @typedef {{ severity: string, label: string, text: string }} Condition
 * @typedef {{ kind: string, urgency: string, text: string }} Warning
 * @typedef {{ id: string, address: string, role: string, votes: boolean, state: string, reason: string?,
 *   condition: Condition, warnings: Warning[]?, unreachable_ms: number?,
 *   lag: number?, round_trip_ms: number?, url: string?, disk_sync_ms: number?,
 *   snapshot_received_bytes: number?, snapshot_total_bytes: number?, latency_counts: number[],
 *   labels: Record<string, string>, age_ms: number? }} Member
 * @typedef {{ id: string, cluster: string?, leader: string?, missing_leader: string?, term: number, applied: number,
 *   warning_details: Warning[],
 *   snapshot: number, log_bytes: number?, snapshot_bytes: number?, free_bytes: number?,
 *   subscriber_count: number, subscribers: { name: string?, position: number, lag: number }[],
 *   cluster_name: string?, database_bytes: number?, versions: { machine: number, waits_for_program: boolean },
 *   is_checkpoint: boolean?, log_age_ms: number?, age_ms: number? }} NodeReport
 * @typedef {{ sequence: number, time_ms: number, kind: string, node: string, term: number, cause: string,
 *   duration_ms: number? }} HistoryEvent
 * @typedef {{ verdict: string, reason: string, time_ms: number, node: NodeReport, commit: number, members: Member[],
 *   tolerance: { voters: number, healthy: number, needed: number, can_fail: number }, latency_limits_ms: number[],
 *   history: HistoryEvent[], comparison: { verdict: string, summary: string }?,
 *   comparison_age_ms: number?, severity: string, secrets: string?, permissions?: string[] }} ClusterReport
 * @typedef {{ status: number, code: string, title: string, detail: string, effect: string }} Problem
 * @typedef {Error & { status?: number, problem?: Problem }} RequestError
 * @typedef {Record<string, string | number>} Attributes
 */

const BASE_URL = location.origin + location.pathname.replace(/\/?$/, "/");
/** Clusters below different prefixes of one host have different tokens. */
const TOKEN_KEY = `token ${BASE_URL}`;
/** Longer than the server waits for a proposal or a change of the members. */
const REQUEST_TIMEOUT_MS = 70_000;
/** Values that are older than this are shown with their age. */
const OLD_MS = 3000;
/** The color of each severity. @type {Record<string, string | undefined>} */
const TONES = { ok: "good", warning: "warn", critical: "bad" };

/** @type {((report: ClusterReport) => void)[]} */
const reportCallbacks = [];
/** @type {string?} */
let userToken = null;

/**
 * Calls `callback` with each report from `/v1/cluster`.
 * @param {(report: ClusterReport) => void} callback
 */
function onReport(callback) {
  reportCallbacks.push(callback);
}

/** Returns the area for the program's own content, which appears with the first report. */
function panel() {
  byId("panel").hidden = false;
  return byId("panel");
}

/**
 * Sends `body` as JSON, and returns the parsed answer. Throws a `RequestError`, which has no `problem` if the node has
 * not answered.
 * @param {string} method
 * @param {string} path
 * @param {unknown} [body]
 * @param {Record<string, string>} [headers]
 * @returns {Promise<any>}
 */
async function request(method, path, body, headers, timeoutMs = REQUEST_TIMEOUT_MS) {
  return JSON.parse(await requestText(method, path, body, headers, timeoutMs) || "null");
}

/**
 * Like `request`, but does not parse the answer.
 * @param {string} method
 * @param {string} path
 * @param {unknown} body
 * @param {Record<string, string> | undefined} headers
 * @param {number} timeoutMs
 */
async function requestText(method, path, body, headers, timeoutMs) {
  const json = JSON.stringify(body);
  if (userToken && json?.includes(JSON.stringify(userToken).slice(1, -1))) {
    const problem = { status: 400, code: "invalid", title: "Not sent", detail: "it contains your token", effect: "none" };
    throw Object.assign(new Error(problem.detail), { problem });
  }

  const response = await fetch(BASE_URL + path.replace(/^\//, ""), {
    method,
    body: json,
    headers: {
      ...body !== undefined && { "content-type": "application/json" },
      ...userToken && { authorization: `Bearer ${userToken}` },
      ...headers,
    },
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  });
  if (response.ok) return response.text();
  // Any other error comes from a proxy.
  const isProblem = response.headers.get("content-type")?.startsWith("application/problem+json");
  const problem = isProblem ? await response.json() : undefined;
  const { status } = response;
  throw Object.assign(new Error(problem?.detail ?? `the answer has the status ${status}`), { status, problem });
}

/** @param {string} id */
function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Creates an HTML element. Children that are strings remain text.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes} [attributes]
 * @param {(Node | string)[]} children
 */
function element(tag, attributes, ...children) {
  return fillElement(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {(Node | string)[]} children
 */
function shape(tag, attributes, ...children) {
  return fillElement(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * @template {Element} Target
 * @param {Target} target
 * @param {Attributes | undefined} attributes
 * @param {(Node | string)[]} children
 */
function fillElement(target, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) target.setAttribute(name, String(value));
  target.append(...children);
  return target;
}

/**
 * Gives the element `id` these children. It changes only what differs, so that the focus, selected text and the
 * position of a screen reader remain. A child that has `data-node` is reused only for the same node.
 * @param {string} id
 * @param {(Node | string)[]} children
 */
function show(id, ...children) {
  updateChildren(byId(id), element("div", {}, ...children.filter(child => child !== "")));
}

/**
 * @param {Element} target
 * @param {Element} wanted
 */
function updateChildren(target, wanted) {
  const key = (/** @type {Node} */ node) => node instanceof Element ? node.getAttribute("data-node") : null;
  const children = [...wanted.childNodes], keys = new Set(children.map(key));
  for (const old of [...target.childNodes]) if (!keys.has(key(old))) old.remove();
  children.forEach((child, index) => {
    const old = target.childNodes[index];
    if (!old || key(old) !== key(child)) target.insertBefore(child, old ?? null);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (old instanceof Element && child instanceof Element) {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      updateChildren(old, child);
    } else if (old.nodeValue !== child.nodeValue) old.nodeValue = child.nodeValue;
  });
  while (target.childNodes.length > children.length) target.lastChild?.remove();
}

/** @type {(classes: string, ...children: (Node | string)[]) => HTMLElement} */
const span = (classes, ...children) => element("span", { class: classes }, ...children);

/** @type {(classes: string, ...children: (Node | string)[]) => HTMLElement} */
const cell = (classes, ...children) => element("td", { class: classes }, ...children);

/** @type {(text: string) => HTMLElement} */
const emptyRow = text => element("tr", {}, element("td", { class: "muted", colspan: 3 }, text));

/** @type {(x: number, y: number, classes: string, ...children: (Node | string)[]) => Element} */
const svgText = (x, y, classes, ...children) => shape("text", { x, y, class: classes }, ...children);

/**
 * Returns a number of entries, with a bar on a logarithmic scale that ends at ten million.
 * @param {number?} entries
 * @param {string} tone
 */
function lagBar(entries, tone) {
  if (entries === null) return span("muted", "unknown");
  const filled = shape("rect", { width: `${Math.min(100, Math.log10(entries + 1) / 7 * 100)}%`, height: 6, rx: 3 });
  return span(`lag ${tone}`, shape("svg", { "aria-hidden": "true" }, filled), span("", formatCount(entries)));
}

const COUNT_FORMAT = new Intl.NumberFormat("en");

/** @param {number} count */
function formatCount(count) {
  return COUNT_FORMAT.format(count >= 10 ? Math.round(count) : Math.round(count * 10) / 10);
}

/** @param {number?} ms */
function formatDuration(ms) {
  if (ms === null) return "–";
  if (ms < 1000) return `${Number(ms.toFixed(ms < 1 ? 2 : ms < 10 ? 1 : 0))} ms`;
  if (ms < 120_000) return `${ms < 10_000 ? Number((ms / 1000).toFixed(1)) : Math.floor(ms / 1000)} s`;
  return ms < 7_200_000 ? `${Math.floor(ms / 60_000)} min` : `${Math.floor(ms / 3_600_000)} h`;
}

/** @param {number} ms */
function formatAge(ms) {
  return ms < 1000 ? "0 s" : formatDuration(ms - ms % 1000);
}

/** @param {number?} bytes */
function formatBytes(bytes) {
  if (bytes === null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  return `${formatCount(bytes / 1024 ** power)} ${["bytes", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/** @param {string} text */
function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @param {string} text */
function sentence(text) {
  return capitalize(text).replace(/\.?$/, ".");
}

/** @param {string} id */
function shortId(id) {
  return id.length > 4 ? `…${id.slice(-3)}` : id;
}
