// Polls status.json while the page is visible, and keeps the sections, the plots and the connection state current.

import {containsSelection, html, untrusted, update} from "./dom.js";
import * as format from "./format.js";
import {Plot, legendMark} from "./plot.js";
import * as sections from "./sections.js";
import {badge, empty, expanded, icon, note} from "./widgets.js";

const POLL_MS = 500; // half of the daemon's interval, so that no sample is missed
const TIMEOUT_MS = 8000;
const STALE_MS = 4000;
const HISTORY_MS = 10 * 60e3;

const PLOTS = [
    {
        title: "Requests", format: format.rate, least: 2,
        series: [{name: "all", field: "requests_per_s"}, {name: "errors", field: "errors_per_s"}],
    },
    {
        title: "Latency", format: format.microseconds, least: 20,
        series: [{name: "p99", field: "p99_us"}, {name: "p50", field: "p50_us"}],
    },
    {
        title: "Memory", format: format.bytes, base: 1024, least: 1024,
        series: [{name: "used", field: "used_bytes"}],
        detail: totals => totals.max_bytes > 0 && `of ${format.bytes(totals.max_bytes)}`,
    },
    {
        title: "Hit ratio", format: format.percent,
        series: [{name: "hits", field: "hit_ratio"}],
        detail: totals => format.isKnown(totals.misses_per_s) && `${format.rate(totals.misses_per_s)} misses`,
        isHidden: totals => totals.mounts > 0, // no node sees the hits in a mount's cache
    },
];

const byId = id => document.getElementById(id);
const plots = PLOTS.map(createPlot);
let status = null;
let samples = [];
let receivedMs = Date.now(); // when the latest new status arrived, by the browser's clock
let watchedSinceMs = Date.now(); // when the page last became visible
let failure = null; // why the latest poll failed

function createPlot(options) {
    const [caption, canvas] = [html("div", {class: "caption"}), html("div", {class: "plot"})];
    const card = html("section", {class: "card"}, caption, canvas);
    byId("plots").append(card);
    return {options, card, caption, plot: new Plot(canvas, options)};
}

// Leaves an element as it is while the reader has text in it selected.
function updateUnlessSelected(element, content) {
    const isSelected = containsSelection(element);
    element.classList.toggle("paused", isSelected);
    if (!isSelected)
        update(element, content);
}

function renderStatus() {
    const totals = status.totals ?? {};
    updateUnlessSelected(byId("store"), untrusted(sections.storeName(status), "mono"));
    for (const element of document.querySelectorAll("main > section")) {
        // Without the store's reply, an empty list would wrongly say that there is nothing.
        const isKnown = sections.hasDetails(status) || element.id === "findings" || element.id === "shards";
        updateUnlessSelected(element, isKnown && sections[element.id](status));
    }
    byId("plots").hidden = false;
    for (const {options, card, caption, plot} of plots) {
        card.hidden = options.isHidden?.(totals) ?? false;
        if (card.hidden)
            continue;
        const legend = options.series.length > 1 && options.series.map(({name}, i) => note(legendMark(i), name));
        updateUnlessSelected(caption, [
            html("h2", {}, options.title),
            html("div", {class: "legend"}, legend),
            html("p", {}, html("b", {}, options.format(totals[options.series[0].field])), " ",
                note(options.detail?.(totals))),
        ]);
        plot.show(samples);
    }
}

function renderConnection() {
    const isStale = failure !== null || Date.now() - Math.max(receivedMs, watchedSinceMs) > STALE_MS;
    const state = isStale ? {level: "danger", text: "No data"} : status && sections.headline(status);
    const name = status ? sections.storeName(status) : "status";
    document.title = state ? `${state.text} \u00b7 kvfs ${name}` : "kvfs status";
    document.body.classList.toggle("stale", isStale);
    if (isStale)
        update(byId("connection"), badge("danger", status ? "Stale" : "No data"));
    else
        update(byId("connection"), status ? badge("ok", "Live") : badge("neutral", "Connecting"));
    update(byId("alert"), isStale && html("p", {}, icon("danger"), html("span", {},
        html("b", {}, failure ?? "The daemon has stopped sending new data."),
        status && ` The page shows the state at ${format.clock(receivedMs)}.`, " Retrying.")));
}

function accept(next) {
    if (next.time_ms === status?.time_ms)
        return;
    status = next;
    receivedMs = Date.now();
    // Also drops samples from the future, which exist after the daemon's clock was set back.
    samples = samples.filter(({timeMs}) => timeMs < next.time_ms && timeMs > next.time_ms - HISTORY_MS);
    samples.push({...next.totals, timeMs: next.time_ms});
    renderStatus();
}

// Returns the status, or null after setting `failure`.
async function fetchStatus() {
    try {
        // fetch rejects a relative URL if the page's own URL contains a login.
        const url = new URL("status.json", location.origin + location.pathname);
        const reply = await fetch(url, {cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS)});
        if (reply.ok) {
            const next = await reply.json();
            failure = null;
            return next;
        }
        failure = `The daemon replied with HTTP ${reply.status}: ${(await reply.text()).trim().slice(0, 200)}`;
    } catch {
        failure = `The daemon at ${location.host} is unreachable.`;
    }
    return null;
}

async function poll() {
    try {
        const next = document.hidden ? null : await fetchStatus();
        if (next)
            accept(next);
    } finally {
        setTimeout(poll, failure ? 4 * POLL_MS : POLL_MS);
        renderConnection();
    }
}

document.addEventListener("click", event => {
    const name = event.target.dataset.list;
    if (!name)
        return;
    if (!expanded.delete(name))
        expanded.add(name);
    document.getSelection().removeAllRanges();
    renderStatus();
});
document.addEventListener("visibilitychange", () => watchedSinceMs = Date.now());
update(byId("findings"), empty("Waiting for the first status\u2026"));
// A poll can hang until its timeout, and the page must not look live meanwhile.
setInterval(renderConnection, 1000);
poll();
