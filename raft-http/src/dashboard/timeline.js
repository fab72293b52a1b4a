// Leadership, commits per second and latency on one time axis.
//
// Invariants:
// - All times are on the clock of the node, so the browser's clock can be wrong.
// - Rates are differences between reports. Where the page received none, the lines have a gap.
// - A latency is the upper limit of a bucket of the nodes' histograms, and is never interpolated.

/**
 * @typedef {{ time: number, rate: number?, latencies: number[] }} Sample
 * @typedef {{ node: string, from: number, to: number, classes: string, text: string }} Period
 * @typedef {{ width: number, left: number, right: number, isNarrow: boolean, x: (time: number) => number }} Axis
 */

const TIMELINE_MS = 300_000;
/** The axis grows from this length to five minutes, so that the first minute of a cluster is easy to read. */
const MIN_TIMELINE_MS = 30_000;
const SAMPLE_MS = 1000;
const MAX_SAMPLE_MS = 4000;
/** The latency beside the chart covers this time. */
const RECENT_MS = 10_000;
const MAX_LANES = 8;
const CHART_HEIGHT = 56;

/** @type {Sample[]} */
let samples = [];
/** @type {ClusterReport | undefined} */
let sampledReport;
/**
 * When this page saw each term's leader. It completes the history, which a node loses when it restarts.
 * @type {Map<number, { node: string, from: number, to: number }>}
 */
const seenTerms = new Map();

/** @param {ClusterReport} report */
function recordSample(report) {
  const { time_ms: time, node: { leader, term, cluster } } = report;
  if (sampledReport && (sampledReport.node.cluster !== cluster || time < sampledReport.time_ms)) {
    [samples, sampledReport] = [[], undefined];
    seenTerms.clear();
  }
  if (leader) seenTerms.set(term, { node: leader, from: seenTerms.get(term)?.from ?? time, to: time });
  for (const [old, { to }] of seenTerms) if (to < time - TIMELINE_MS) seenTerms.delete(old);

  const before = sampledReport ??= report, elapsed = time - before.time_ms, commits = report.commit - before.commit;
  if (elapsed < SAMPLE_MS) return;
  // A node that was cut off learns of many commits at once.
  const wasCutOff = before.tolerance.healthy < Math.max(1, before.tolerance.needed) && commits > 0;
  const isKnown = elapsed <= MAX_SAMPLE_MS && commits >= 0 && !wasCutOff;
  const increases = report.members.flatMap(({ id, latency_counts: counts }) => {
    const old = before.members.find(member => member.id === id);
    if (old?.latency_counts.length !== counts.length || Math.max(elapsed, old.age_ms ?? 0) > MAX_SAMPLE_MS) return [];
    const increase = counts.map((count, index) => count - old.latency_counts[index]);
    return increase.some(count => count < 0) ? [] : [increase];
  });
  samples = samples.filter(sample => sample.time > time - TIMELINE_MS);
  samples.push({ time, rate: isKnown ? commits * 1000 / elapsed : null, latencies: addCounts(increases) });
  sampledReport = report;
}

/** @param {number[][]} lists */
function addCounts(lists) {
  return lists.reduce((sum, list) => list.length ? list.map((count, index) => count + (sum[index] ?? 0)) : sum, []);
}

/**
 * Returns the time within which `share` of the proposals were committed, or null if there were none.
 * @param {number[]} counts
 * @param {number[]} limits
 * @param {number} share
 */
function latencyLimit(counts, limits, share) {
  const total = counts.at(-1);
  return total ? limits[counts.findIndex(count => count >= total * share)] ?? Infinity : null;
}

/** @param {HistoryEvent} event */
function isElection({ kind }) {
  return kind === "election" || kind === "transfer";
}

/**
 * Returns when the previous leader was lost. The cause of an election happened then, and the election can be much later.
 * @param {HistoryEvent} election
 */
function outageStart({ time_ms: time, duration_ms: duration }) {
  return time - (duration ?? 0);
}

/**
 * Returns when each node led, was unreachable or received a snapshot.
 * @param {ClusterReport} report
 * @returns {Period[]}
 */
