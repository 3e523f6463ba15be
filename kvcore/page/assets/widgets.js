// The parts that several sections share: headings, tables, badges and meters.

import {html, svg} from "./dom.js";
import {exact, isKnown} from "./format.js";

const ROWS_SHOWN = 6;

// The names of the lists that the reader has expanded.
export const expanded = new Set();

// Each level has its own shape, so that colour is never the only signal.
const ICONS = {
    ok: ["M8,1a7,7 0 1 0 0,14a7,7 0 0 0 0,-14", "M5,8.2l2.1,2.1l3.9,-4.4"],
    warning: ["M7,1.6q1,-1.4 2,0l6.6,11.6q0.7,1.6 -1,1.7h-13.2q-1.7,-0.1 -1,-1.7z", "M8,5.6v3.4M8,12v0.1"],
    danger: ["M5,1h6l4,4v6l-4,4h-6l-4,-4v-6z", "M5.6,5.6l4.8,4.8M10.4,5.6l-4.8,4.8"],
    neutral: ["M8,1a7,7 0 1 0 0,14a7,7 0 0 0 0,-14", "M5,8h6"],
};

export function icon(level) {
    const [shape, sign] = ICONS[level] ?? ICONS.neutral;
    return svg("svg", {class: `icon ${level}`, viewBox: "0 0 16 16", "aria-hidden": "true"},
        svg("path", {d: shape}), svg("path", {class: "sign", d: sign}));
}

export const badge = (level, text) => html("span", {class: `badge ${level}`}, icon(level), text);

export const note = (...children) => html("span", {class: "note"}, children);

export const empty = (...children) => html("p", {class: "empty"}, children);

export const heading = (title, subtitle) => html("div", {class: "heading"}, html("h2", {}, title), note(subtitle));

// A horizontal bar that illustrates the number next to it.
export function meter(ratio) {
    return isKnown(ratio) && svg("svg", {class: "meter", "aria-hidden": "true"},
        svg("rect", {width: `${(100 * Math.min(1, ratio)).toFixed(1)}%`, height: "100%"}));
}

// Returns the items to show, and the button that expands or collapses a long list.
export function shorten(name, items, limit = ROWS_SHOWN, label = `Show all ${exact(items.length)}`) {
    if (items.length <= limit)
        return [items, null];
    return [expanded.has(name) ? items : items.slice(0, limit), toggle(name, label, "Show fewer")];
}

// The button that expands or collapses a list.
export function toggle(name, showText, hideText) {
    const isExpanded = expanded.has(name);
    return html("button", {"data-list": name, "aria-expanded": String(isExpanded)}, isExpanded ? hideText : showText);
}

// A column is [title, class, function that returns a row's cell]. The classes: "name" identifies the row, "number" is
// right-aligned, and "text" may be long. On a phone each row becomes a block, with the titles as labels.
export function tableHead(columns) {
    return html("thead", {}, html("tr", {}, columns.map(([title, kind]) => html("th", {class: kind}, title))));
}

export function tableRow(columns, row) {
    return html("tr", {},
        columns.map(([title, kind, cell]) => html("td", {class: kind, "data-title": title}, cell(row))));
}

export function table(name, columns, rows, emptyText) {
    if (rows.length === 0)
        return empty(emptyText);
    const [shown, button] = shorten(name, rows);
    return [html("table", {}, tableHead(columns), html("tbody", {}, shown.map(row => tableRow(columns, row)))), button];
}
