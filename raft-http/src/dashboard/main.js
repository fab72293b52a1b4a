// Asks the node for reports, shows the verdict, and connects the controls.
//
// Invariants:
// - The page keeps no request open, because a browser has only six connections for all tabs of a host.
// - A hidden tab sends nothing.
// - A page that loses a permission reloads itself. So nothing that it has received remains, also not in a panel.
// - The verdict contains nothing that changes by itself, such as an age, because screen readers announce each change.

/** A report takes at most 400 ms, so a new leader appears within a second. */
const POLL_INTERVAL_MS = 250;
const RETRY_INTERVAL_MS = 1000;
const POLL_TIMEOUT_MS = 3000;
const THEME_KEY = "raft-actor theme";

/** @type {ClusterReport | undefined} */
let latestReport;
/** When that report arrived, on the browser's clock. */
let latestReportTime = 0;

/**
 * Shows the first sentence of the verdict as plain text, and the rest in the color `tone`.
 * @param {string} verdict
 * @param {string} tone
 * @param {string} reason
 */
function showVerdict(verdict, tone, reason) {
  const [, fact = "", meaning = verdict] = verdict.match(/^(.*?[.:] )(.*)$/) ?? [];
  show("verdict", span("", fact), span(tone, meaning));
  show("reason", reason);
  if (document.title !== `${verdict} · raft-actor`) document.title = `${verdict} · raft-actor`;
}

/**
 * Says in one sentence what the node needs, above its full explanation, which is folded away.
 * @param {string?} details Why the node has no leader, or null to hide the advice.
 * @param {number} shortfall How many more voters a majority needs.
 */
function showAdvice(details, shortfall) {
  byId("advice").hidden = !details;
  if (!details) return;
  const voters = shortfall === 1 ? "one more voter" : `${shortfall} more voters`;
  show("advice-summary", shortfall > 0 ? `This node cannot commit commands until it reaches ${voters}.`
    : "This node cannot commit commands, because it has no leader.");
  show("advice-details", sentence(details));
}

/**
 * Shows the warnings of all members. Members with the same warning share a line.
 * @param {ClusterReport} report
 */
function showWarnings({ node, members }) {
  const others = members.filter(member => member.id !== node.id);
  const warnings = [{ id: node.id, warnings: node.warning_details }, ...others]
    .sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }))
    .flatMap(({ id, warnings }) => (warnings ?? []).map(warning => ({ id, ...warning })));
  const nameNodes = (/** @type {{ id: string }[]} */ all) => `node${all.length > 1 ? "s" : ""} ${all.map(it => it.id).join(", ")}`;

  const lines = [];
  for (const text of new Set(warnings.map(it => it.text))) {
    const same = warnings.filter(it => it.text === text), [{ kind, urgency }] = same;
    lines.push(element("li", {}, element("strong", {}, `${kind} on ${nameNodes(same)} (urgency: ${urgency}) `), sentence(text)));
  }

  const unknown = others.filter(member => !member.warnings && member.state !== "unreachable");
  if (unknown.length > 0) {
    lines.push(element("li", {}, `The warnings of ${nameNodes(unknown)} are unknown. A node shows them on its own page.`));
  }
  show("warnings", ...lines);
}

/** @param {ClusterReport} report */
function showReport(report) {
  const { node, tolerance, comparison, severity } = report;
  showVerdict(report.verdict, TONES[severity] ?? "warn", report.reason);
  show("secrets", report.secrets ? `Secret: ${report.secrets}` : "");
  const tone = comparison?.verdict === "equal" ? "muted" : "warn";
  const age = report.comparison_age_ms === null ? "" : `, ${formatAge(report.comparison_age_ms)} ago`;
  show("comparison", comparison ? span(tone, `Last comparison${age}: ${comparison.summary}`) : "");
  show("connection", span("dot good", `Live from node ${node.id}`));
  const name = `${node.cluster_name ?? "cluster"} `;
  show("cluster", ...node.cluster ? [name, span("mono", node.cluster.slice(0, 8))] : []);
  // An ordinary election ends before anyone could read the advice.
  showAdvice(severity === "critical" ? node.missing_leader : null, tolerance.needed - tolerance.healthy);
  document.body.className = "live";
  byId("login").hidden = true;
  for (const showPart of [showWarnings, showVoters, showDiagram, showTimeline, showStorage]) showPart(report);
  const isAdmin = report.permissions?.includes("admin") ?? false;
  showMembers(report, isAdmin);
  byId("compare").hidden = !isAdmin;
}

