// The voters against the majority, the diagram and the table of members.
//
// Invariants:
// - The place of a member depends only on the list of members, not on who leads or who is healthy.
// - The node decides the condition of a member. The page only shows it.

/** With more members, the diagram has no labels on its lines, and the learners form an outer ring. */
const MAX_LABELLED_MEMBERS = 7;

/** @param {ClusterReport} report */
function showVoters({ tolerance: { voters, healthy, needed } }) {
  const marks = Array.from({ length: voters }, (_, index) => span(index < healthy ? "voter" : "voter missing"));
  show("voters", ...marks.slice(0, needed), voters ? span("needed") : "", ...marks.slice(needed));
  show("majority", voters ? `${healthy} of ${voters} voters healthy · ${needed} needed` : "");
}

/** @param {Member} member */
function toneOf(member) {
  return TONES[member.condition.severity] ?? "warn";
}

/** @param {Member} member */
function classesOf(member) {
  return `${toneOf(member)} ${member.role === "leader" ? "leader" : ""} ${member.votes ? "" : "learner"}`;
}

/** @param {Member} member */
function snapshotPercent({ state, snapshot_received_bytes: received, snapshot_total_bytes: total }) {
  return state === "snapshot" && received !== null && total ? Math.floor(received / total * 100) : null;
}

/** @param {ClusterReport} report */
function showDiagram({ members, node }) {
  const isLarge = members.length > MAX_LABELLED_MEMBERS, isSmall = members.length <= 3;
  const outer = members.filter(member => isLarge && !member.votes), inner = members.filter(it => !outer.includes(it));
  const innerRing = outer.length ? [84, 70] : isSmall ? [112, 72] : [146, 110];
  /** @type {Map<string, { x: number, y: number, radius: number }>} */
  const places = new Map();
  for (const [ring, [width, height]] of /** @type {const} */ ([[inner, innerRing], [outer, [150, 128]]])) {
    const radius = Math.min(ring === outer ? 12 : isLarge ? 16 : 20, 2.7 * height / ring.length);
    ring.forEach((member, index) => {
      const angle = 2 * Math.PI * index / ring.length + (ring.length === 2 ? -Math.PI / 2 : 0);
      const y = (isSmall ? 102 : 144) - (members.length > 1 ? height * Math.cos(angle) : 12);
      places.set(member.id, { x: 180 + width * Math.sin(angle), y, radius });
    });
  }
  const hub = places.get(node.leader ?? node.id), lines = [], labels = [], circles = [];
  for (const member of members) {
    const place = places.get(member.id);
    if (!place) continue;
    const { x, y, radius: r } = place, tone = toneOf(member), percent = snapshotPercent(member);
    if (hub && place !== hub && !outer.includes(member)) {
      lines.push(shape("path", { class: `link ${tone}`, d: `M${hub.x} ${hub.y}L${x} ${y}` }));
      const text = tone === "bad" ? "no reply" : formatDuration(member.round_trip_ms), width = text.length * 6 + 14;
      const share = !isSmall && Math.hypot(x - hub.x, y - hub.y) > 170 ? 0.64 : 0.5;
      const left = hub.x + (x - hub.x) * share, top = hub.y + (y - hub.y) * share;
      if (!isLarge && text !== "–") labels.push(
        shape("rect", { class: "label", x: left - width / 2, y: top - 9, width, height: 18, rx: 9 }),
        svgText(left, top, tone === "bad" ? "bad" : "", text));
    }
    const id = shortId(member.id), circle = { cx: x, cy: y, r };
    circles.push(shape("g", { class: `node ${classesOf(member)}` },
      shape("circle", { ...circle, class: "halo", r: r + 6 }),
      shape("circle", { ...circle, class: "disc" }),
      shape("text", { x, y, "font-size": r * (id.length > 2 ? 0.6 : 0.82) }, id),
      percent === null ? "" : shape("circle", {
        ...circle, class: "progress", pathLength: 100, "stroke-dasharray": `${percent} 100`,
        transform: `rotate(-90 ${x} ${y})`,
      })));
  }
  byId("diagram").setAttribute("viewBox", `0 0 360 ${isSmall ? 180 : 292}`);
  show("diagram", shape("g", {}, ...lines, ...labels), shape("g", {}, ...circles));
  const caption = !isLarge ? "round trips from the leader" : outer.length ? "learners on the outer ring" : "";
  show("viewpoint", node.leader ? caption : `as node ${node.id} sees it`);
}

/**
 * @param {ClusterReport} report
 * @param {boolean} hasActions
 */
function showMembers(report, hasActions) {
  show("members-title", report.members.length > MAX_LABELLED_MEMBERS ? `${report.members.length} members` : "Members");
  const { term, versions } = report.node, version = versions.waits_for_program ? "" : `version ${versions.machine} · `;
  show("committed", `${version}term ${term} · committed up to ${formatCount(report.commit)}`);
  show("member-rows", ...report.members.map(member => {
    const { id, role } = member, tone = toneOf(member), age = member.age_ms ?? 0;
    const { label, text } = member.condition;
    const isOld = age > OLD_MS && member.disk_sync_ms !== null;
    const button = { class: "more", "aria-label": `Actions for node ${id}`, "aria-haspopup": "dialog" };
    const labels = Object.entries(member.labels).filter(([name]) => name !== "url").map(it => it.join("=")).join(" ");
    const [, host = member.address, port = ""] = member.address.match(/^(.*)(:\d+)$/) ?? [];
    const address = element("span", { class: "address mono muted", title: `${member.address} ${labels}`.trim() },
      span("host", host), span("port", port), labels ? span("labels", labels) : "");
    return element("tr", { "data-node": id },
      element("th", { scope: "row" },
        span("who", span(`id ${classesOf(member)}`, id), address)),
      cell(role === "leader" ? "accent" : "", capitalize(role)),
      cell("", element("span", { class: `tag ${tone}`, title: text }, capitalize(label))),
      cell("right", lagBar(member.lag, tone === "good" ? "" : tone)),
      cell("right wide", formatDuration(tone === "bad" || role === "leader" ? null : member.round_trip_ms)),
      cell(isOld ? "right wide muted" : "right wide",
        formatDuration(member.disk_sync_ms), isOld ? element("small", {}, `${formatAge(age)} ago`) : ""),
      cell("right", hasActions ? element("button", button, "···") : ""));
  }));
}
