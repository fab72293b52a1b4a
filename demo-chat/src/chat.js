// The chat beside the dashboard: its elements, and the messages and events that it shows. outbox.js sends the messages.
// Both use only the public routes.
//
// Invariants:
// - The messages are in log order. None is shown twice, and a note marks every gap, also before the first message.
// - The place of an event depends on when it happened, not on when the page has learned of it.
// - Names and messages are only ever inserted as text.

/** @typedef {{from: string, text: string}} ChatMessage */
/** @typedef {{index: number, term: number, position: string, unix_time_ms?: number, command?: ChatMessage}} ChatEntry */

/** Older rows are removed. */
const CHAT_MAX_ROWS = 500;
/** A longer message is cut. */
const CHAT_MAX_CHARS = 4000;
/** The chat skips ahead if it is more entries behind than this. */
const CHAT_MAX_LAG = 1000;
const CHAT_PAGE_ENTRIES = 100;
const CHAT_RECENT = `last:${CHAT_PAGE_ENTRIES}`;
const CHAT_POLL_MS = 400;
/** A node without a leader ends a stream after 3 s. */
const CHAT_STREAM_MS = 5000;

const chatLog = element("div", { id: "chat", role: "log", "aria-label": "Messages", tabindex: "0" });
const chatStart = element("p", { id: "chat-start", class: "event" });
const chatOutbox = element("div", { id: "chat-outbox", role: "log", "aria-label": "Unsent messages", tabindex: "0" });
const chatStatus = element("p", { id: "chat-status", role: "status" });
const chatName = element("input", {
  id: "chat-name", maxlength: "32", required: "", pattern: ".*\\S.*", title: "A name needs more than spaces", autocomplete: "nickname",
});
const chatText = element("input", {
  id: "chat-text", "aria-label": "Message", placeholder: "Write a message", autocomplete: "off", enterkeyhint: "send",
});
const chatForm = element("form", {},
  element("label", {}, "Your name", chatName), chatText, element("button", { type: "submit" }, "Send"));
const chatBox = element("div", { id: "chat-box" },
  element("div", { class: "chat-head" }, element("h2", {}, "Chat"), element("span", {}, "same order on every node")),
  chatLog, chatOutbox, chatStatus, chatForm);

/** Where the next read begins, the last message, and the applied index that was last read without a leader. */
const CHAT_UNREAD = { after: CHAT_RECENT, index: 0, term: 0, time: 0, applied: 0 };
const reading = { ...CHAT_UNREAD, stream: new AbortController(), wake: () => {}, onMessages: () => {} };
/** @type {ClusterReport} */
let chatReport;
/** The events of the previous report. @type {Set<string>} */
let knownEvents = new Set();
/** Whether the newest row stays in view. It does unless the user has scrolled up. */
let followsChat = true;

function scrollChat() {
  if (followsChat) chatLog.scrollTop = chatLog.scrollHeight;
}

/** @param {HTMLElement} target @param {string} text */
function setText(target, text) {
  // A screen reader would announce the same text again.
  if (target.textContent !== text) target.textContent = text;
}

/**
 * Adds a row after all rows of an earlier term or time. Reports and pages of the log arrive in any order.
 * @param {HTMLElement} row
 * @param {number} term
 * @param {number} time
 */
function addChatRow(row, term, time) {
  Object.assign(row.dataset, { term, time });
  const isLater = (/** @type {HTMLElement} */ { dataset }) =>
    Number(dataset.term) === term ? Number(dataset.time) > time : Number(dataset.term) > term;

  let before = chatLog.lastElementChild;
  while (before instanceof HTMLElement && isLater(before)) before = before.previousElementSibling;
  if (before) before.after(row);
  else chatLog.prepend(row);
}

/** @param {string} text @param {{term: number, time: number}} when @param {string} [tone] */
function addChatNote(text, { term, time }, tone = "") {
  addChatRow(element("p", { class: `event ${tone}` }, text), term, time);
}

