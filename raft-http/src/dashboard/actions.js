// The actions of an administrator: a menu for each member, and a confirmation that shows the result of a dry run.
//
// Invariants:
// - Only the button "Confirm" changes anything, and it sends the request whose dry run is shown, once.
// - Reports never change an open menu or confirmation. Only the loss of the node does, because the figures are then old.

/**
 * @typedef {{ label: string, question: string, consequence: string, method: string, path: string, body?: unknown,
 *   hasNoDryRun?: boolean, isPermanent?: boolean, timeoutMs?: number }} Action
 * @typedef {{ voters: number, healthy: number, can_fail: number }} VoterCounts
 */

const menuDialog = /** @type {HTMLDialogElement} */ (byId("menu"));
const confirmDialog = /** @type {HTMLDialogElement} */ (byId("confirm"));
const confirmButton = /** @type {HTMLButtonElement} */ (byId("proceed"));
const OUTCOME_SHOWN_MS = 8000;

/** @type {Action} */
const COMPARISON = {
  method: "POST", path: "v1/compare", hasNoDryRun: true, timeoutMs: 24 * 3_600_000, label: "Compare the replicas",
  question: "Compare the replicas?",
  consequence: "Each node reads its whole state, which can take minutes. A node that differs from the majority stops serving.",
};

/** The members that the page does not offer to remove, because a panel needs them. @type {Set<string>} */
const neededMembers = new Set();
/** @type {Action | undefined} */
let shownAction;
let outcomeTimer = 0;

/**
 * @param {Member} member
 * @param {ClusterReport} report
 * @returns {Action[]}
 */
function actionsFor({ id, role, votes }, report) {
  const members = { method: "PATCH", path: "v1/members" }, leader = { method: "POST", path: "v1/leader" };
  const pause = "Commands wait briefly, and none is lost.";
  return [
    role === "leader" && {
      ...leader, body: {}, label: "Transfer the leadership away", question: `Let another node lead instead of ${id}?`,
      consequence: pause,
    },
    role === "voter" && {
      ...leader, body: { to: id }, label: "Transfer the leadership here", consequence: pause,
      question: `Transfer the leadership to node ${id}?`,
    },
    !votes && {
      ...members, body: { promote: [id] }, label: "Promote to voter", question: `Promote node ${id}?`,
      consequence: "It votes as soon as its log is up to date.",
    },
    votes && {
      ...members, body: { demote: [id] }, label: "Demote to learner", question: `Demote node ${id}?`,
      consequence: "It still receives the log, but no longer votes.",
    },
    id === report.node.id && {
      method: "POST", path: "v1/node/snapshot", hasNoDryRun: true, label: "Take a snapshot",
      question: `Take a snapshot on node ${id}?`,
      consequence: "The node saves its state. Its log keeps all entries that its settings require.",
    },
    !neededMembers.has(id) && {
      ...members, body: { remove: [id] }, isPermanent: true, label: "Remove from the cluster",
      question: `Remove node ${id}?`,
      consequence: "The node stops, and its id and its data folder cannot be used again."
        + (id === report.node.id ? " It serves this page, so you must then open that of another node." : ""),
    },
  ].filter(action => action !== false);
}

/**
 * @param {Member} member
 * @param {ClusterReport} report
 */
function openMenu(member, report) {
  const buttons = actionsFor(member, report).map(action => {
    const button = element("button", { class: action.isPermanent ? "bad" : "" }, action.label);
    button.onclick = () => {
      menuDialog.close();
      askToConfirm(action, latestReport ?? report);
    };
    return button;
  });
  const close = element("button", { class: "muted" }, "Close");
  close.onclick = () => menuDialog.close();
  show("menu-title", `Node ${member.id}`);
  byId("choices").replaceChildren(...buttons, close);
  menuDialog.showModal();
}

/**
 * @param {Action} action
 * @param {ClusterReport} report
 */
