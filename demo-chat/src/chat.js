// The chat beside the dashboard. It uses only the public routes, and the functions that the page offers to a panel.
//
// Invariants:
// - The messages are in log order. None is shown twice, and a note marks every gap.
// - Own messages are sent one at a time. All attempts for one have the same proposal id, so it is applied once.
// - Names and messages are only ever inserted as text.

/** @typedef {{from: string, text: string}} ChatMessage */
/** @typedef {{index: number, term: number, command?: ChatMessage}} ChatEntry */
/**
 * An own message that is not in the chat yet.
 * @typedef {object} Outgoing
 * @property {ChatMessage} message
 * @property {HTMLElement} row
 * @property {HTMLElement} status
 * @property {string} [proposal] The id of its attempts.
 * @property {boolean} [mayBeApplied] Whether an attempt had an unknown outcome.
 * @property {number} [index] Its index, once it is committed.
 */

/** Older rows are removed. */
const CHAT_MAX_ROWS = 500;
/** A longer message is cut. */
const CHAT_MAX_CHARS = 4000;
/** The chat skips ahead if it is more entries behind than this. */
const CHAT_MAX_LAG = 1000;
const CHAT_PAGE_ENTRIES = 100;
const CHAT_RECENT = `last:${CHAT_PAGE_ENTRIES}`;
const CHAT_POLL_MS = 400;

const chatLog = element("div", { id: "chat", role: "log", "aria-label": "Messages", tabindex: "0" });
const chatOutbox = element("div", { id: "chat-outbox", role: "log", "aria-label": "Unsent messages", tabindex: "0" });
const chatStatus = element("p", { id: "chat-status", role: "status" });
const chatName = element("input", { id: "chat-name", maxlength: "32", required: "", autocomplete: "nickname" });
const chatText = element("input", {
  id: "chat-text", "aria-label": "Message", placeholder: "Write a message", autocomplete: "off", enterkeyhint: "send",
});
const chatForm = element("form", {},
  element("label", {}, "Your name", chatName), chatText, element("button", { type: "submit" }, "Send"));
const chatBox = element("div", { id: "chat-box" },
  element("div", { class: "chat-head" }, element("h2", {}, "Chat"), element("span", {}, "same order on every node")),
  chatLog, chatOutbox, chatStatus, chatForm);

const reading = { after: CHAT_RECENT, index: 0, term: 0, commit: 0, wake: () => {} };
/** @type {{session: string, sequence: number, queue: Promise<void>, outgoing: Set<Outgoing>}} */
const sending = { session: "", sequence: 0, queue: Promise.resolve(), outgoing: new Set() };
/** The events of the previous report, or null before the first one. @type {Set<string> | null} */
let knownEvents = null;
/** Whether the newest row stays in view. It does unless the user has scrolled up. */
let followsChat = true;
let wasChatShown = false;

function scrollChat() {
  if (followsChat) chatLog.scrollTop = chatLog.scrollHeight;
}

/**
 * Adds a row after all rows of the same or an earlier term. Reports and pages of the log arrive in any order.
 * @param {HTMLElement} row
 * @param {number} term
 */
function addChatRow(row, term) {
  row.dataset.term = String(term);
  let before = chatLog.lastElementChild;
  while (before instanceof HTMLElement && Number(before.dataset.term) > term) before = before.previousElementSibling;
  if (before) before.after(row);
  else chatLog.prepend(row);
  if (chatLog.childElementCount > CHAT_MAX_ROWS) chatLog.firstElementChild?.remove();
}