/** @param {string} what */
function showOnlyLast(what) {
  setText(chatStart, `Earlier messages are not shown: ${what}`);
  if (!chatStart.isConnected) chatLog.prepend(chatStart);
}

/** Removes the rows beyond the limit, and the events that belong among the messages that are not shown. */
function trimChat() {
  if (chatLog.childElementCount > CHAT_MAX_ROWS) showOnlyLast(`the page keeps ${CHAT_MAX_ROWS} rows`);
  while (chatLog.childElementCount > CHAT_MAX_ROWS) chatStart.nextElementSibling?.remove();
  if (!chatLog.querySelector(".message")) return;
  while (chatStart.nextElementSibling?.matches(".event")) chatStart.nextElementSibling.remove();
}

/** @param {ChatMessage} message @param {HTMLElement} detail */
function messageRow({ from, text }, detail) {
  const shown = text.length > CHAT_MAX_CHARS ? `${text.slice(0, CHAT_MAX_CHARS)}… (cut)` : text;
  return element("div", { class: from === chatName.value.trim() ? "message own" : "message" },
    element("div", {}, element("bdi", { class: "from" }, from), " ", detail),
    element("p", { class: "text", dir: "auto" }, shown));
}

/** @param {ClusterReport["history"]} history */
function showChatEvents(history) {
  const events = new Set();
  for (const { sequence, kind, node, term, cause, time_ms: time } of history) {
    const leads = kind === "election" || kind === "transfer";
    // A restarted node numbers its events again, and learns of old leaders again.
    const key = leads ? `leader ${term}` : `${kind} ${node} ${term} ${sequence}`;
    const isKnown = events.has(key) || knownEvents.has(key);
    events.add(key);
    if (isKnown) continue;

    // A leader precedes the messages of its term.
    if (leads && !chatLog.querySelector(`.leads[data-term="${term}"]`)) {
      addChatNote(`Node ${node} leads term ${term}`, { term, time: -1 }, "leads");
    }
    const when = { term, time };
    if (kind === "connection_lost") addChatNote(`Node ${node} lost`, when, "lost");
    if (kind === "connection_regained") addChatNote(`Node ${node} is back`, when);
    if (kind === "stepped_down") addChatNote(`Node ${node} stepped down`, when, "lost");
    if (kind === "member_changed" && !cause.includes("priority")) addChatNote(cause.replace(/^n/, "N"), when);
  }
  knownEvents = events;
  trimChat();
  scrollChat();
}

/** @param {ChatEntry[]} entries */
function showChatEntries(entries) {
  const lastIndex = entries.at(-1)?.index ?? chatReport.commit;
  if (reading.after === CHAT_RECENT && !reading.index && Math.max(lastIndex, chatReport.commit) > CHAT_PAGE_ENTRIES) {
    showOnlyLast(`the page starts with the last ${CHAT_PAGE_ENTRIES} entries of the log`);
  }

  for (const { index, term, position, command, unix_time_ms: ownTime = 0 } of entries) {
    // A clock that is set back must not change the order.
    const time = Math.max(reading.time, ownTime);
    const detail = element("span", { class: "index" }, `#${index.toLocaleString("en")}`);
    addChatRow(messageRow(command ?? { from: "?", text: "(not a chat message)" }, detail), term, time);
    Object.assign(reading, { after: position, index, term, time });
  }
  trimChat();
  scrollChat();
  reading.onMessages();
}

/** @param {string} why */
function skipChat(why) {
  reading.after = CHAT_RECENT;
  addChatNote(`Skipped messages after #${reading.index.toLocaleString("en")}: ${why}`, reading, "lost");
}

/** Shows the next page of the log. Returns whether another one should follow at once. */
async function readChatPage() {
  /** @type {{entries: ChatEntry[], next: string, up_to_date: boolean}} */
  const page = await request("GET", `v1/log?after=${reading.after}&limit=${CHAT_PAGE_ENTRIES}`);
  showChatEntries(page.entries);
  reading.after = page.next;
  if (page.up_to_date) return false;
  if (chatReport.commit - reading.index <= CHAT_MAX_LAG) return true;
  skipChat("too many to show");
  return false;
}