function periodsOf({ history, members, node: own, time_ms: now }) {
  const elections = history.filter(isElection), terms = new Map(seenTerms);
  for (const { term, node, time_ms: from } of elections) {
    terms.set(term, { node, from, to: terms.get(term)?.to ?? from });
  }
  const periods = [...terms].sort(([a], [b]) => a - b).map(([term, { node, from, to }], index, all) => {
    const isCurrent = term === own.term && node === own.leader;
    const next = elections.find(event => event.term === all[index + 1]?.[0]);
    const ending = history.findLast(event =>
      event.node === node && event.term === term && ["stepped_down", "connection_lost"].includes(event.kind));
    const lost = next && next.duration_ms !== null ? outageStart(next) : ending?.time_ms ?? to;
    const classes = isCurrent ? "leads" : "led";
    return { node, from, to: isCurrent ? now : Math.max(from, lost), classes, text: `Leader, term ${term}` };
  });
  for (const { kind, node, time_ms: to, duration_ms: duration } of history) {
    const period = { node, from: to - (duration ?? 0), to };
    if (kind === "connection_regained") periods.push({ ...period, classes: "bad", text: "Unreachable" });
    if (kind === "snapshot_installed") periods.push({ ...period, classes: "warn", text: "Snapshot" });
  }
  for (const { id: node, state, unreachable_ms: duration } of members) {
    if (state !== "unreachable") continue;
    periods.push({ node, from: now - (duration ?? 0), to: now, classes: "bad", text: "Unreachable" });
  }
  return periods.filter(period => period.to > now - TIMELINE_MS);
}

/** @param {ClusterReport} report */
function showTimeline(report) {
  const width = byId("timeline").clientWidth, isNarrow = width < 560, now = report.time_ms;
  const left = isNarrow ? 84 : 140, right = width - (isNarrow ? 2 : 52);
  const elections = report.history.filter(event => isElection(event) && event.time_ms > now - TIMELINE_MS);
  const periods = periodsOf(report);
  const oldest = Math.min(samples[0]?.time ?? now, ...periods.map(period => period.from), ...elections.map(outageStart));
  const length = Math.min(TIMELINE_MS, Math.max(MIN_TIMELINE_MS, now - oldest));
  const x = (/** @type {number} */ time) =>
    Math.round(10 * Math.max(left, right - (right - left) * (now - time) / length)) / 10;
  const axis = { width, left, right, isNarrow, x };

  const labels = drawElectionLabels(axis, elections);
  const lanes = drawLanes(axis, labels.bottom + 14, report.members, periods);
  const bottom = lanes.bottom + 2 * CHART_HEIGHT + 22;
  const marks = elections.map(event => shape("path", {
    class: "mark election", d: `M${x(outageStart(event))} ${labels.tops.get(event) ?? labels.bottom}V${bottom}`,
  }));
  const ticks = drawTicks(axis, bottom + 14, now, length);
  const summary = "A chart of leaders, commits per second and latency. The list of events follows.";
  show("timeline", shape("svg", { width, height: bottom + 24, role: "group", "aria-label": summary },
    ...[marks, labels.parts, lanes.parts, drawRate(axis, lanes.bottom),
      drawLatency(axis, bottom - CHART_HEIGHT, report.latency_limits_ms), ticks].map(it => shape("g", {}, ...it))));
  show("timeline-title", length < TIMELINE_MS ? "Timeline" : "Last five minutes");
  const count = `${elections.length || "no"} election${elections.length === 1 ? "" : "s"}`;
  show("changes", report.node.leader ? count : `${count} · no leader now`);
  show("events", ...report.history.toReversed().slice(0, 50).map(event => element("li", {},
    span("muted", `${formatAge(Math.max(0, now - event.time_ms))} ago`), span("", describeEvent(event)))));
}

/**
 * Labels the time axis. All labels have the same unit.
 * @param {Axis} axis
 * @param {number} y
 * @param {number} now
 * @param {number} length
 */