/** @param {string} text @param {number} term @param {string} [tone] */
function addChatNote(text, term, tone = "") {
  addChatRow(element("p", { class: `event ${tone}` }, text), term);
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
  for (const { sequence, kind, node, term, cause } of history) {
    const leads = kind === "election" || kind === "transfer";
    // A restarted node numbers its events again, and learns of old leaders again.
    const key = leads ? `leader ${term}` : `${kind} ${node} ${term} ${sequence}`;
    const isKnown = events.has(key) || knownEvents?.has(key);
    events.add(key);
    if (isKnown) continue;
    if (leads) {
      // A leader precedes the messages of its term.
      if (chatLog.querySelector(`[data-term="${term - 0.5}"]`)) continue;
      addChatNote(`Node ${node} leads term ${term}`, term - 0.5, "leads");
    } else if (knownEvents) {
      // The place of other events within their term is known only while they are new.
      if (kind === "connection_lost") addChatNote(`Node ${node} lost`, term, "lost");
      if (kind === "connection_regained") addChatNote(`Node ${node} is back`, term);
      if (kind === "stepped_down") addChatNote(`Node ${node} stepped down`, term, "lost");
      if (kind === "member_changed" && !cause.includes("priority")) addChatNote(cause.replace(/^n/, "N"), term);
    }
  }
  knownEvents = events;
  scrollChat();
}

/** @param {string} why */
function skipChat(why) {
  reading.after = CHAT_RECENT;
  addChatNote(`Skipped messages after #${reading.index.toLocaleString("en")}: ${why}`, reading.term, "lost");
}

/** Shows the next page of the log. Returns whether another one should follow at once. */
async function readChatPage() {
  /** @type {{entries: ChatEntry[], next: string, up_to_date: boolean}} */
  const page = await request("GET", `v1/log?after=${reading.after}&limit=${CHAT_PAGE_ENTRIES}`);
  for (const { index, term, command } of page.entries) {
    const detail = element("span", { class: "index" }, `#${index.toLocaleString("en")}`);
    addChatRow(messageRow(command ?? { from: "?", text: "(not a chat message)" }, detail), term);
    Object.assign(reading, { index, term });
  }
  reading.after = page.next;
  removeDelivered();
  if (page.up_to_date) return false;
  if (reading.commit - reading.index <= CHAT_MAX_LAG) return true;
  skipChat("too many to show");
  return false;
}

async function readChat() {
  // A screen reader should not read out the history.
  chatLog.setAttribute("aria-live", "off");
  for (;;) {
    let hasMore = false;
    try {
      hasMore = !document.hidden && (await readChatPage());
      if (chatStatus.textContent) chatStatus.textContent = "";
    } catch (error) {
      const { problem } = /** @type {RequestError} */ (error);
      if (problem?.code === "compacted") {
        skipChat("the node no longer has them");
      } else if (problem?.code === "other_cluster") {
        Object.assign(reading, { after: CHAT_RECENT, index: 0, term: 0, commit: 0 });
        chatLog.replaceChildren();
        knownEvents = null;
        addChatNote("This is a new cluster, so the chat starts again", 0);
      } else {
        const text = `No new messages: ${describeChatError(error)}`;
        if (chatStatus.textContent !== text) chatStatus.textContent = text;
      }
    }
    scrollChat();
    if (hasMore) continue;
    await new Promise((resolve) => {
      reading.wake = () => resolve(null);
      setTimeout(resolve, CHAT_POLL_MS);
    });
    if (reading.after !== CHAT_RECENT) chatLog.removeAttribute("aria-live");
  }
}

/** @param {unknown} error */
function describeChatError(error) {
  const { problem } = /** @type {RequestError} */ (error);
  if (problem?.code === "no_leader") return "the cluster has no leader";
  if (problem?.code === "unauthenticated") return "enter a token";
  return problem?.detail ?? "the node does not answer";
}

/** @param {Outgoing} outgoing */
function removeOutgoing(outgoing) {
  sending.outgoing.delete(outgoing);
  outgoing.row.remove();
}

function removeDelivered() {
  for (const outgoing of sending.outgoing) {
    if (outgoing.index !== undefined && outgoing.index <= reading.index) removeOutgoing(outgoing);
  }
}

/**
 * Sends a message until it is committed, or throws an error that another attempt would not change.
 * @param {Outgoing} outgoing
 */
