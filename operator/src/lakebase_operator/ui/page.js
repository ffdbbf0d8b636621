// Polls /ui/state and draws it. Elements are updated in place, so that nothing jumps and focus and selection are kept.
// Only text is inserted, never HTML: names and messages come from manifests and members, and are not trusted.

const INTERVAL_MS = 500;
const ANSWER_MS = 5000;
const MEASURED_MS = 120_000;
// The operator observes several times a second; older data means that it is stuck or overloaded.
const STALE_MS = 5000;

const byId = (id) => document.getElementById(id);
const TOKEN = new URLSearchParams(location.search).get("token") ?? "";
const urlOf = (name, lakebase) => `/ui/${name}?${new URLSearchParams({ lakebase, token: TOKEN })}`;
let chosen = decodeURIComponent(location.hash.slice(1));
/** The name of the lakebase that was drawn last. */
let drawn = "";
/** Recent samples of the commit position, for the WAL rate: {at, lsn, primary}. */
let measured = [];

function text(element, value) {
  // Setting the same text again would clear the user's selection.
  if (element.textContent !== value) element.textContent = value;
}

function restartAnimation(element, name) {
  element.classList.remove(name);
  // Forces a reflow, so that the animation restarts.
  void element.offsetWidth;
  element.classList.add(name);
}

/** Shows an LSN and highlights the digits that changed. */
function position(element, value) {
  const known = element.textContent;
  if (known === value) return;
  let same = 0;
  while (same < value.length && known.length === value.length && known[same] === value[same]) same++;
  const moved = document.createElement("span");
  moved.textContent = value.slice(same);
  if (known) moved.className = "moved";
  element.replaceChildren(value.slice(0, same), moved);
}

/** Gives a parent one child per item, in order, reusing the existing child that has the item's key. */
function keyed(parent, items, key, make, update) {
  const known = new Map([...parent.children].map((child) => [child.dataset.key, child]));
  items.forEach((item, place) => {
    const name = String(key(item));
    const child = known.get(name) ?? make(item);
    // Should two items have one key, each gets an element.
    known.delete(name);
    child.dataset.key = name;
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place] ?? null);
    update(child, item);
  });
  while (parent.children.length > items.length) parent.lastElementChild.remove();
}

