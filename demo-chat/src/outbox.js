// Sends the user's messages, and keeps those that are not in the chat yet across a reload. This follows chat.js.
//
// Invariants:
// - Messages are sent one at a time. All attempts for one have the same proposal id, so it is applied once.
// - A message stays in the outbox until it is in the chat, or the user removes it. A cancelled message stays until it
//   can no longer be committed.
// - The tab's storage has the outbox and the draft, but never a token. A tab with unsent messages asks before it closes.

/* global BASE_URL, userToken, element, request, onReport, reading, chatReport, chatOutbox, chatForm, chatName, chatText,
   chatLog, setText, messageRow, describeChatError */

/**
 * @typedef {object} Outgoing
 * @property {ChatMessage} message
 * @property {string} [proposal] The id of its attempts.
 * @property {boolean} [mayBeApplied] Whether an attempt is in flight, or had an unknown outcome.
 * @property {boolean} [isCancelled] Whether the user wants to withdraw it.
 * @property {string} [failure] Why it waits for the user's decision.
 * @property {number} [index] Its index, once it is committed.
 */
/** @typedef {{row: HTMLElement, status: HTMLElement, buttons: HTMLElement[]}} OutgoingView */

const OUTBOX_KEY = `chat-outbox ${BASE_URL}`;
const OUTBOX_RETRY_MS = 200;

/** Not all messages may be in view. */
const outboxCount = element("p", { id: "chat-count" });
/** The messages, oldest first. @type {Map<Outgoing, OutgoingView>} */
const outbox = new Map();
/** `obstacle` says why messages wait. `token` outlasts "Forget token", so that it is never stored. */
const sending = { session: "", sequence: 0, isRunning: false, obstacle: "", token: "", isSaved: true, hasLeft: false };

/** @param {Outgoing} outgoing */
function isWaiting({ index, failure }) {
  return index === undefined && !failure;
}

/** @param {Outgoing} outgoing */
function describeOutgoing({ index, failure, isCancelled, mayBeApplied }) {
  if (index !== undefined) return isCancelled ? "sent before it could be cancelled" : "sent";
  if (failure) return `${mayBeApplied ? "possibly sent" : "not sent"}: ${failure}`;
  if (isCancelled) return "cancelling: it may still be sent, until the cluster confirms this";
  return sending.obstacle ? `waiting: ${sending.obstacle}` : "sending…";
}

/** Shows and stores the outbox after a change, and sends what waits. */
function updateOutbox() {
  for (const [outgoing, { row, status, buttons: [cancel, again, discard] }] of outbox) {
    const { index, failure, isCancelled } = outgoing;
    if (index !== undefined && index <= reading.index && !isCancelled) {
      removeOutgoing(outgoing);
      continue;
    }
    const isTooLate = index !== undefined && isCancelled;
    setText(status, describeOutgoing(outgoing));
    row.classList.toggle("failed", Boolean(failure || isTooLate));
    cancel.hidden = !isWaiting(outgoing) || Boolean(isCancelled);
    again.hidden = !failure;
    discard.hidden = !failure && !isTooLate;
    setText(discard, isTooLate ? "OK" : "Discard");
  }
  setText(outboxCount, outbox.size > 1 ? `${outbox.size} messages in your outbox` : "");
  saveOutbox();
  if (chatReport && !sending.isRunning) sendWaiting();
}

/** @param {Outgoing} outgoing */
function addOutgoing(outgoing) {
  const button = (/** @type {string} */ label, /** @type {() => unknown} */ act) => {
    const created = element("button", { type: "button" }, label);
    created.onclick = () => {
      act();
      updateOutbox();
      chatText.focus();
    };
    return created;
  };
  const buttons = [
    button("Cancel", () => outgoing.mayBeApplied ? outgoing.isCancelled = true : removeOutgoing(outgoing)),
    button("Try again", () => retry(outgoing)),
    button("Discard", () => removeOutgoing(outgoing)),
  ];

  const status = element("span", { class: "index" });
  const row = messageRow(outgoing.message, status);
  row.append(element("div", { class: "choices" }, ...buttons));
  chatOutbox.append(row);
  outbox.set(outgoing, { row, status, buttons });
}

/** @param {Outgoing} outgoing */
function retry(outgoing) {
  Object.assign(outgoing, { failure: undefined, isCancelled: false });

  // The name may have caused the failure. A message that may be applied must stay the same.
  const from = chatName.value.trim(), shown = outbox.get(outgoing)?.row.querySelector(".from");
  if (!outgoing.mayBeApplied && from && from !== outgoing.message.from && shown) {
    Object.assign(outgoing, { message: { ...outgoing.message, from }, proposal: undefined });
    shown.textContent = from;
  }
}

/** @param {Outgoing} outgoing */
function removeOutgoing(outgoing) {
  outbox.get(outgoing)?.row.remove();
  outbox.delete(outgoing);
}

async function sendWaiting() {
  sending.isRunning = true;
  while (!sending.hasLeft && !document.body.hidden) {
    const next = [...outbox.keys()].find(isWaiting);
    if (!next) break;

    // A message that the node has not received can be cancelled at once. A hidden tab has no current report.
    const hasLeader = chatReport.node.leader || document.hidden;
    sending.obstacle = hasLeader ? await attempt(next) : "the cluster has no leader";
    updateOutbox();
    if (sending.obstacle) await new Promise((resolve) => setTimeout(resolve, OUTBOX_RETRY_MS));
  }
  Object.assign(sending, { isRunning: false, obstacle: "" });
}