async function askToConfirm(action, { tolerance }) {
  shownAction = action;
  show("question", action.question);
  show("consequence", action.consequence);
  show("effect", element("p", { class: "muted" }, "Checking what would happen…"));
  show("cancel", "Cancel");
  confirmButton.disabled = true;
  confirmButton.className = action.isPermanent ? "primary danger" : "primary";
  confirmButton.onclick = () => perform(action);
  confirmDialog.showModal();
  try {
    const result = action.hasNoDryRun ? {} : await request(action.method, `${action.path}?dry_run=true`, action.body);
    if (shownAction !== action) return;
    // Without a target, the transfer could go to another node than the one shown, if the leader changes meanwhile.
    if (result.leader) action.body = { to: result.leader };
    show("effect", ...describeTolerance(result.before ?? tolerance, result.after ?? tolerance),
      result.summary ? element("p", { class: result.preferred ? "warn" : "" }, result.summary) : "");
    confirmButton.disabled = false;
    if (document.body.classList.contains("stale")) expireConfirmation();
  } catch (error) {
    const text = `${describeError(/** @type {RequestError} */ (error))} Nothing has changed.`;
    if (shownAction === action) show("effect", element("p", { class: "bad" }, text));
  }
}

/** Withdraws a confirmation that still waits for the user, because the page has lost its node. */
function expireConfirmation() {
  if (!confirmDialog.open || confirmButton.disabled) return;
  confirmButton.disabled = true;
  byId("cancel").focus();
  const text = "The page has lost its node, so these figures are old. Close this, and try again when the node is back.";
  byId("effect").prepend(element("p", { class: "bad" }, text));
}

/**
 * @param {VoterCounts} before
 * @param {VoterCounts} after
 */
function describeTolerance(before, after) {
  const voters = `${after.can_fail} voter${after.can_fail === 1 ? "" : "s"} can fail`;
  const falls = after.can_fail < before.can_fail;
  const text = after.can_fail === before.can_fail ? `The tolerance stays the same: ${voters}.`
    : `The tolerance ${falls ? "falls" : "rises"}: ${voters} instead of ${before.can_fail}.`;
  const row = (/** @type {string} */ name, /** @type {VoterCounts} */ counts) => element("tr", {},
    element("th", { scope: "row" }, name),
    ...[counts.voters, counts.healthy, counts.can_fail].map(count => cell("right", ` ${count} `)));
  const titles = ["Voters", "Healthy", "Can fail"].map(title => element("th", { class: "right" }, title));
  return [
    element("p", { class: `strong ${falls || !after.can_fail ? "warn" : "good"}` }, text),
    element("table", {}, element("thead", {}, element("tr", {}, cell(""), ...titles)),
      element("tbody", {}, row("Now", before), row("Afterwards", after))),
  ];
}

/** @param {RequestError} error */
function describeError({ problem }) {
  return problem ? sentence(problem.detail) : "The node has not answered.";
}

/** @param {Action} action */
async function perform(action) {
  confirmButton.disabled = true;
  show("cancel", "Close");
  byId("cancel").focus();
  show("effect", element("p", { class: "muted" }, "In progress. It continues if you close this."));
  const isShown = () => shownAction === action && confirmDialog.open;
  try {
    const { summary } = await request(action.method, action.path, action.body, {}, action.timeoutMs);
    if (isShown()) confirmDialog.close();
    showOutcome(summary);
  } catch (caught) {
    const error = /** @type {RequestError} */ (caught);
    const text = `${describeError(error)} ${error.problem?.effect === "none" ? "Nothing has changed."
      : "The action may have had an effect: check the members before you repeat it."}`;
    if (isShown()) show("effect", element("p", { class: "bad" }, text));
    else showOutcome(text);
  }
}

/** @param {string} text */
function showOutcome(text) {
  show("outcome", text);
  clearTimeout(outcomeTimer);
  outcomeTimer = window.setTimeout(() => show("outcome"), OUTCOME_SHOWN_MS);
}