function element(tag, className = "", ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

function bytes(count) {
  let unit = 0;
  while (count >= 1024 && unit < 4) [count, unit] = [count / 1024, unit + 1];
  return `${unit && count < 10 ? count.toFixed(1) : Math.round(count)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

/** Writes a time in UTC, like the summary and the commands. */
function timeOf(unixMs) {
  const [date, clock] = new Date(unixMs).toISOString().slice(0, 19).split("T");
  return new Date().toISOString().startsWith(date) ? `${clock} UTC` : `${date} ${clock.slice(0, 5)} UTC`;
}

const number = (count) => count.toLocaleString("en");

function bytesOf(lsn) {
  const [high, low] = lsn.split("/").map((part) => parseInt(part, 16));
  return high * 2 ** 32 + low;
}

// --- Members -----------------------------------------------------------------------------------------------------------

function makeMember(member) {
  const row = element("tr");
  const name = element("th", "", element("span"), element("span", "role"));
  name.scope = "row";
  row.append(name, element("td"), element("td"), element("td", "lsn"), element("td"), element("td", "dim"));
  text(name.firstChild, member.name);
  return row;
}

function showMember(row, member) {
  const [name, state, term, lsn, lag, serves] = row.children;
  const role = member.of_state ? `${member.of_state} state` : member.kind === "compute" ? member.role : "";
  const roleShown = name.lastChild;
  if (roleShown.textContent && roleShown.textContent !== role) restartAnimation(row, "fresh");
  text(roleShown, role);
  row.classList.toggle("is-primary", role === "primary");
  row.classList.toggle("is-next", role === "new primary");
  const trouble = member.end.split(":")[0] || member.silence;
  text(state, trouble || member.state);
  state.classList.toggle("bad", Boolean(trouble));
  text(term, member.generation === null ? member.term : String(member.generation));
  position(lsn, member.lsn);
  const age = member.lag_ms >= 1000 ? `, ${(member.lag_ms / 1000).toFixed(1)} s` : "";
  text(lag, member.lag_bytes === null ? "" : bytes(member.lag_bytes) + age);
  text(serves, member.shard === null ? member.clients : `shard ${member.shard}`);
}

// --- The first screen --------------------------------------------------------------------------------------------------

const TONES = { outage: "bad", problem: "busy", work: "busy" };

function makeNotice() {
  return element("li", "", element("p"), element("p", "dim"), element("p"), element("code"));
}

function showNotice(item, notice) {
  item.className = notice.weight;
  const parts = [notice.text, notice.detail, notice.advice && `To do: ${notice.advice}`, notice.command];
  parts.forEach((part, place) => text(item.children[place], part));
}

function showRow(item, row) {
  text(item.firstChild, row.label);
  item.classList.toggle("continues", item.previousElementSibling?.dataset.key === row.label);
  text(item.lastChild, row.text);
  item.classList.toggle("address", row.text.startsWith("postgresql://"));
}

function showSummary(summary) {
  text(byId("health"), summary.health);
  byId("health").className = TONES[summary.weight] ?? "good";
  text(byId("figures"), summary.figures);
  keyed(byId("notices"), summary.notices, (notice) => notice.text, makeNotice, showNotice);
  keyed(byId("rows"), summary.rows, (row) => row.label, () => element("div", "", element("dt"), element("dd")), showRow);
}

// --- History and branches ----------------------------------------------------------------------------------------------

function showTimeline(timeline) {
  byId("timeline-section").hidden = timeline.length === 0;
  const marks = timeline.filter((mark) => mark.kind !== "end").map((mark, place) => ({ ...mark, number: String(place + 1) }));
  text(byId("line-ends").firstChild, timeline[0]?.time ?? "");
  keyed(byId("line"), marks, (mark) => mark.number, () => element("span"), (dot, mark) => {
    dot.className = `mark ${mark.kind}`;
    dot.style.setProperty("--place", mark.place);
    text(dot, mark.number);
  });
  const makeMark = () => element("li", "", element("span"), element("span", "dim"), element("span"));
  keyed(byId("marks"), marks, (mark) => mark.number, makeMark, (item, mark) => {
    item.firstChild.className = `mark ${mark.kind}`;
    [mark.number, mark.time, mark.text].forEach((part, place) => text(item.children[place], part));
  });
}

const STATES = { Ready: "running", Degraded: "needs attention", Bootstrapping: "being created", Making: "being created", Made: "created" };

/** Writes a phase in words: `failing over`. */
const stateText = (phase) => STATES[phase] ?? (phase.replace(/(?<=.)[A-Z]/g, " $&").toLowerCase() || STATES.Bootstrapping);

/** Returns the lines that connect a branch with its parent, as `tree` draws them. */
function guides(branches, place) {
  const continues = (depth) => branches.slice(place + 1).find((other) => other.depth <= depth)?.depth === depth;
  const own = branches[place].depth;
  return [...Array(own).keys()].map((depth) => (continues(depth) ? "│  " : "   ")).join("") + (continues(own) ? "├─ " : "└─ ");
}

function makeBranch() {
  const name = element("th", "", element("span", "guides"), element("a"), element("span", "dim"));
  name.scope = "row";
  name.firstChild.setAttribute("aria-hidden", "true");
  return element("tr", "", name, element("td"), element("td"), element("td"), element("td", "number"));
}

function showBranch(row, branch) {
  const [name, state, since, expires, size] = row.children;
  const [lines, link, parent] = name.children;
  text(lines, branch.guides);
  text(link, branch.name);
  if (branch.page) link.href = `#${encodeURIComponent(branch.page)}`;
  else link.removeAttribute("href");
  text(parent, branch.formerParent ? ` of the deleted ${branch.formerParent}` : "");
  text(state, stateText(branch.state));
  state.className = { Ready: "", Made: "", Asleep: "dim", Expired: "dim", Refused: "bad" }[branch.state] ?? "busy";
  if (!branch.guides) return;
  text(since, branch.at_ms ? timeOf(branch.at_ms) : branch.lsn);
  text(expires, branch.expires_ms ? timeOf(branch.expires_ms) : "never");
  text(size, branch.alone_bytes === null ? "" : bytes(branch.alone_bytes));
}

function showBranches({ lakebase, lakebases, shown }) {
  byId("branches-section").hidden = lakebase.branches.length === 0;
  const phases = new Map(lakebases.map((known) => [known.name, known.phase]));
  const rows = lakebase.branches.map((branch, place) => {
    // On Kubernetes, names begin with the namespace and the lakebase.
    const page = [`${shown}/${branch.name}`, branch.name].find((name) => phases.has(name));
    const formerParent = branch.depth === 0 && branch.parent !== lakebase.name ? branch.parent : "";
    return { ...branch, page, formerParent, guides: guides(lakebase.branches, place), state: phases.get(page) || branch.state };
  });
  keyed(byId("branches"), [{ name: lakebase.name, guides: "", state: lakebase.phase }, ...rows], (row) => row.name, makeBranch, showBranch);
}

// --- Changes of the primary --------------------------------------------------------------------------------------------

function makeChange() {
  const row = element("tr");
  const steps = element("td", "steps", element("span", "bar"), element("span", "parts"));
  steps.firstChild.setAttribute("aria-hidden", "true");
  const who = element("td", "", element("span"), element("span", "why"));
  row.append(element("td"), who, steps, element("td", "number"), element("td", "number lost"));
  return row;
}

function showChange(row, change, longest) {
  const [when, who, steps, total, lost] = row.children;
  const isOver = !change.phase;
  text(when, isOver ? timeOf(change.finished_ms) : "now");
  when.className = isOver ? "" : "busy";
  text(who.firstChild, `${change.source ? `${change.source} → ` : ""}${change.target}, term ${change.term}`);
  text(who.lastChild, change.cause + (change.signals.length ? `: ${change.signals.join(", ")}` : ""));
  const [bar, parts] = steps.children;
  keyed(bar, change.steps, (step) => step.name, (step) => element("i", step.name), (part, step) => {
    part.style.width = `${(100 * step.milliseconds) / longest}%`;
  });
  keyed(parts, change.steps, (step) => step.name, (step) => element("span", `step ${step.name}`), (part, step) => {
    text(part, `${step.name} ${number(step.milliseconds)}`);
  });
  text(total, `${number(change.total_ms)} ms`);
  const claim = change.acknowledged_commits_lost;
  text(lost, isOver ? (claim === null ? "unknown" : number(claim)) : "");
  lost.className = `number lost ${claim === 0 ? "good" : "bad"}`;
}

// --- Events ------------------------------------------------------------------------------------------------------------

function showEvent(item, event) {
  const [time, reason, message] = item.children;
  text(time, timeOf(event.time_ms));
  time.dateTime = new Date(event.time_ms).toISOString();
  text(reason, event.is_warning ? `Warning: ${event.reason}` : event.reason);
  reason.className = event.is_warning ? "busy" : "";
  text(message, event.message);
}

// --- WAL ---------------------------------------------------------------------------------------------------------------

function showRates(lakebase) {
  const at = performance.now();
  if (lakebase.commit_lsn) measured.push({ at, lsn: bytesOf(lakebase.commit_lsn), primary: lakebase.primary });
  measured = measured.filter((entry) => entry.at > at - MEASURED_MS);
  const rates = measured.slice(1).map((entry, place) => {
    const last = measured[place];
    return { at: entry.at, rate: Math.max(0, (1000 * (entry.lsn - last.lsn)) / (entry.at - last.at)), changed: entry.primary !== last.primary };
  });
  const highest = Math.max(1024, ...rates.map((entry) => entry.rate));
  // A power of two, so that the scale stays put while the rate fluctuates.
  const scale = 2 ** Math.ceil(Math.log2(highest));
  const x = (entry) => (240 * (1 - (at - entry.at) / MEASURED_MS)).toFixed(2);
  const points = rates.map((entry) => `${x(entry)},${(47 - (45 * entry.rate) / scale).toFixed(2)}`);
  const shapes = [];
  if (points.length > 1) {
    const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
    path.setAttribute("d", `M${x(rates[0])},49 L${points.join(" L")} L241,${points.at(-1).split(",")[1]} L241,49`);
    shapes.push(path);
  }
  for (const entry of rates.filter((known) => known.changed)) {
    const line = document.createElementNS("http://www.w3.org/2000/svg", "line");
    for (const [name, value] of Object.entries({ x1: x(entry), x2: x(entry), y1: 0, y2: 48 })) line.setAttribute(name, value);
    shapes.push(line);
  }
  byId("rates").replaceChildren(...shapes);
  // Average over several samples: a single one jumps with every group of commits.
  const recent = measured.slice(-5);
  const seconds = recent.length > 1 ? (recent.at(-1).at - recent[0].at) / 1000 : 1;
  const written = recent.length > 1 ? Math.max(0, recent.at(-1).lsn - recent[0].lsn) : 0;
  text(byId("rate"), `${bytes(written / seconds)}/s`);
  text(byId("scale"), `two minutes, up to ${bytes(scale)}/s`);
}

// --- Everything --------------------------------------------------------------------------------------------------------

function showLakebases(state) {
  const { lakebases, shown } = state;
  byId("choice").hidden = lakebases.length < (shown ? 2 : 1);
  if (byId("choice").hidden) return;
  const troubled = lakebases.filter((known) => !["Ready", "Asleep", "Expired"].includes(known.phase)).length;
  text(byId("known"), troubled ? `Show (${troubled} of ${lakebases.length} not ready)` : "Show");
  const select = byId("lakebases");
  const sorted = [...lakebases].sort((one, other) => one.is_branch - other.is_branch);
  keyed(select, sorted, (known) => known.name, (known) => new Option("", known.name), (option, known) => {
    const name = known.is_branch ? `branch ${known.name}` : known.name;
    text(option, known.phase === "Ready" ? name : `${name} (${stateText(known.phase)})`);
  });
  if (select.value !== shown && (!shown || document.activeElement !== select)) select.value = shown;
}

function show(state) {
  showLakebases(state);
  const lakebase = state.lakebase;
  for (const id of ["main", "figures", "health"]) byId(id).hidden = !lakebase;
  if (!lakebase) {
    [drawn, document.title] = ["", "Lakebase"];
    text(byId("name"), "Lakebase");
    const elsewhere = `This operator waits to lead. ${state.leader} leads: forward a port of that pod.`;
    const missing = chosen ? `There is no lakebase or branch ${chosen}.` : "There is no lakebase yet.";
    text(byId("news"), state.leader ? elsewhere : missing);
    return;
  }
  if (state.shown !== drawn) {
    // A different lakebase: start over, so that differences are not highlighted as changes.
    [drawn, measured] = [state.shown, []];
    showMoments([], "");
    showStatements([], "");
    for (const id of ["compute", "safekeeper", "pageserver", "proxies", "changes", "branches"]) byId(id).replaceChildren();
  }
  // Pin the choice, so that the page stays on this lakebase when other lakebases are created or deleted.
  chosen = state.shown;
  document.title = `${lakebase.name} ${state.summary.health}`;
  text(byId("name"), state.shown);
  showSummary(state.summary);
  showTimeline(state.timeline);
  showBranches(state);
  text(byId("replicas"), `replicas ${lakebase.replicas}${lakebase.spares ? `, spares ${lakebase.spares}` : ""}`);
  text(byId("safekeepers"), lakebase.safekeepers);
  text(byId("page-servers"), lakebase.page_servers);
  for (const kind of ["compute", "safekeeper", "pageserver"]) {
    const members = lakebase.members.filter((member) => member.kind === kind);
    keyed(byId(kind), members, (member) => member.name, makeMember, showMember);
  }
  const proxies = lakebase.members.filter((member) => ["pooler", "door"].includes(member.kind));
  byId("proxies-table").hidden = proxies.length === 0;
  keyed(byId("proxies"), proxies, (member) => member.name, makeMember, showMember);
  text(byId("poolers"), lakebase.poolers);
  const changes = [...(lakebase.change ? [lakebase.change] : []), ...lakebase.changes];
  const longest = Math.max(1, ...changes.map((change) => change.total_ms));
  keyed(byId("changes"), changes, (change) => change.term, makeChange, (row, change) => showChange(row, change, longest));
  const makeEvent = () => element("li", "", element("time"), element("span"), element("span", "message"));
  keyed(byId("events"), lakebase.events, (event) => `${event.time_ms} ${event.reason} ${event.message}`, makeEvent, showEvent);
  byId("no-events").hidden = lakebase.events.length > 0;
  showRates(lakebase);
  // An absolute time: a screen reader would announce a changing age every second.
  text(byId("news"), state.age_ms > STALE_MS ? `This is the state at ${timeOf(state.looked_ms)}, when the operator last looked.` : "");
}

function showMoments(entries, note) {
  const cells = (entry) => [entry.time, String(entry.transaction ?? "–"), entry.what, element("code", "", entry.undo)].map((value) => element("td", "", value));
  byId("moments").replaceChildren(...entries.map((entry) => element("tr", "", ...cells(entry))));
  byId("moments-table").hidden = entries.length === 0;
  text(byId("moments-note"), note);
}

/** Runs only on request: a search may read old layers from object storage. */
async function searchHistory() {
  const asked = drawn;
  text(byId("moments-note"), "Searching…");
  try {
    const { entries, remarks } = await (await fetch(urlOf("history", asked))).json();
    if (asked === drawn) showMoments(entries, remarks.join("; ") || `${entries.length} found at ${timeOf(Date.now())}.`);
  } catch {
    text(byId("moments-note"), "The operator does not answer.");
  }
}

function showStatements(statements, note) {
  const milliseconds = (count) => `${count.toLocaleString("en", { maximumFractionDigits: count < 10 ? 2 : 0 })} ms`;
  const cells = ({ text: statement, database, role, calls, total_ms, rows }) => [
    ...[statement, database ?? "–", role ?? "–"].map((value) => element("td", "", value)),
    ...[number(calls), milliseconds(total_ms), milliseconds(total_ms / (calls || 1)), number(rows)].map((value) => element("td", "number", value)),
  ];
  byId("statements").replaceChildren(...statements.map((statement) => element("tr", "", ...cells(statement))));
  byId("statements-table").hidden = statements.length === 0;
  text(byId("statements-note"), note);
}

/** Runs only on request: it costs a session on the primary. */
async function readStatements() {
  const asked = drawn;
  text(byId("statements-note"), "Reading…");
  try {
    const { statements, remark } = await (await fetch(urlOf("statements", asked))).json();
    if (asked === drawn) showStatements(statements, remark || `Read from the primary at ${timeOf(Date.now())}.`);
  } catch {
    text(byId("statements-note"), "The operator does not answer.");
  }
}

let next = 0;

async function poll() {
  next = 0;
  const asked = chosen;
  if (byId("live").checked && !document.hidden) {
    try {
      const answer = await fetch(urlOf("state", asked), { signal: AbortSignal.timeout(ANSWER_MS) });
      if (answer.status === 403) {
        // Another address loads the page again, so polling ends here.
        show({ lakebases: [], shown: "" });
        text(byId("news"), 'This address lacks the right token. See "Web UI" in the manual for how to get it.');
        return;
      }
      if (!answer.ok) throw new Error(answer.statusText);
      const state = await answer.json();
      // The user may have stopped the updates or chosen another lakebase during the request.
      if (byId("live").checked && asked === chosen) show(state);
    } catch {
      text(byId("news"), "The operator does not answer. This is what it said last.");
    }
  }
  next = setTimeout(poll, asked === chosen ? INTERVAL_MS : 0);
}

byId("search").addEventListener("click", searchHistory);
byId("read-statements").addEventListener("click", readStatements);
byId("lakebases").addEventListener("change", (event) => {
  location.hash = encodeURIComponent(event.target.value);
});
window.addEventListener("hashchange", () => {
  chosen = decodeURIComponent(location.hash.slice(1));
  byId("live").checked = true;
  // Poll at once. If a request is in flight, the next poll follows its answer immediately.
  if (next) {
    clearTimeout(next);
    poll();
  }
});
poll();
