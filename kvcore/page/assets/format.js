// Formats numbers with their units. A value that is unknown (null or undefined) becomes a dash.

export const UNKNOWN = "\u2013";
const NO_BREAK_SPACE = "\u00a0";

export const isKnown = value => Number.isFinite(value);

// Divides by the largest unit that the value reaches, and keeps three significant digits.
function scaled(value, units) {
    if (!isKnown(value))
        return UNKNOWN;
    const rounded = number => Number(number >= 100 ? number.toFixed(0) : number.toPrecision(number < 1 ? 2 : 3));
    const [size, suffix] = units.filter(([size]) => rounded(value / size) >= 1).pop() ?? units[0];
    return rounded(value / size) + suffix.replace(" ", NO_BREAK_SPACE);
}

export const count = value => scaled(value, [[1, ""], [1e3, "k"], [1e6, "M"], [1e9, "G"]]);

export const exact = value => isKnown(value) ? value.toLocaleString("en-US") : UNKNOWN;

export const rate = value => isKnown(value) ? `${count(value)}/s` : UNKNOWN;

export const bytes = value =>
    scaled(value, [[1, " B"], [2 ** 10, " KiB"], [2 ** 20, " MiB"], [2 ** 30, " GiB"], [2 ** 40, " TiB"]]);

export const microseconds = value => scaled(value, [[1, " \u00b5s"], [1e3, " ms"], [1e6, " s"], [6e7, " min"]]);

export const milliseconds = value => scaled(value, [[1, " ms"], [1e3, " s"], [6e4, " min"], [3.6e6, " h"]]);

export const percent = ratio => isKnown(ratio) ? `${Number((100 * ratio).toFixed(1))}%` : UNKNOWN;

// An age in whole units: "42 s", "3 min", "5 h", "12 d".
export function age(seconds) {
    if (!isKnown(seconds))
        return UNKNOWN;
    const units = [[1, "s"], [60, "min"], [3600, "h"], [86400, "d"]];
    const [size, unit] = units.filter(([size]) => seconds >= 2 * size).pop() ?? units[0];
    return Math.max(0, Math.floor(seconds / size)) + NO_BREAK_SPACE + unit;
}

// The time of day in the browser's time zone.
export const clock = timeMs => new Date(timeMs).toTimeString().slice(0, 8);

export const plural = (number, noun) => `${exact(number)} ${noun}${number === 1 ? "" : "s"}`;