async function deliver(outgoing) {
  for (;;) {
    try {
      if (!outgoing.proposal) {
        sending.session ||= (await request("POST", "v1/sessions")).session;
        outgoing.proposal = `${sending.session}.${++sending.sequence}`;
      }
      const headers = { "Raft-Proposal": outgoing.proposal };
      outgoing.index = (await request("POST", "v1/commands", outgoing.message, headers)).index;
      return;
    } catch (error) {
      const { problem } = /** @type {RequestError} */ (error);
      if (problem && ["session_expired", "other_cluster", "beyond_window"].includes(problem.code)) {
        Object.assign(sending, { session: "", sequence: 0 });
        outgoing.proposal = undefined;
        // A new session cannot recognise an earlier attempt, so the user decides.
        if (outgoing.mayBeApplied) throw error;
      } else if (problem && problem.status < 502) {
        throw error;
      } else {
        outgoing.mayBeApplied ||= Boolean(outgoing.proposal) && problem?.effect !== "none";
        const text = `waiting: ${describeChatError(error)}`;
        if (outgoing.status.textContent !== text) outgoing.status.textContent = text;
      }
      await new Promise((resolve) => setTimeout(resolve, CHAT_POLL_MS));
    }
  }
}

/** @param {Outgoing} outgoing @param {unknown} error */
function showUnsent(outgoing, error) {
  const { row, status, message, mayBeApplied, proposal } = outgoing;
  row.classList.add("failed");
  status.textContent = `${mayBeApplied ? "possibly sent" : "not sent"}: ${describeChatError(error)}`;
  const again = element("button", { type: "button" }, "Try again");
  const discard = element("button", { type: "button" }, "Discard");
  for (const button of [again, discard]) {
    button.addEventListener("click", () => {
      removeOutgoing(outgoing);
      if (button === again) sendChat(message.text, mayBeApplied && proposal ? { message, mayBeApplied, proposal } : {});
      chatText.focus();
    });
  }
  row.append(element("div", {}, again, " ", discard));
  chatOutbox.scrollTop = chatOutbox.scrollHeight;
}

/** @param {string} text @param {Partial<Outgoing>} [earlier] What an earlier attempt has left open. */
function sendChat(text, earlier = {}) {
  const message = earlier.message ?? { from: chatName.value.trim(), text };
  const status = element("span", { class: "index" }, "sending…");
  /** @type {Outgoing} */
  const outgoing = { ...earlier, message, status, row: messageRow(message, status) };
  sending.outgoing.add(outgoing);
  chatOutbox.append(outgoing.row);
  chatOutbox.scrollTop = chatOutbox.scrollHeight;
  followsChat = true;
  sending.queue = sending.queue.then(() => deliver(outgoing)).then(() => {
    status.textContent = "sent";
    removeDelivered();
    reading.wake();
  }, (error) => showUnsent(outgoing, error));
}

chatName.value = `guest-${Math.floor(100 + Math.random() * 900)}`;
try {
  chatName.value = localStorage.getItem("chat-name") || chatName.value;
  chatForm.addEventListener("submit", () => localStorage.setItem("chat-name", chatName.value));
} catch {
  // The browser allows no storage, so the name lasts until the page is closed.
}
chatForm.addEventListener("submit", (event) => {
  event.preventDefault();
  if (chatText.value.trim()) sendChat(chatText.value);
  chatText.value = "";
  chatText.focus();
});
chatLog.addEventListener("scroll", () => {
  followsChat = chatLog.scrollHeight - chatLog.scrollTop - chatLog.clientHeight < 120;
});
new ResizeObserver(scrollChat).observe(chatLog);
panel().append(chatBox);
onReport((report) => {
  // The panel appears with the first report. After a login, the user may still be typing or pasting a token. On a narrow
  // screen, the box is below the state of the cluster, which should stay in view.
  if (!wasChatShown && !userToken) chatText.focus({ preventScroll: true });
  wasChatShown = true;

  reading.commit = report.commit;
  showChatEvents(report.history);
});
readChat();