function drawTicks({ x, left, isNarrow }, y, now, length) {
  const step = [10, 20, 30, 60].find(seconds => length / 1000 / seconds < (isNarrow ? 3 : 7)) ?? 120;
  return Array.from({ length: Math.floor(length / 1000 / step) + 1 }, (_, index) => {
    const seconds = index * step, at = x(now - seconds * 1000);
    const text = !index ? "now" : step % 60 ? `${seconds} s ago` : `${seconds / 60} min ago`;
    return svgText(at, y, `scale tick ${!index ? "end" : at > left ? "middle" : ""}`, text);
  });
}

/** @param {HistoryEvent} event */
function describeEvent(event) {
  const { kind, node, term, cause, duration_ms: duration } = event;
  const what = isElection(event) ? `Node ${node} leads term ${term}` : `Node ${node}, ${kind.replaceAll("_", " ")}`;
  const length = `${formatDuration(duration)}${isElection(event) ? " without a leader" : ""}`;
  return `${what}: ${cause}${duration === null ? "" : ` (${length})`}.`;
}

/**
 * Labels as many elections as fit into three rows, beginning with the newest. A label is at the start of the outage.
 * @param {Axis} axis
 * @param {HistoryEvent[]} elections
 */
function drawElectionLabels({ x, right, isNarrow }, elections) {
  /** @type {number[]} How far from the left each row is still free. */
  const free = [];
  const parts = [], tops = new Map();
  for (const event of elections.toReversed()) {
    const cause = capitalize(event.cause), at = x(outageStart(event));
    const gap = event.duration_ms === null ? "" : ` · ${formatDuration(event.duration_ms)}`;
    const note = gap && !isNarrow ? `${gap} without a leader` : gap, length = (cause + note).length * 6.2 + 12;
    const start = Math.max(0, at - length < 0 ? Math.min(at, right - length) : at - length);
    const row = [0, 1, 2].find(index => start + length <= (free[index] ?? Infinity));
    if (row === undefined) continue;
    const isBefore = at >= length;
    free[row] = start;
    // The line of an election must not cross its own label.
    tops.set(event, row * 17 + (isBefore || start === at ? 2 : 17));
    parts.push(svgText(isBefore ? at - 7 : start + 7, row * 17 + 9, isBefore ? "end halo" : "halo",
      shape("tspan", { class: "strong" }, cause), shape("tspan", { class: "muted" }, note)));
  }
  return { parts, tops, bottom: free.length * 17 };
}

/**
 * Draws a lane for each member. In a large cluster, only the nodes with periods have one, and leaders come first.
 * @param {Axis} axis
 * @param {number} top
 * @param {Member[]} members
 * @param {Period[]} periods
 */
function drawLanes({ x, left, right }, top, members, periods) {
  const leaders = periods.filter(period => period.text.startsWith("Leader")).reverse();
  const others = members.length > 5 ? [] : members.map(member => member.id);
  const ids = [...leaders, ...periods].map(period => period.node).concat(others);
  const lanes = [...new Set(ids)].slice(0, MAX_LANES).sort((a, b) => a.length - b.length || a.localeCompare(b));
  const parts = lanes.map((id, index) => {
    const y = top + index * 21;
    const bars = periods.filter(period => period.node === id).map(({ from, to, classes, text }) => {
      const width = Math.max(3, x(to) - x(from));
      const fitting = [text, text.replace("Leader, t", "T")].find(it => it.length * 6.4 + 12 < width);
      return shape("g", { class: `period ${classes}` },
        shape("rect", { x: Math.min(x(from), right - 3), y: y - 8, width, height: 16, rx: Math.min(4, width / 2) }),
        fitting ? svgText(x(from) + 7, y, "", fitting) : "");
    });
    return shape("g", {}, svgText(0, y, "muted", `Node ${shortId(id)}`),
      shape("path", { class: "lane", d: `M${left} ${y}H${right}` }), ...bars);
  });
  return { parts, bottom: top + lanes.length * 21 + 6 };
}

/**
 * @param {Axis} axis
 * @param {number} top
 */
