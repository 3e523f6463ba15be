// Builds elements and updates the page in place. Strings only ever become text nodes, never markup.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

// Control characters, bidirectional overrides, invisible formatting characters and line separators.
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;

// html("td", {class: "number"}, child, ...). A child is a node, a string or an array; null and false are skipped.
export function html(tag, attributes, ...children) {
    return fill(document.createElement(tag), attributes, children);
}

export function svg(tag, attributes, ...children) {
    return fill(document.createElementNS(SVG_NAMESPACE, tag), attributes, children);
}

// Shows text that clients control. Invisible characters appear as escapes, and <bdi> keeps right-to-left text from
// reordering its surroundings.
export function untrusted(text, className = "") {
    const parts = String(text).split(INVISIBLE);
    return html("bdi", {class: className, dir: "ltr"},
        parts.map((part, i) => i % 2 ? html("span", {class: "escape"}, escapeCharacter(part)) : part));
}

// Makes `children` the content of `parent`. Nodes that are unchanged stay, and so do the focus and scroll positions.
export function update(parent, ...children) {
    updateChildren(parent, html("div", {}, children));
}

export function containsSelection(element) {
    const selection = document.getSelection();
    return !selection.isCollapsed && selection.getRangeAt(0).intersectsNode(element);
}

function fill(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes)) {
        if (value !== null && value !== undefined && value !== "")
            element.setAttribute(name, value);
    }
    for (const child of children.flat(Infinity)) {
        if (child !== null && child !== undefined && child !== false && child !== "")
            element.append(child);
    }
    return element;
}

function escapeCharacter(character) {
    const code = character.codePointAt(0);
    const named = {"\n": "\\n", "\r": "\\r", "\t": "\\t"}[character];
    return named ?? (code < 0x80 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u{${code.toString(16)}}`);
}

function updateChildren(parent, model) {
    const wanted = [...model.childNodes];
    wanted.forEach((node, i) => {
        const current = parent.childNodes[i];
        if (!current)
            parent.append(node);
        else if (current.nodeName !== node.nodeName)
            current.replaceWith(node);
        else if (!current.isEqualNode(node))
            updateNode(current, node);
    });
    while (parent.childNodes.length > wanted.length)
        parent.lastChild.remove();
}

function updateNode(node, model) {
    if (node.nodeType === Node.TEXT_NODE) {
        node.textContent = model.textContent;
        return;
    }
    for (const name of node.getAttributeNames()) {
        if (!model.hasAttribute(name))
            node.removeAttribute(name);
    }
    for (const {name, value} of model.attributes) {
        if (node.getAttribute(name) !== value)
            node.setAttribute(name, value);
    }
    updateChildren(node, model);
}