/** @param {RequestError} error */
function showFailure({ problem }) {
  const name = latestReport ? `node ${latestReport.node.id}` : "its node";
  const age = formatAge(Date.now() - latestReportTime);
  const old = latestReport ? ` The values below are ${age} old.` : "";
  const needsToken = problem?.code === "unauthenticated" || problem?.code === "forbidden" && userToken !== null;
  let connection = latestReport ? `Lost ${name} · ${age} ago` : "Not connected";
  if (needsToken) {
    connection = "Needs a token";
    const reason = userToken ? "The token was refused. Enter one" : "Enter a token";
    showVerdict("This node needs a token.", "warn", `${reason} that has the permission \`read\`.`);
  } else if (problem?.code === "starting") {
    showVerdict("The node is starting.", "warn", `It is opening its log or joining its cluster. If this lasts, see its log.${old}`);
  } else {
    const cause = problem ? sentence(problem.detail) : "The cluster may still be working.";
    const verdict = problem?.status === 403 ? "The node refuses this page." : `This page has lost ${name}.`;
    showVerdict(verdict, "bad", `${cause}${old} The page tries again every second.`);
  }
  show("connection", span("dot bad", connection));
  document.body.className = latestReport ? "stale" : "";
  expireConfirmation();
  // An open form stays while the node restarts, because the user may be typing.
  if (needsToken && byId("login").hidden) {
    byId("login").hidden = false;
    byId("token").focus();
  }
}

/** Removes all data from the screen at once, and then from the memory. */
function startAgain() {
  document.body.hidden = true;
  location.reload();
}

/** @param {ClusterReport} report */
function hasLostPermission({ permissions }) {
  return permissions && latestReport?.permissions?.some(permission => !permissions.includes(permission));
}

/** @param {string?} token */
function setToken(token) {
  userToken = token;
  byId("change-token").hidden = !token;
  withStorage(storage => token ? storage.setItem(TOKEN_KEY, token) : storage.removeItem(TOKEN_KEY));
}

/**
 * @param {(storage: Storage) => void} use
 * @param {"sessionStorage" | "localStorage"} [name]
 */
function withStorage(use, name = "sessionStorage") {
  try {
    use(window[name]);
  } catch {
    // The browser allows no storage, so a token and a theme last until the page is reloaded.
  }
}

async function poll() {
  if (document.hidden) return document.addEventListener("visibilitychange", poll, { once: true });
  /** @type {ClusterReport} */
  let report;
  try {
    report = await request("GET", "v1/cluster", undefined, {}, POLL_TIMEOUT_MS);
  } catch (caught) {
    const error = /** @type {RequestError} */ (caught);
    if (latestReport && (error.status === 401 || error.status === 403)) return startAgain();
    setTimeout(poll, RETRY_INTERVAL_MS);
    return showFailure(error);
  }
  if (hasLostPermission(report)) return startAgain();
  setTimeout(poll, POLL_INTERVAL_MS);
  [latestReport, latestReportTime] = [report, Date.now()];
  for (const callback of [recordSample, showReport, updateLog, ...reportCallbacks]) callback(report);
}

byId("login").onsubmit = event => {
  event.preventDefault();
  const input = /** @type {HTMLInputElement} */ (byId("token"));
  setToken(input.value.trim());
  input.value = "";
};
byId("change-token").onclick = () => {
  setToken(null);
  startAgain();
};
byId("theme").onclick = () => {
  const style = document.documentElement.style;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
  withStorage(storage => storage.setItem(THEME_KEY, style.colorScheme), "localStorage");
};
byId("compare").onclick = () => latestReport && askToConfirm({ ...COMPARISON }, latestReport);
byId("pause").onclick = toggleLogPause;
byId("cancel").onclick = () => confirmDialog.close();
byId("members").onclick = ({ target }) => {
  const id = target instanceof HTMLButtonElement && target.closest("tr")?.dataset.node;
  const member = latestReport?.members.find(member => member.id === id);
  if (member && latestReport) openMenu(member, latestReport);
};
menuDialog.onclick = ({ target }) => target === menuDialog && menuDialog.close();
addEventListener("resize", () => latestReport && showTimeline(latestReport));

withStorage(storage => document.documentElement.style.colorScheme = storage.getItem(THEME_KEY) ?? "", "localStorage");
withStorage(storage => setToken(storage.getItem(TOKEN_KEY)));
poll();