function drawRate(axis, top) {
  const highest = Math.max(4, ...samples.map(sample => sample.rate ?? 0)), unit = 10 ** Math.floor(Math.log10(highest));
  const limit = Math.ceil(highest * 1.05 / unit) * unit, rate = samples.at(-1)?.rate ?? null;
  const runs = runsOf(axis, top, sample => sample.rate === null ? null : sample.rate / limit);
  const area = runs.map(run => `M${run[0][0]} ${top + CHART_HEIGHT}L${run.join("L")}V${top + CHART_HEIGHT}z`);
  const start = samples.length ? axis.x(samples[0].time) : axis.right;
  const title = axis.isNarrow ? "Commits/s" : "Commits per second";
  return [
    ...drawFrame(axis, top, [title, rate === null ? "–" : formatCount(rate), ""], [formatCount(limit), "0"]),
    shape("path", { class: "area", d: area.join("") }),
    drawLine(runs, "line"),
    start - axis.left < 220 ? "" : svgText(start - 10, top + CHART_HEIGHT / 2, "scale end halo",
      "measured since this page was opened"),
  ];
}

/**
 * Draws the median and the 99th percentile on a logarithmic scale, so that one election does not flatten the rest.
 * @param {Axis} axis
 * @param {number} top
 * @param {number[]} limits
 */
function drawLatency(axis, top, limits) {
  const last = limits.at(-1) ?? 1;
  const all = samples.flatMap(sample => [0.5, 0.99].flatMap(it => latencyLimit(sample.latencies, limits, it) ?? []));
  const low = 10 ** Math.ceil(Math.log10(Math.min(10, ...all)) - 1), high = Math.min(last, Math.max(10, ...all));
  const line = (/** @type {number} */ share) => runsOf(axis, top, sample => {
    const ms = latencyLimit(sample.latencies, limits, share);
    return ms === null ? null : Math.log(Math.min(ms, high) / low) / Math.log(high / low);
  });
  const since = (samples.at(-1)?.time ?? 0) - RECENT_MS;
  const recent = addCounts(samples.filter(sample => sample.time > since).map(sample => sample.latencies));
  const [median, slow] = [0.5, 0.99].map(share => {
    const ms = latencyLimit(recent, limits, share);
    return ms === null ? "" : ms > last ? `> ${formatDuration(last)}` : `≤ ${formatDuration(ms)}`;
  });
  const note = slow ? `99% ${slow}` : axis.isNarrow ? "" : "no recent commands";
  const texts = [axis.isNarrow ? "Latency" : "Median latency", median || "–", note];
  return [
    ...drawFrame(axis, top, texts, [formatDuration(high), formatDuration(low)]),
    drawLine(line(0.99), "line slow"),
    drawLine(line(0.5), "line"),
  ];
}

/**
 * @param {Axis} axis
 * @param {number} top
 * @param {string[]} texts The name, the current value and a note.
 * @param {string[]} scale The values at the top and at the bottom.
 */
function drawFrame({ left, right, width, isNarrow }, top, [name, value, note], scale) {
  return [
    svgText(0, top + 6, "muted", name), svgText(0, top + 28, "figure", value), svgText(0, top + 49, "scale", note),
    shape("path", { class: "mark", d: `M${left} ${top}H${right}` }),
    shape("path", { class: "base", d: `M${left} ${top + CHART_HEIGHT}H${right}` }),
    ...isNarrow ? [svgText(left, top + 9, "scale", scale[0])]
      : scale.map((text, index) => svgText(width, top + index * CHART_HEIGHT, "scale end", text)),
  ];
}

/**
 * Returns the points of each unbroken series of samples.
 * @param {Axis} axis
 * @param {number} top
 * @param {(sample: Sample) => number?} heightOf From 0 to 1, or null for a gap.
 */
function runsOf({ x }, top, heightOf) {
  /** @type {number[][][]} */
  const runs = [[]];
  for (const sample of samples) {
    const height = heightOf(sample);
    if (height === null) runs.push([]);
    else runs.at(-1)?.push([x(sample.time), Math.round(10 * (top + CHART_HEIGHT * (1 - height))) / 10]);
  }
  return runs.filter(run => run.length);
}

/**
 * A run of one sample appears as a dot.
 * @param {number[][][]} runs
 * @param {string} classes
 */
function drawLine(runs, classes) {
  return shape("path", { class: classes, d: runs.map(run => `M${run.join("L")}h.5`).join("") });
}
