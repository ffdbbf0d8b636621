// Polls /ui/state and draws it. Elements are updated in place, so that nothing jumps and focus and selection are kept.
// Only text is inserted, never HTML: names and messages come from manifests and members, and are not trusted.

const INTERVAL_MS = 500;
const ANSWER_MS = 5000;
const MEASURED_MS = 120_000;
// The operator observes several times a second; older data means that it is stuck or overloaded.
const STALE_MS = 5000;

const byId = (id) => document.getElementById(id);
let chosen = decodeURIComponent(location.hash.slice(1));
let isPaused = false;
/** The state that was drawn last, and the name of its lakebase. */
let before = null;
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

function timeOf(unixMs) {
  const [time, today] = [new Date(unixMs), new Date()];
  return time.toDateString() === today.toDateString() ? time.toLocaleTimeString() : time.toLocaleString([], { dateStyle: "short", timeStyle: "short" });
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

// --- Conditions --------------------------------------------------------------------------------------------------------

// Symbol, colour class, and label for screen readers. An inactive alarm gets a neutral dash, not a tick.
const MARKS = { good: ["✓", "good", "yes"], silent: ["–", "dim", "no"], alarm: ["!", "busy", "attention"], bad: ["✕", "bad", "no, it should be"] };

function showCondition(item, condition) {
  const kind = condition.is_good ? (condition.is_alarm ? "silent" : "good") : condition.is_alarm ? "alarm" : "bad";
  const [sign, tone, label] = MARKS[kind];
  const [mark, words] = item.children;
  mark.className = tone;
  text(mark, sign);
  mark.setAttribute("role", "img");
  mark.setAttribute("aria-label", label);
  text(words.firstChild, condition.type);
  words.firstChild.className = kind === "silent" ? "dim" : "";
  text(words.lastChild, condition.reason === condition.type ? "" : condition.reason);
  words.lastChild.className = condition.is_good ? "dim" : tone;
}

function notes(lakebase) {
  // The messages of these conditions repeat other conditions or the `waiting` list.
  const repeats = ["Ready", "Progressing"];
  const wrong = lakebase.conditions.filter((known) => !known.is_good && known.message && !repeats.includes(known.type));
  const found = wrong.map((known) => `${known.type}: ${known.message}`);
  for (const member of lakebase.members) {
    if (member.end.includes(":")) found.push(`${member.name}: ${member.end}`);
    if (member.note) found.push(`${member.name}: ${member.note}`);
  }
  found.push(...lakebase.branches.filter((branch) => branch.note).map((branch) => `${branch.name}: ${branch.note}`));
  return [...new Set([...found, ...lakebase.waiting, ...lakebase.backup_notes])];
}

// --- History, restores and branches ------------------------------------------------------------------------------------

function restoreText(restore) {
  const target = restore.at_ms ? ` to ${timeOf(restore.at_ms)} (position ${restore.lsn})` : ` to position ${restore.lsn}`;
  const what = restore.upgrades_to
    ? `Upgrade to PostgreSQL ${restore.upgrades_to}`
    : (restore.is_undo ? "Undo" : "Restore") + (restore.lsn ? target : "");
  if (restore.doing) return `${what} is under way: ${restore.doing}.`;
  if (restore.problem) return `${what} failed at ${timeOf(restore.finished_ms)}, and changed nothing: ${restore.problem}`;
  const lost = restore.lost_after_lsn && restore.end_of_log ? ` Without the commits after ${restore.lost_after_lsn}, up to ${restore.end_of_log}.` : "";
  const still = restore.standstill_ms ? ` Writes stood still for ${number(restore.standstill_ms)} ms.` : "";
  return `${what}, done at ${timeOf(restore.finished_ms)}.${still}${lost}`;
}

function pastLines({ origin, history, restore, kept }) {
  const lines = [];
  if (origin) {
    const at = origin.at ? ` as of ${timeOf(Date.parse(origin.at))}` : origin.lsn ? ` as of position ${origin.lsn}` : "";
    const expires = origin.expires ? `expires at ${timeOf(Date.parse(origin.expires))}` : "never expires";
    lines.push(`A branch of ${origin.parent}${at}; it ${expires}${origin.holds_alone ? `, and holds ${origin.holds_alone} alone` : ""}.`);
  }
  if (history) {
    // In a form that `restore --to` takes.
    const begin = new Date(history.begins_ms).toISOString().slice(0, 19).replace("T", " ");
    const reach = history.begins_ms ? `reaches back to ${begin} UTC, and ` : "";
    const keeps = history.keeps ? ` It keeps ${history.keeps}.` : "";
    lines.push(`The history ${reach}takes ${bytes(history.size_bytes)} in object storage.${keeps}`);
  }
  if (restore) lines.push(restoreText(restore));
  for (const state of kept) {
    const size = state.alone_bytes === null ? "" : `, holds ${bytes(state.alone_bytes)} alone`;
    const left = state.left_ms ? `left at ${timeOf(state.left_ms)}, ` : "";
    lines.push(`Kept state ${state.state}: ${left}until ${timeOf(state.until_ms)}${size}.`);
  }
  return lines;
}

function backupLines({ backup, proof, borrowed_bytes }) {
  const lines = [];
  if (borrowed_bytes) lines.push(`Restored from a backup, of which ${bytes(borrowed_bytes)} are yet to be copied.`);
  if (backup) {
    const newest = backup.newest_commit ? `the commit of ${timeOf(Date.parse(backup.newest_commit))}` : `position ${backup.lsn}`;
    const next = backup.next_ms ? ` The next is due at ${timeOf(backup.next_ms)}.` : "";
    lines.push(`Backup ${backup.number} of ${timeOf(backup.at_ms)} reaches to ${newest}, and has ${bytes(backup.bytes)}; ${backup.kept} kept.${next}`);
  }
  if (proof) lines.push(`Backup ${proof.number} was verified at ${timeOf(proof.at_ms)}: ${proof.layers} layers and ${proof.relations} relations.`);
  return lines;
}

function makeBranch() {
  const name = element("th");
  name.scope = "row";
  return element("tr", "", name, element("td"), element("td"), element("td"), element("td"), element("td", "number"));
}

function showBranch(row, branch) {
  const [name, state, parent, since, expires, size] = row.children;
  text(name, branch.name);
  name.style.setProperty("--depth", branch.depth);
  text(state, branch.state);
  state.className = { Made: "", Expired: "dim", Refused: "bad" }[branch.state] ?? "busy";
  text(parent, branch.parent);
  text(since, branch.at_ms ? timeOf(branch.at_ms) : branch.lsn);
  text(expires, branch.expires_ms ? timeOf(branch.expires_ms) : "never");
  text(size, branch.alone_bytes === null ? "" : bytes(branch.alone_bytes));
}

function showPast(lakebase) {
  const lines = pastLines(lakebase);
  byId("past-section").hidden = lines.length === 0;
  keyed(byId("past"), lines, (line) => line, () => element("li"), text);
  const backups = backupLines(lakebase);
  byId("backups-section").hidden = backups.length === 0;
  keyed(byId("backups"), backups, (line) => line, () => element("li"), text);
  byId("branches-section").hidden = lakebase.branches.length === 0;
  keyed(byId("branches"), lakebase.branches, (branch) => branch.name, makeBranch, showBranch);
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

function newsOf(lakebase) {
  const { change, changes, primary, term, restore } = lakebase;
  if (lakebase.end) return lakebase.end;
  if (change?.phase === "stopped") return "The log ends below a commit that was reported: a person has to decide.";
  if (change) return `${change.target} takes over from ${change.source || "nobody"}, in term ${change.term}.`;
  if (restore?.doing) return restoreText(restore);
  if (!primary) return "There has been no primary yet.";
  const last = changes.find((known) => known.term === term);
  const since = last ? `, since ${timeOf(last.finished_ms)}` : "";
  return `${primary} is the primary${since}.`;
}

function showLakebases(state) {
  const { lakebases, shown } = state;
  byId("choice").hidden = lakebases.length < 2;
  if (lakebases.length < 2) return;
  const troubled = lakebases.filter((known) => !["Ready", "Asleep", "Expired"].includes(known.phase)).length;
  text(byId("known"), troubled ? `${troubled} of ${lakebases.length} not ready` : `${lakebases.length} lakebases`);
  const select = byId("lakebases");
  keyed(select, lakebases, (known) => known.name, (known) => new Option("", known.name), (option, known) => {
    text(option, known.phase === "Ready" ? known.name : `${known.name} (${known.phase || "not begun"})`);
  });
  if (select.value !== shown && document.activeElement !== select) select.value = shown;
}

function show(state) {
  showLakebases(state);
  const lakebase = state.lakebase;
  for (const id of ["main", "facts", "phase"]) byId(id).hidden = !lakebase;
  if (!lakebase) {
    text(byId("name"), "Lakebase");
    const elsewhere = `This operator waits to lead. ${state.leader} leads: forward a port of that pod.`;
    text(byId("news"), state.leader ? elsewhere : "There is no lakebase yet.");
    return;
  }
  if (state.shown !== drawn) {
    // A different lakebase: start over, so that differences are not highlighted as changes.
    [drawn, before, measured] = [state.shown, null, []];
    showMoments([], "");
    showStatements([], "");
    for (const id of ["compute", "safekeeper", "pageserver", "proxies", "changes", "commit"]) byId(id).replaceChildren();
  }
  // Pin the choice, so that the page stays on this lakebase when other lakebases are created or deleted.
  chosen = state.shown;
  document.title = `${lakebase.name}: ${lakebase.phase || "not begun"}`;
  text(byId("name"), state.shown);
  const phase = byId("phase");
  text(phase, lakebase.phase || "not begun");
  phase.className = `badge ${["Ready", "Asleep"].includes(lakebase.phase) ? "good" : "busy"}`;
  if (before && before.primary !== lakebase.primary) restartAnimation(byId("primary"), "fresh");
  text(byId("primary"), lakebase.primary || "–");
  text(byId("term"), String(lakebase.term));
  position(byId("commit"), lakebase.commit_lsn);
  text(byId("replicas"), `replicas ${lakebase.replicas}${lakebase.spares ? `, spares ${lakebase.spares}` : ""}`);
  text(byId("safekeepers"), lakebase.safekeepers);
  text(byId("page-servers"), lakebase.page_servers);
  text(byId("shards-note"), lakebase.shards_note);
  byId("shards-note").hidden = !lakebase.shards_note;
  for (const kind of ["compute", "safekeeper", "pageserver"]) {
    const members = lakebase.members.filter((member) => member.kind === kind);
    keyed(byId(kind), members, (member) => member.name, makeMember, showMember);
  }
  const proxies = lakebase.members.filter((member) => ["pooler", "door"].includes(member.kind));
  byId("proxies-table").hidden = proxies.length === 0;
  keyed(byId("proxies"), proxies, (member) => member.name, makeMember, showMember);
  text(byId("poolers"), lakebase.poolers);
  text(byId("sleep-note"), lakebase.sleep_note);
  byId("sleep-note").hidden = !lakebase.sleep_note;
  const makeCondition = () => element("li", "", element("span"), element("span", "", element("span"), " ", element("span")));
  keyed(byId("conditions"), lakebase.conditions, (known) => known.type, makeCondition, showCondition);
  const found = notes(lakebase);
  byId("notes-section").hidden = found.length === 0;
  keyed(byId("notes"), found, (note) => note, () => element("li"), text);
  showPast(lakebase);
  const changes = [...(lakebase.change ? [lakebase.change] : []), ...lakebase.changes];
  const longest = Math.max(1, ...changes.map((change) => change.total_ms));
  keyed(byId("changes"), changes, (change) => change.term, makeChange, (row, change) => showChange(row, change, longest));
  const makeEvent = () => element("li", "", element("time"), element("span"), element("span", "message"));
  keyed(byId("events"), lakebase.events, (event) => `${event.time_ms} ${event.reason} ${event.message}`, makeEvent, showEvent);
  byId("no-events").hidden = lakebase.events.length > 0;
  showRates(lakebase);
  // An absolute time: a screen reader would announce a changing age every second.
  const stale = `The operator has not looked since ${timeOf(state.looked_ms)}.`;
  text(byId("news"), state.age_ms > STALE_MS ? stale : newsOf(lakebase));
  before = lakebase;
}

function showMoments(entries, note) {
  const cells = (entry) => [entry.time, String(entry.transaction ?? "–"), entry.what].map((value) => element("td", "", value));
  byId("moments").replaceChildren(...entries.map((entry) => element("tr", "", ...cells(entry))));
  byId("moments-table").hidden = entries.length === 0;
  text(byId("moments-note"), note);
}

/** Runs only on request: a search may read old layers from object storage. */
async function searchHistory() {
  const asked = drawn;
  text(byId("moments-note"), "Searching…");
  try {
    const { entries, remarks } = await (await fetch(`/ui/history?lakebase=${encodeURIComponent(asked)}`)).json();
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
    const { statements, remark } = await (await fetch(`/ui/statements?lakebase=${encodeURIComponent(asked)}`)).json();
    if (asked === drawn) showStatements(statements, remark || `Read from the primary at ${timeOf(Date.now())}.`);
  } catch {
    text(byId("statements-note"), "The operator does not answer.");
  }
}

let next = 0;

async function poll() {
  next = 0;
  const asked = chosen;
  if (!isPaused && !document.hidden) {
    try {
      const answer = await fetch(`/ui/state?lakebase=${encodeURIComponent(asked)}`, { signal: AbortSignal.timeout(ANSWER_MS) });
      if (!answer.ok) throw new Error(answer.statusText);
      const state = await answer.json();
      // The user may have paused the page or chosen another lakebase during the request.
      if (!isPaused && asked === chosen) show(state);
    } catch {
      text(byId("news"), "The operator does not answer. This is what it said last.");
    }
  }
  next = setTimeout(poll, asked === chosen ? INTERVAL_MS : 0);
}

byId("search").addEventListener("click", searchHistory);
byId("read-statements").addEventListener("click", readStatements);
byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  byId("pause").setAttribute("aria-pressed", String(isPaused));
});
byId("lakebases").addEventListener("change", (event) => {
  location.hash = encodeURIComponent(event.target.value);
});
window.addEventListener("hashchange", () => {
  chosen = decodeURIComponent(location.hash.slice(1));
  // Poll at once. If a request is in flight, the next poll follows its answer immediately.
  if (next) {
    clearTimeout(next);
    poll();
  }
});
poll();
