// The buttons of `demo-chat demo`, which kill and restart the other nodes. This follows outbox.js.
//
// Invariant: each node keeps its button, so that the focus stays on it when its label changes.

/** @typedef {{id: string, running: boolean, error: string | null}} DemoNode */

const demoButtons = element("div", {});
const demoStatus = element("p", { role: "status" });
const demoBox = element("div", { id: "demo", role: "group", "aria-label": "Processes", hidden: "" },
  element("p", {}, "Kill a node, and keep writing. Node 1 serves this page, so it hands over if it is elected."),
  demoButtons, demoStatus);
const demoState = { report: /** @type {ClusterReport | null} */ (null), requests: 0, isChanging: false, failure: "" };

/**
 * Returns whether a node was removed from the cluster. Before the cluster has formed, the report can lack members.
 * @param {string} id
 */
function isRemoved(id) {
  const members = demoState.report?.members ?? [];
  return members.length > 0 && members.every((member) => member.id !== id);
}

/**
 * Sends a request that returns the nodes, and shows them unless a later request was sent meanwhile.
 * @param {string} method
 * @param {string} path
 */
async function updateDemo(method, path) {
  const number = ++demoState.requests;
  /** @type {{nodes: DemoNode[]}} */
  const { nodes } = await request(method, path);
  if (number !== demoState.requests) return;
  nodes.forEach(({ id, running }, place) => {
    const button = /** @type {HTMLButtonElement} */ (
      demoButtons.children[place] ?? demoButtons.appendChild(element("button", { type: "button" }))
    );
    const leads = running && id === demoState.report?.node.leader;
    // A removed node cannot join again with its old data.
    button.hidden = !running && isRemoved(id);
    const label = leads ? `Kill the leader (node ${id})` : `${running ? "Kill" : "Restart"} node ${id}`;
    setText(button, label);
    button.className = leads ? "kill-leader" : running ? "" : "restart";
    // The second click of a double click would undo the first.
    button.onclick = (event) => event.detail > 1 || controlNode(running ? "DELETE" : "PUT", id);
  });
  setText(demoStatus, demoState.failure || describeDemoNodes(nodes));
  demoBox.hidden = false;
}

/** @param {DemoNode[]} nodes */
function describeDemoNodes(nodes) {
  const notes = nodes.flatMap(({ id, error }) =>
    isRemoved(id) ? `Node ${id} was removed from the cluster.` : error ? `Node ${id}: ${error}.` : []);
  const needsOthers = (demoState.report?.tolerance.needed ?? 0) > 1;
  if (needsOthers && nodes.every(({ id, running }) => !running || isRemoved(id))) {
    notes.push("Node 1 alone is no majority. Restart a node to continue.");
  }
  return notes.join(" ");
}

/** @param {string} method @param {string} id */
async function controlNode(method, id) {
  Object.assign(demoState, { isChanging: true, failure: "" });
  try {
    await updateDemo(method, `v1/demo/nodes/${id}`);
  } catch (error) {
    demoState.failure = `That failed: ${describeChatError(error)}.`;
    setText(demoStatus, demoState.failure);
  }
  demoState.isChanging = false;
}

chatLog.before(demoBox);
onReport((report) => {
  // The demo would end with its node, and could not start again.
  neededMembers.add(report.node.id);
  demoState.report = report;
  // Without the right `admin`, the buttons stay hidden. The page itself reports a lost connection.
  if (!demoState.isChanging) updateDemo("GET", "v1/demo/nodes").catch(() => {});
});
