// The chat's client. When its connection ends, it continues on the next node, after the last line that it has.
//
// Invariants:
// - A draft keeps its id when it is sent again, so the room adds it only once.
// - Users' text enters the page only as text nodes.

/**
 * @typedef {{ cluster: string, after: number }} Bookmark
 * @typedef {{ number: number, name: string, id: number, text: string }} Line
 * @typedef {{ type: "lines", from: Bookmark, lines: Line[] }
 *   | { type: "accepted", id: number }
 *   | { type: "refused", id: number, problem: { reason: string } }} ChatEvent
 */

/** More rows than the room has lines, so that a notice about missed lines stays in the page. */
const MAX_ROWS = 2000;
const MAX_DRAFTS = 100;
const RECONNECT_DELAY_MS = 500;
/** A node sends a heartbeat every 2 s. */
const SILENCE_TIMEOUT_MS = 10_000;

const input = /** @type {HTMLInputElement} */ (byId("input"));
const author = { name: "", key: loadKey() };
const hosts = [location.host];
/** @type {Map<number, string>} The texts that no node has confirmed yet, by id. */
const drafts = new Map();
/** @type {Bookmark} */
let bookmark = { cluster: "", after: 0 };
/** @type {WebSocket | undefined} The current socket, once it has delivered its first event. */
let readySocket;

/** @param {string} id */
function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/** @param {string} tag @param {(string | Node)[]} children */
function element(tag, ...children) {
  const created = document.createElement(tag);
  created.append(...children);
  return created;
}

/** Returns the secret that proves which names belong to this browser. */
function loadKey() {
  const key = localStorage.getItem("key") ?? crypto.getRandomValues(new Uint32Array(4)).join("-");
  localStorage.setItem("key", key);
  return key;
}

/** @param {HTMLElement} row */
function showRow(row) {
  const lines = byId("lines");
  const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 100;

  lines.append(row);
  if (lines.childElementCount > MAX_ROWS) lines.firstElementChild?.remove();
  if (isAtEnd) lines.scrollTop = lines.scrollHeight;
}

/** @param {string} text */
function showNotice(text) {
  const row = element("p", text);
  row.className = "notice";
  showRow(row);
}

function showDrafts() {
  const rows = [...drafts.values()].map((text) => element("p", `Sending: ${text}`));
  byId("drafts").replaceChildren(...rows);
}

/** @param {Bookmark} from @param {Line[]} lines */
function receiveLines(from, lines) {
  const isFirstEvent = bookmark.cluster === "";
  if (!isFirstEvent && from.after < bookmark.after) {
    byId("lines").replaceChildren();
    showNotice("The chat was reset.");
  }

  const missed = lines.length > 0 ? lines[0].number - from.after - 1 : 0;
  if (!isFirstEvent && missed > 0) {
    showNotice(`Lines that are no longer stored: ${missed}`);
    // The drafts may be among those lines, and the room would not recognise them again.
    if (drafts.size > 0) byId("error").textContent = `Possibly not sent: ${[...drafts.values()].join(" / ")}`;
    drafts.clear();
  }

  for (const line of lines) {
    showRow(element("p", element("b", line.name), " ", element("bdi", line.text)));
    if (line.name === author.name) drafts.delete(line.id);
  }
  bookmark = { cluster: from.cluster, after: lines.at(-1)?.number ?? from.after };
}

/** @param {ChatEvent} event */
function receive(event) {
  if (event.type === "lines") {
    receiveLines(event.from, event.lines);
  } else {
    if (event.type === "refused") showNotice(`Not sent, because ${event.problem.reason}: ${drafts.get(event.id) ?? ""}`);
    drafts.delete(event.id);
  }
  showDrafts();
}

/** @param {number} id @param {string} text */
function send(id, text) {
  readySocket?.send(JSON.stringify({ author, draft: { id, text } }));
}

/** @param {number} attempt */
function connect(attempt) {
  const host = hosts[attempt % hosts.length];
  const scheme = location.protocol === "https:" ? "wss" : "ws";
  const socket = new WebSocket(`${scheme}://${host}/socket?cluster=${bookmark.cluster}&after=${bookmark.after}`);
  let silence = setTimeout(reconnect, SILENCE_TIMEOUT_MS);

  function reconnect() {
    clearTimeout(silence);
    socket.onclose = null;
    socket.close();
    readySocket = undefined;

    byId("status").textContent = "Reconnecting…";
    setTimeout(() => connect(attempt + 1), RECONNECT_DELAY_MS);
  }

  socket.onclose = reconnect;
  socket.onmessage = (message) => {
    clearTimeout(silence);
    silence = setTimeout(reconnect, SILENCE_TIMEOUT_MS);
    receive(JSON.parse(message.data));

    if (!readySocket) {
      readySocket = socket;
      byId("status").textContent = `Connected to ${host}`;
      for (const [id, text] of drafts) send(id, text);
    }
  };
}

/** @param {string} name */
async function claimName(name) {
  const response = await fetch("names", {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ name, key: author.key }),
  });
  if (!response.ok) {
    const problem = await response.json();
    throw new Error(problem.reason ?? problem.detail);
  }

  author.name = name;
  byId("label").textContent = name;
}

/** @param {string} text */
function addDraft(text) {
  if (drafts.size >= MAX_DRAFTS) throw new Error("too many lines are waiting for a connection");

  const id = Math.floor(Math.random() * Number.MAX_SAFE_INTEGER);
  drafts.set(id, text);
  send(id, text);
  showDrafts();
}

byId("form").onsubmit = async (event) => {
  event.preventDefault();
  // Half of a surrogate pair is not valid Unicode. Every node would close the socket because of it.
  const text = input.value.replace(/\p{Surrogate}/gu, "\uFFFD");

  try {
    if (author.name) addDraft(text);
    else await claimName(text.trim().toLowerCase());
    input.value = "";
    byId("error").textContent = "";
  } catch (error) {
    byId("error").textContent = String(error);
  }
};

connect(0);
const fallbacks = await fetch("fallbacks");
hosts.push(...(await fallbacks.json()));
