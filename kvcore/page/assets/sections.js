// One function for each section of the page, named after the section's id. Each takes the status, which
// docs/reference/status-json.md describes, and returns the content, or null if the section does not apply to this
// store.

import {html, svg, untrusted} from "./dom.js";
import * as format from "./format.js";
import {
    badge, empty, expanded, heading, icon, meter, note, shorten, table, tableHead, tableRow, toggle,
} from "./widgets.js";

const SLOTS = 16384;
const SHARD_COLOURS = 6;
const SHARD_LEVELS = {ok: "ok", degraded: "warning", "failing-over": "danger", down: "danger"};
const BUCKET_LEVELS = {ok: "ok", full: "danger", failing: "danger"};
const LEVEL_NAMES = {ok: "OK", warning: "Warning", danger: "Critical"};
const EVENT_LEVELS = {
    loss: "danger", down: "danger", quorum: "danger", waits: "danger", trouble: "danger",
    failover: "warning", "new-primary": "warning", "out-of-sync": "warning", silent: "warning",
    up: "ok", "in-sync": "ok", back: "ok", well: "ok",
};

const membersOf = status => (status.shards ?? []).flatMap(shard => shard.members);
const ago = (status, timeMs) => html("time", {title: new Date(timeMs).toString()},
    `${format.age((status.time_ms - timeMs) / 1000)}\u00a0ago`);
const mono = text => untrusted(text ?? format.UNKNOWN, "mono");