/**
 * Takes the next step for a message. Returns why that step must be repeated, or an empty text.
 * @param {Outgoing} outgoing
 */
async function attempt(outgoing) {
  try {
    if (outgoing.isCancelled) await withdraw(outgoing);
    else if (outgoing.proposal || sending.session) await propose(outgoing);
    else sending.session = (await request("POST", "v1/sessions")).session;
    reading.wake();
  } catch (error) {
    const { problem } = /** @type {RequestError} */ (error);
    if (problem && ["session_expired", "other_cluster", "beyond_window", "cancelled"].includes(problem.code)) {
      Object.assign(sending, { session: "", sequence: 0 });
      outgoing.proposal = undefined;
      if (problem.code === "cancelled") outgoing.mayBeApplied = false;
      // A new session cannot recognise an earlier attempt, so the user decides.
      if (outgoing.mayBeApplied) outgoing.failure = describeChatError(error);
    } else if (statusOf(error) < 502) {
      outgoing.failure = describeChatError(error);
    } else {
      return describeChatError(error);
    }
  } finally {
    if (outgoing.isCancelled && !outgoing.mayBeApplied) removeOutgoing(outgoing);
  }
  return "";
}

/** Returns the status of a failed request. No answer counts as a timeout. @param {unknown} error */
function statusOf(error) {
  const { problem, status } = /** @type {RequestError} */ (error);
  return problem?.status ?? status ?? 504;
}

/** @param {Outgoing} outgoing */
async function propose(outgoing) {
  const wasUncertain = outgoing.mayBeApplied;
  outgoing.proposal ??= `${sending.session}.${++sending.sequence}`;
  outgoing.mayBeApplied = true;
  saveOutbox();

  try {
    const headers = { "Raft-Proposal": outgoing.proposal };
    outgoing.index = (await request("POST", "v1/commands", outgoing.message, headers)).index;
  } catch (error) {
    if (statusOf(error) < 500) outgoing.mayBeApplied = wasUncertain;
    throw error;
  }
}

/** @param {Outgoing} outgoing */
async function withdraw(outgoing) {
  if (!outgoing.proposal) {
    outgoing.failure = "it can no longer be cancelled";
    return;
  }
  const { state, index } = await request("DELETE", `v1/proposals/${outgoing.proposal}`);
  if (state === "applied") outgoing.index = index;
  else outgoing.mayBeApplied = false;
}

/** @param {string} text */
function withoutToken(text) {
  return sending.token ? text.replaceAll(sending.token, "(token)") : text;
}

function unsentMessages() {
  return [...outbox.keys()].filter(({ index, isCancelled }) => index === undefined || isCancelled);
}

/** @param {boolean} [isOpen] Whether this page may still send the messages. */
function saveOutbox(isOpen = true) {
  // A page that has left must not overwrite what its successor stores.
  if (sending.hasLeft) return;

  const state = { isOpen, draft: chatText.value, messages: unsentMessages() };
  try {
    const json = JSON.stringify(state, (_, value) => typeof value === "string" ? withoutToken(value) : value);
    sessionStorage.setItem(OUTBOX_KEY, json);
    sending.isSaved = true;
  } catch {
    // The storage is full or forbidden, so the page also asks before it reloads itself.
    sending.isSaved = false;
  }
}

function restoreOutbox() {
  /** @type {{isOpen?: boolean, draft?: string, messages?: Outgoing[]}} */
  const { isOpen, draft = "", messages = [] } = JSON.parse(sessionStorage.getItem(OUTBOX_KEY) ?? "{}");
  chatText.value = draft;
  for (const outgoing of messages) {
    // A duplicated tab starts with a copy of the storage, while the original continues.
    if (isOpen && outgoing.index === undefined) {
      Object.assign(outgoing, { mayBeApplied: true, failure: "this tab was copied or restored" });
    }
    addOutgoing(outgoing);
  }
}

chatName.value = `guest-${Math.floor(100 + Math.random() * 900)}`;
try {
  chatName.value = localStorage.getItem("chat-name") || chatName.value;
  chatForm.addEventListener("submit", () => localStorage.setItem("chat-name", withoutToken(chatName.value)));
  restoreOutbox();
} catch {
  // The browser allows no storage, so the name and the outbox last until the page is closed.
}
chatOutbox.before(outboxCount);
updateOutbox();

chatForm.addEventListener("submit", (event) => {
  event.preventDefault();
  if (chatText.value.trim()) addOutgoing({ message: { from: chatName.value.trim(), text: chatText.value } });
  chatText.value = "";
  chatText.focus();
  updateOutbox();
  for (const list of [chatLog, chatOutbox]) list.scrollTop = list.scrollHeight;
});
chatText.addEventListener("input", () => saveOutbox());
reading.onMessages = () => outbox.size && updateOutbox();
onReport(() => {
  sending.token = userToken ?? sending.token;
  if (!sending.isRunning) sendWaiting();
});

// The body is hidden when the page reloads itself because it has lost a permission.
addEventListener("beforeunload", (event) => {
  const isKept = sending.hasLeft || (document.body.hidden && sending.isSaved);
  if (!isKept && unsentMessages().length) event.preventDefault();
});
addEventListener("pagehide", () => {
  // The next token may belong to someone else.
  for (const outgoing of outbox.keys()) {
    if (document.body.hidden && isWaiting(outgoing)) outgoing.failure = "the page has lost its permission";
  }
  saveOutbox(false);
  sending.hasLeft = true;
});
// After the browser's "Back", the storage can be newer than this page.
addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
