// A line plot over time, with axes and a legend. The pointer or the arrow keys select a sample and show its values.

import {html, svg, update} from "./dom.js";
import {clock, isKnown} from "./format.js";

const HEIGHT = 150;
const MARGIN = {top: 10, right: 8, bottom: 22, left: 58};
const SHORTEST_SPAN_MS = 60e3;
const TICK_STEPS_MS = [15e3, 30e3, 60e3, 120e3, 300e3, 600e3];
const TICK_SPACING = 68; // pixels that a time label needs
const GAP_MS = 5e3; // samples that are further apart are not connected

export class Plot {
    // `options` has title; format, which turns a value into text; series, a list of {name, field}; and optionally
    // base (1024 for bytes) and least (the smallest top of the y axis).
    constructor(element, options) {
        Object.assign(this, {element, options, samples: [], cursorMs: null, pointerX: null});
        element.setAttribute("tabindex", "0");
        element.setAttribute("role", "img");
        element.addEventListener("pointermove", event => this.point(event.clientX));
        element.addEventListener("pointerdown", event => this.point(event.clientX));
        element.addEventListener("pointerleave", event => event.pointerType === "touch" || this.select(null));
        element.addEventListener("blur", () => this.select(null));
        element.addEventListener("keydown", event => this.onKey(event));
        new ResizeObserver(() => this.draw()).observe(element);
    }

    // `samples` are objects with timeMs and the fields of the series, oldest first.
    show(samples) {
        this.samples = samples;
        this.draw();
    }

    point(clientX) {
        this.pointerX = clientX - this.element.getBoundingClientRect().left;
        this.draw();
    }

    select(timeMs) {
        this.pointerX = null;
        this.cursorMs = timeMs;
        this.draw();
    }

    onKey(event) {
        const step = {ArrowLeft: -1, ArrowRight: 1}[event.key];
        if (!step || this.samples.length === 0)
            return;
        event.preventDefault();
        const index = this.samples.findIndex(sample => sample.timeMs === this.cursorMs);
        this.select((this.samples[index < 0 ? this.samples.length - 1 : index + step] ?? this.samples[index]).timeMs);
    }

    draw() {
        const {title, series, format} = this.options;
        const width = this.element.clientWidth;
        if (this.samples.length === 0 || width === 0)
            return;
        const values = this.samples.flatMap(sample => series.map(({field}) => sample[field])).filter(isKnown);
        const scale = this.scale(width, values);
        const cursor = this.cursor(scale);
        const described = cursor ?? this.samples.at(-1);
        this.element.setAttribute("aria-label", `${title} at ${clock(described.timeMs)}: ` +
            series.map(({name, field}) => `${name} ${format(described[field])}`).join(", "));
        update(this.element,
            svg("svg", {width, height: HEIGHT},
                this.drawAxes(scale),
                series.map(({field}, i) => this.drawSeries(scale, field, i)),
                values.length === 0 &&
                    svg("text", {class: "no-data", x: (scale.left + scale.right) / 2, y: HEIGHT / 2 - 20}, "no data"),
                cursor && this.drawCursor(scale, cursor)),
            cursor && this.drawTooltip(cursor, scale.x(cursor.timeMs) > width / 2));
    }

    scale(width, values) {
        const {base = 1000, least = 1} = this.options;
        const endMs = this.samples.at(-1).timeMs;
        const spanMs = Math.max(SHORTEST_SPAN_MS, endMs - this.samples[0].timeMs);
        const [left, right, bottom] = [MARGIN.left, width - MARGIN.right, HEIGHT - MARGIN.bottom];
        const top = 2 * roundUp(Math.max(least, ...values) / 2, base);
        return {
            left, right, bottom, top, endMs, spanMs,
            x: timeMs => right - (right - left) * (endMs - timeMs) / spanMs,
            y: value => bottom - (bottom - MARGIN.top) * value / top,
        };
    }

    // Returns the selected sample, or undefined.
    cursor(scale) {
        if (this.pointerX === null)
            return this.samples.find(sample => sample.timeMs === this.cursorMs);
        const distance = sample => Math.abs(scale.x(sample.timeMs) - this.pointerX);
        return this.samples.reduce((best, sample) => distance(sample) < distance(best) ? sample : best);
    }

    drawAxes({left, right, bottom, top, endMs, spanMs, x, y}) {
        const stepMs = TICK_STEPS_MS.find(step => (right - left) * step / spanMs >= TICK_SPACING) ?? spanMs;
        const times = [];
        for (let timeMs = Math.ceil((endMs - spanMs) / stepMs) * stepMs; timeMs <= endMs; timeMs += stepMs)
            times.push(timeMs);
        return svg("g", {class: "axes"},
            [0, top / 2, top].map(value => [
                svg("line", {x1: left, x2: right, y1: y(value), y2: y(value)}),
                svg("text", {class: "y", x: left - 8, y: y(value) + 4}, value ? this.options.format(value) : "0"),
            ]),
            times.map(timeMs => [
                svg("line", {x1: x(timeMs), x2: x(timeMs), y1: bottom, y2: bottom + 4}),
                x(timeMs) < right - 18 && svg("text", {class: "x", x: x(timeMs), y: HEIGHT - 4}, clock(timeMs)),
            ]));
    }

    drawSeries({x, y, bottom}, field, index) {
        const runs = [];
        let previous = null;
        for (const sample of this.samples) {
            if (isKnown(sample[field])) {
                if (!previous || sample.timeMs - previous.timeMs > GAP_MS)
                    runs.push([]);
                runs.at(-1).push([x(sample.timeMs).toFixed(1), y(sample[field]).toFixed(1)]);
            }
            previous = isKnown(sample[field]) ? sample : null;
        }
        // Repeating the first point makes a run of one sample visible as a dot.
        const line = run => `M${run[0]}L${run.join("L")}`;
        const area = run => `${line(run)}V${bottom}H${run[0][0]}Z`;
        return svg("g", {class: `series-${index}`},
            index === 0 && svg("path", {class: "area", d: runs.map(area).join("")}),
            svg("path", {class: "line", d: runs.map(line).join("")}));
    }

    drawCursor({x, y, bottom}, sample) {
        const at = x(sample.timeMs);
        return svg("g", {class: "cursor"},
            svg("line", {x1: at, x2: at, y1: MARGIN.top, y2: bottom}),
            this.options.series.map(({field}, i) => isKnown(sample[field]) &&
                svg("circle", {class: `series-${i}`, cx: at, cy: y(sample[field]), r: 3.5})));
    }

    drawTooltip(sample, isOnLeft) {
        return html("div", {class: `tooltip ${isOnLeft ? "left" : "right"}`},
            html("time", {}, clock(sample.timeMs)),
            this.options.series.map(({name, field}, i) =>
                html("div", {}, legendMark(i), name, html("b", {}, this.options.format(sample[field])))));
    }
}

// A piece of the series' line, which has its own dash pattern as well as its own colour.
export function legendMark(index) {
    return svg("svg", {class: `mark series-${index}`, width: 16, height: 8, "aria-hidden": "true"},
        svg("path", {class: "line", d: "M1,4H15"}));
}

// Rounds up to a number that reads well on an axis, in units that are powers of `base`.
function roundUp(value, base) {
    const unit = base ** Math.max(0, Math.floor(Math.log(value) / Math.log(base)));
    if (base === 1024)
        return unit * 2 ** Math.ceil(Math.log2(value / unit));
    const magnitude = 10 ** Math.floor(Math.log10(value));
    return magnitude * [1, 1.5, 2, 3, 4, 5, 7.5, 10].find(factor => factor * magnitude >= value);
}