// Shows `commands` in backquotes as code. Not for text that may contain a key or a client's name.
const prose = text => text.split(/`([^`]*)`/).map((part, i) => html(i % 2 ? "code" : "span", {}, untrusted(part)));

function clientName({client, address, user}) {
    return [untrusted(client || "unnamed"), " ", note(user && ["as ", untrusted(user), " "], mono(address))];
}

// The request rate of a row, with a bar that compares it to the busiest row.
function rateColumn(rows) {
    const most = Math.max(...rows.map(row => row.requests_per_s ?? 0));
    return ["Requests", "number",
        row => [format.rate(row.requests_per_s), most > 0 && meter(row.requests_per_s / most)]];
}

// Returns false if no daemon replies, or if all reject the login's queries.
export const hasDetails = status =>
    !status.error && !(membersOf(status).length > 0 && membersOf(status).every(member => member.restricted));

// These findings are also listed in the section of the sentinel check.
const isSentinelPrecaution = finding => finding.kind === "sentinel-check" && finding.precaution;

const isProblem = finding => finding.active && !finding.precaution;
const causesOf = status => (status.findings ?? []).filter(finding => !finding.cause);
const isDown = shard => SHARD_LEVELS[shard.state] === "danger";

export function headline(status) {
    const active = causesOf(status).filter(finding => finding.active);
    const problems = active.filter(isProblem);
    if (status.error)
        return {level: "danger", text: "The store does not reply"};
    if (active.length === 0)
        return {level: "ok", text: "Healthy"};
    if (problems.length === 0)
        return {level: "ok", text: "Serving normally"};
    return {level: status.health, text: format.plural(problems.length, "problem")};
}

// The given address is often the daemon's own socket, so the title names the members.
export function storeName(status) {
    const MAX = 5;
    const names = membersOf(status).map(member => member.address.replace(/:7400$/, "")).sort();
    if (names.length === 0 || names[0].startsWith("kv+unix:"))
        return location.host;
    return names.slice(0, MAX).join(", ") + (names.length > MAX ? ` and ${names.length - MAX} more` : "");
}

function describeStore(status) {
    const members = membersOf(status);
    const sentinels = status.sentinels ?? [];
    const up = (list, noun) => `${list.filter(item => item.up).length} of ${format.plural(list.length, noun)} up`;
    if (status.kind === "node" && members[0]?.up)
        return "A single node without replicas";
    return [
        status.kind === "cluster" && format.plural(status.shards.length, "shard"),
        members.length > 0 && up(members, "node"),
        sentinels.length > 0 && up(sentinels, "sentinel"),
        status.truncated && "further daemons are not shown",
    ].filter(Boolean).join(" \u00b7 ");
}

function listConsequences(status, {kind, subject}) {
    const all = status.findings.filter(finding => finding.cause === kind && (finding.cause_subject ?? "") === subject);
    return all.length > 0 && html("div", {class: "consequences"},
        toggle(kind, "Show consequences", "Hide consequences"),
        expanded.has(kind) && all.map(finding => html("p", {class: "note"},
            !finding.active && `${format.age(finding.age_ms / 1000)} ago: `, untrusted(finding.text))));
}

export function findings(status) {
    const {level, text} = headline(status);
    const all = causesOf(status);
    const [precaution, ...morePrecautions] = all.filter(isSentinelPrecaution);
    const listed = all.filter(finding => !morePrecautions.includes(finding));
    // Problems come first and are never hidden, so the reader sees as many as the headline counts.
    const limit = Math.max(5, listed.filter(isProblem).length);
    const [shown, button] = shorten("findings", listed, limit, `Show ${listed.length - limit} more`);
    const item = finding => html("li", {class: finding.active ? finding.level : "ended"},
        finding.active ? badge(finding.level, finding.precaution ? "At risk" : LEVEL_NAMES[finding.level]) :
            badge("neutral", `${format.age(finding.age_ms / 1000)} ago`),
        html("div", {}, html("p", {}, untrusted(finding.text)),
            finding.remedy && html("p", {class: "note"}, prose(finding.remedy)),
            listConsequences(status, finding),
            finding === precaution && morePrecautions.length > 0 && html("a", {href: "#checks"},
                `${format.exact(morePrecautions.length)} more in the sentinel check`)));
    return [
        html("div", {class: `headline ${level}`},
            icon(level), html("h2", {}, text), note(status.error ? untrusted(status.error) : describeStore(status))),
        shown.length > 0 && html("ul", {class: "findings"}, shown.map(item)),
        button,
    ];
}

export function totals(status) {
    const total = status.totals ?? {};
    const figure = (title, value, detail) =>
        html("div", {}, html("dt", {}, title), html("dd", {}, value), html("dd", {class: "note"}, detail));
    return html("dl", {},
        figure("Keys", format.exact(total.keys),
            total.keys === 0 ? "the store is empty" : `${format.rate(total.expiries_per_s)} expire`),
        figure("Evictions", format.rate(total.evictions_per_s), `${format.rate(total.rejected_per_s)} writes rejected`),
        figure("Errors", format.rate(total.errors_per_s), `of ${format.rate(total.requests_per_s)} requests`),
        figure("Network out", perSecond(total.out_bytes_per_s), `${perSecond(total.in_bytes_per_s)} in`),
        figure("Connections", format.exact(total.connections), `${format.exact(total.mounts)} from mounts`),
        figure("Waiting writes", format.exact(total.writers_waiting), "for a mount's recall"));
}

const perSecond = bytes => format.isKnown(bytes) ? `${format.bytes(bytes)}/s` : format.UNKNOWN;

function daemonBadge({up, state, role, in_sync: isInSync}) {
    if (!up)
        return badge(state === "connecting" ? "neutral" : "danger", state ?? "down");
    if (role === "sentinel")
        return badge("ok", "up");
    if (role === "replica" && state === "following")
        return isInSync ? badge("ok", "in sync") : badge("warning", "out of sync");
    return badge(state === "serving" || state === "following" ? "ok" : "warning", state ?? "unknown");
}

function memberHealth(member) {
    const progress = format.isKnown(member.copied_percent) && `${member.copied_percent}% copied`;
    const detail = member.error || progress || (member.restricted && "needs the permission monitor");
    return [daemonBadge(member), detail && html("div", {class: "note"}, untrusted(detail))];
}

function memberLag({role, behind_ms: lagMs, behind_records: records}) {
    if (role === "primary")
        return format.UNKNOWN;
    return [format.milliseconds(lagMs), records > 0 && html("div", {class: "note"}, format.plural(records, "record"))];
}

function memberMemory({used_bytes: used, max_bytes: max}) {
    return [format.bytes(used), max > 0 && [note(` of ${format.bytes(max)}`), meter(used / max)]];
}

const memberDisk = ({disk_free_bytes: free}) => format.bytes(free < 0 ? null : free);

const MEMBER_COLUMNS = [
    ["Node", "name", member => mono(member.address)],
    ["Role", "", ({role}) => html("span", {class: `role ${role === "primary" ? role : ""}`}, role)],
    ["Health", "", memberHealth],
    ["Lag", "number", memberLag],
    ["Requests", "number", member => format.rate(member.requests_per_s)],
    ["p99", "number", member => format.microseconds(member.p99_us)],
    ["Memory", "number memory", memberMemory],
    ["Free disk", "number", memberDisk],
    ["Uptime", "number", member => html("span", {title: member.version && `version ${member.version}`},
        format.age(member.uptime_s))],
];

function memberGroup(title, members) {
    return html("tbody", {},
        title && html("tr", {class: "group"}, html("th", {colspan: MEMBER_COLUMNS.length, scope: "rowgroup"}, title)),
        members.map(member => tableRow(MEMBER_COLUMNS, member)));
}

export function shards(status) {
    if (!status.shards?.length)
        return null;
    const hasShards = status.kind === "cluster" || status.kind === "shard";
    // Unhealthy shards come first in a long list, so that shortening it hides none of them.
    const all = status.shards.length <= 6 ? status.shards :
        [...status.shards].sort((a, b) => (a.state === "ok") - (b.state === "ok"));
    const [shown, button] = shorten("shards", all, 6);
    const title = shard => [untrusted(shard.name || "Shard"),
        badge(SHARD_LEVELS[shard.state] ?? "neutral", shard.state),
        format.isKnown(shard.epoch) && note(`epoch ${shard.epoch}`), shard.note && note(prose(shard.note))];
    return [
        heading(hasShards ? "Shards and members" : "Nodes"),
        html("table", {}, tableHead(MEMBER_COLUMNS),
            shown.map(shard => memberGroup(hasShards && title(shard), shard.members)),
            status.proxies?.length > 0 && memberGroup("Proxies", status.proxies)),
        button,
    ];
}

export function buckets({buckets = []}) {
    if (buckets.length === 0)
        return null;
    const requests = (rate, p99) =>
        [format.rate(rate), html("div", {class: "note"}, `p99 ${format.microseconds(p99)}`)];
    const locations = new Set(buckets.map(row => row.location).filter(Boolean));
    // Only the primary moves files, so a replica has no sizes and no requests.
    const ofPrimary = cell => row => format.isKnown(row.size_bytes) ? cell(row) : format.UNKNOWN;
    return [heading("Bucket", mono([...locations].join(", "))), table("buckets", [
        ["Node", "name", row => mono(row.node)],
        ["Health", "", row => badge(BUCKET_LEVELS[row.state] ?? "neutral", row.state)],
        ["Size with memory", "number", ofPrimary(row =>
            [format.bytes(row.size_bytes), note(` of ${format.bytes(row.max_size_bytes)}`), meter(row.used_ratio)])],
        ["Fetches", "number", ofPrimary(row => requests(row.gets_per_s, row.get_p99_us))],
        ["Uploads", "number", ofPrimary(row => requests(row.puts_per_s, row.put_p99_us))],
        ["Errors", "number", row => format.exact(row.errors)],
        ["Lost objects", "number", row => format.exact(row.lost)],
    ], buckets)];
}

export function slots(status) {
    if (status.kind !== "cluster" || status.shards.length < 2)
        return null;
    const share = slots => `${(100 * slots / SLOTS).toFixed(3)}%`;
    const number = shard => shard.name.replace(/^\D*/, "");
    const colour = shard => `shard-${(Number(number(shard)) + SHARD_COLOURS - 1) % SHARD_COLOURS}`;
    const segment = (shard, [first, last]) => svg("g", {class: colour(shard)},
        svg("title", {}, `${shard.name}: slots ${first} to ${last}`),
        svg("rect", {x: share(first), width: share(last - first + 1), height: "100%"}),
        last - first > SLOTS / 20 && svg("text", {x: share((first + last) / 2), y: 17}, number(shard)));
    const keys = shard => shard.members.find(member => member.address === shard.primary)?.keys;
    const [shown, button] = shorten("slots", status.shards, 12);
    return [
        heading("Slot distribution", `${format.exact(SLOTS)} hash slots`),
        svg("svg", {class: "slot-map", role: "img", "aria-label": "The slots of each shard"},
            status.shards.map(shard => (shard.slot_ranges ?? []).map(range => segment(shard, range)))),
        html("ul", {class: "slot-legend"}, shown.map(shard => html("li", {},
            html("span", {class: `swatch ${colour(shard)}`}), untrusted(shard.name),
            note(format.plural(shard.slots, "slot"), " \u00b7 ", format.plural(keys(shard), "key"))))),
        button,
    ];
}

function mountHealth(mount) {
    if (mount.recall_ms >= 500)
        return [badge("danger", "blocks writers"),
            html("div", {class: "note"}, `recall pending for ${format.milliseconds(mount.recall_ms)}`)];
    if (mount.blocked && mount.state === "connected")
        return [badge("danger", "blocked"), html("div", {class: "note"}, "waits for a primary")];
    return mount.state === "connected" ? badge("ok", "connected") : badge("warning", "disconnected");
}

export function limits({limits = [], limits_omitted: omitted}) {
    if (limits.length === 0)
        return null;
    const order = omitted ? `fullest first; ${omitted} more are not listed` : "fullest first";
    return [heading("Directory limits", order), table("limits", [
        ["Directory", "name", row => mono(row.directory)],
        ["Used", "number", row =>
            [format.bytes(row.used_bytes), note(` of ${format.bytes(row.max_bytes)}`), meter(row.used_ratio)]],
        ["Evictions", "number", row => format.rate(row.evictions_per_s)],
        ["Rejected writes", "number", row => format.rate(row.rejected_per_s)],
        ["Node", "", row => mono(row.node)],
    ], limits)];
}

export function mounts({mounts = [], shards = []}) {
    return [heading("Mounts"), table("mounts", [
        ["Mount", "name", clientName],
        ["Health", "", mountHealth],
        ["Requests", "number", mount => format.rate(mount.requests_per_s)],
        ["Leases", "number", mount => format.exact(mount.leases)],
    ], mounts, shards.some(isDown) ? "The mounts are unknown while there is no primary." : "No mount is connected.")];
}

export function locks({locks = [], totals}) {
    const summary = locks.length > 0 &&
        `${format.exact(totals.locks_held)} held, ${format.exact(totals.locks_waiting)} waiting`;
    return [heading("Locks", summary), table("locks", [
        ["Key", "name", lock => lock.key ? mono(lock.key) : note("unlinked file")],
        ["State", "", lock => lock.state === "held" ? "held" : badge("warning", "waiting")],
        ["Type", "", lock => lock.type],
        ["Client", "text", lock => untrusted(lock.client ?? "")],
    ], locks, "No locks are held.")];
}

export function clients({clients = []}) {
    return [heading("Busiest clients"), table("clients", [
        ["Client", "name", clientName],
        ["Node", "", client => mono(client.node)],
        rateColumn(clients),
    ], clients, "No client is sending requests.")];
}

export function prefixes({prefixes = []}) {
    return [heading("Busiest prefixes"), table("prefixes", [
        ["Prefix", "name", ({prefix}) => prefix ? mono(prefix) : note("top level")],
        rateColumn(prefixes),
    ], prefixes, "No keys are being accessed.")];
}

export function slowlog(status) {
    return [heading("Slow requests", "newest first"), table("slowlog", [
        ["Request", "name", row => [html("b", {}, untrusted(row.operation)), " ", mono(row.key ?? "")]],
        ["Duration", "number", row => format.microseconds(row.duration_us)],
        ["When", "number", row => ago(status, row.time_ms)],
        ["Waited for", "text", row => untrusted(row.waited_for || format.UNKNOWN)],
        ["Client", "text", row => untrusted(row.client || "unnamed")],
        ["Node", "", row => mono(row.node)],
    ], status.slowlog ?? [], "No slow requests have been recorded.")];
}

export function operations({operations = []}) {
    return [heading("Operations"), table("operations", [
        ["Operation", "name", row => mono(row.name)],
        ["p50", "number", row => format.microseconds(row.p50_us)],
        ["p99", "number", row => format.microseconds(row.p99_us)],
        ["Errors", "number", row => format.rate(row.errors_per_s)],
        rateColumn(operations),
    ], operations, "No requests are arriving.")];
}

export function events(status) {
    const all = status.events ?? [];
    const [shown, button] = shorten("events", all, 5);
    const last = all.find(event => event.failover);
    const item = event => html("li", {}, icon(EVENT_LEVELS[event.event] ?? "neutral"), html("div", {},
        html("p", {}, html("b", {}, untrusted(event.event)), " ", untrusted(event.shard), " ",
            note(ago(status, event.time_ms))),
        html("p", {class: "note"}, prose(event.text))));
    if (!status.sentinels?.length && all.length === 0)
        return [heading("Failovers and events"), empty("No sentinels monitor this store, so it does not fail over.")];
    return [
        heading("Failovers and events", last ? ["last failover ", ago(status, last.time_ms)] : "no recent failover"),
        all.length > 0 ? html("ul", {class: "events"}, shown.map(item)) : empty("The sentinels have no events."),
        button,
    ];
}

export function checks({sentinels = [], checks = []}) {
    if (sentinels.length === 0)
        return null;
    const [shown, button] = shorten("checks", checks);
    const level = check => check.level !== "ok" && !check.fault ? badge("warning", "At risk") :
        badge(check.level, LEVEL_NAMES[check.level]);
    return [
        heading("Sentinel check", "would each shard survive one more failure?"),
        html("ul", {class: "sentinels"}, sentinels.map(sentinel =>
            html("li", {}, mono(sentinel.address), daemonBadge(sentinel), note(untrusted(sentinel.error ?? ""))))),
        html("ul", {class: "findings"}, shown.map(check => html("li", {}, level(check),
            html("p", {}, check.shard && [html("b", {}, untrusted(check.shard)), " "], prose(check.text))))),
        button,
    ];
}
