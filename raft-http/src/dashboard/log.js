// The newest commands, the subscribers and the disk.
//
// Invariant: the page reads a sample of the log, at most one short page per second, and less if commands are large.

/**
 * @typedef {{ index: number, term: number, unix_time_ms?: number, command?: unknown, command_base64?: string,
 *   sql?: string, refused: boolean? }} Entry
 */

const LOG_ROWS = 6;
/** More than the rows, because the log also has internal entries. */
const SAMPLED_ENTRIES = 24;
const MAX_LOG_BYTES_PER_SECOND = 100_000;
const MAX_SHOWN_CHARACTERS = 300;
/** A subscriber that is this many entries behind is highlighted. */
const LARGE_LAG = 10_000;

/** @type {{ index: number, term: number, time?: number, text: string, refused: boolean? }[]} */
let shownEntries = [];
/** The cluster and the applied index at the last complete read, and the time and the size of the next one. */
const logReader = { cluster: "", applied: -1, due: 0, count: SAMPLED_ENTRIES, isPaused: false };

/** @param {ClusterReport} report */
async function updateLog({ node: { cluster, leader, applied } }) {
  if (logReader.cluster !== (cluster ?? "")) {
    Object.assign(logReader, { cluster: cluster ?? "", applied: -1 });
    shownEntries = [];
  }
  show("log-note", leader ? "a sample, newest first" : "not updated without a leader");
  if (!leader || logReader.isPaused || applied === logReader.applied || performance.now() < logReader.due) return;
  logReader.due = Infinity;
  let bytes = 0;
  try {
    const path = `v1/log?after=last:${logReader.count}&limit=${logReader.count}&refused=true`;
    const text = await requestText("GET", path, undefined, undefined, POLL_TIMEOUT_MS);
    bytes = text.length;
    /** @type {{ entries: Entry[], up_to_date: boolean }} */
    const page = JSON.parse(text, keepLargeNumbers);
    if (logReader.isPaused) return;
    if (page.up_to_date) logReader.applied = applied;
    // A page of large commands ends before the newest one.
    logReader.count = bytes > MAX_LOG_BYTES_PER_SECOND ? 1 : SAMPLED_ENTRIES;
    const added = page.entries.slice(-LOG_ROWS).filter(entry => !shownEntries.some(it => it.index === entry.index));
    shownEntries.push(...added.map(it =>
      ({ index: it.index, term: it.term, time: it.unix_time_ms, refused: it.refused, text: textOf(it) })));
    shownEntries = shownEntries.sort((a, b) => b.index - a.index).slice(0, LOG_ROWS);
    const rows = shownEntries.map(({ index, term, time, text, refused }) => element("tr", {},
      cell("", formatCount(index)), cell("muted", String(term)), timeCell(time),
      element("td", { class: "mono", title: text }, refused ? span("tag bad", "Refused") : "", text)));
    show("log-rows", ...rows.length ? rows : [emptyRow("No recent commands.")]);
  } catch (/** @type {any} */ error) {
    // The server does not offer its log to this user. After other errors, the verdict names the cause.
    if ([403, 404].includes(error.problem?.status)) {
      logReader.applied = applied;
      show("log-rows", emptyRow(`The log is not shown: ${error.message}`));
    }
  } finally {
    logReader.due = performance.now() + 1000 * Math.max(1, bytes / MAX_LOG_BYTES_PER_SECOND);
  }
}

/**
 * Prevents that the numbers in a command are rounded, in browsers that support it.
 * @param {string} _key
 * @param {unknown} value
 * @param {{ source?: string }} [context]
 */
function keepLargeNumbers(_key, value, context) {
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && context?.source;
  return isRounded ? /** @type {any} */ (JSON).rawJSON(context.source) : value;
}

/**
 * Shows a time in the browser's zone, with the date unless it is today.
 * @param {number} [unixTimeMs]
 */
function timeCell(unixTimeMs) {
  if (unixTimeMs === undefined) return cell("muted", "–");
  const time = new Date(unixTimeMs), isToday = time.toDateString() === new Date().toDateString();
  return element("td", { class: "muted", title: time.toString() },
    isToday ? time.toLocaleTimeString() : time.toLocaleString());
}

/** @param {Entry} entry */
function textOf({ command, command_base64: bytes, sql }) {
  const text = sql ?? (bytes === undefined ? JSON.stringify(command) : `base64 ${bytes}`);
  return text.length > MAX_SHOWN_CHARACTERS ? `${text.slice(0, MAX_SHOWN_CHARACTERS)}…` : text;
}

function toggleLogPause() {
  logReader.isPaused = !logReader.isPaused;
  show("pause", logReader.isPaused ? "Resume" : "Pause");
}

/** @param {ClusterReport} report */
function showStorage({ node }) {
  const age = node.age_ms ?? 0, unlisted = node.subscriber_count - node.subscribers.length;
  show("storage-note", `on node ${node.id}`, age > OLD_MS ? span("warn", `, ${formatAge(age)} ago`) : "");
  const rows = node.subscribers.map(({ name, position, lag }) => element("tr", {},
    element("td", { class: name ? "name" : "name muted", title: name ?? "" }, name ?? "without a name"),
    cell("muted", formatCount(position)), cell("right", lagBar(lag, lag >= LARGE_LAG ? "warn" : ""))));
  if (unlisted > 0) rows.push(element("tr", {}, cell("muted", `and ${formatCount(unlisted)} more`)));
  show("subscriber-rows", ...rows.length ? rows : [emptyRow("No subscribers.")]);
  const size = node.snapshot_bytes === null ? "" : `${formatBytes(node.snapshot_bytes)}, `;
  const facts = {
    "Log": formatBytes(node.log_bytes) + (node.log_age_ms === null ? "" : `, ${formatAge(node.log_age_ms)}`),
    ...node.database_bytes ? { "Database": formatBytes(node.database_bytes) } : {},
    [node.is_checkpoint ? "Checkpoint" : "Snapshot"]: node.snapshot ? `${size}up to ${formatCount(node.snapshot)}` : "none yet",
    "Disk free": formatBytes(node.free_bytes),
  };
  show("disk", ...Object.entries(facts).map(([name, value]) =>
    element("div", {}, element("dt", {}, name), element("dd", {}, value))));
}