/**
 * Shows the last messages that the node has applied. Unlike a page of the log, a stream needs no leader.
 * @param {number} applied
 */
async function readChatStream(applied) {
  if (reading.index && reading.after !== CHAT_RECENT && applied - reading.index > CHAT_MAX_LAG) {
    skipChat("too many to show");
  }
  const after = reading.after === CHAT_RECENT ? Math.max(reading.index, applied - CHAT_PAGE_ENTRIES) : reading.after;
  reading.stream = new AbortController();
  const { ok, body } = await fetch(`${BASE_URL}v1/log?after=${after}`, {
    headers: { accept: "text/event-stream", ...userToken && { authorization: `Bearer ${userToken}` } },
    signal: AbortSignal.any([reading.stream.signal, AbortSignal.timeout(CHAT_STREAM_MS)]),
  });
  reading.applied = applied;
  if (!ok || !body) return;

  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    const events = (text + chunk.value).split("\n\n");
    text = events.pop() ?? "";
    const commands = events.flatMap((event) => event.match(/^event: command\ndata: (.*)/)?.[1] ?? []);
    showChatEntries(commands.map((data) => JSON.parse(data)));
  }
}

/** Reads what the node can offer now. Returns whether another read should follow at once. */
async function readChatOnce() {
  const { leader, applied } = chatReport.node;
  if (leader) {
    const hasMore = await readChatPage();
    setText(chatStatus, "");
    return hasMore;
  }

  setText(chatStatus, "No new messages: the cluster has no leader");
  // The stream is aborted when a leader returns, which is no failure.
  if (applied > reading.applied) await readChatStream(applied).catch(() => {});
  return false;
}

async function readChat() {
  // A screen reader should not read out the history.
  chatLog.setAttribute("aria-live", "off");
  for (;;) {
    try {
      if (!document.hidden && (await readChatOnce())) continue;
    } catch (error) {
      const { problem } = /** @type {RequestError} */ (error);
      if (problem?.code === "compacted") {
        skipChat("the node no longer has them");
      } else if (problem?.code === "other_cluster") {
        Object.assign(reading, CHAT_UNREAD);
        chatLog.replaceChildren();
        knownEvents.clear();
        addChatNote("This is a new cluster, so the chat starts again", reading);
      } else {
        setText(chatStatus, `No new messages: ${describeChatError(error)}`);
      }
    }
    scrollChat();
    await new Promise((resolve) => {
      reading.wake = () => resolve(null);
      setTimeout(resolve, CHAT_POLL_MS);
    });
    if (reading.after !== CHAT_RECENT) chatLog.removeAttribute("aria-live");
  }
}

/** @param {unknown} error */
function describeChatError(error) {
  const { problem, status } = /** @type {RequestError} */ (error);
  if (problem?.code === "no_leader") return "the cluster has no leader";
  if (problem?.code === "unauthenticated") return "enter a token";
  // Further sentences advise the programmer.
  if (problem?.code === "too_large") return problem.detail.split(". ")[0];
  return problem?.detail ?? (status && status < 500 ? `a proxy answers with ${status}` : "the node does not answer");
}

chatLog.addEventListener("scroll", () => {
  followsChat = chatLog.scrollHeight - chatLog.scrollTop - chatLog.clientHeight < 120;
});
new ResizeObserver(scrollChat).observe(chatLog);
panel().append(chatBox);
onReport((report) => {
  const isFirst = !chatReport;
  chatReport = report;
  if (report.node.leader) reading.stream.abort();
  showChatEvents(report.history);
  if (!isFirst) return;

  // The panel appears with the first report. After a login, the user may still be typing or pasting a token. On a short
  // screen, the state of the cluster should stay in view.
  if (!userToken) chatText.focus({ preventScroll: true });
  readChat();
});
