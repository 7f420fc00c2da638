// DOM helpers. Data is only ever set as text, so nothing from a node or a caller becomes markup.

const SVG = "http://www.w3.org/2000/svg";

export const byId = (id) => document.getElementById(id);

/** An element with attributes and children; a child is a node or a text. */
export function element(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  return filled(made, attributes, children);
}

/** An SVG element with attributes and children. */
export function drawn(tag, attributes = {}, ...children) {
  const made = document.createElementNS(SVG, tag);
  return filled(made, attributes, children);
}

function filled(made, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== null && value !== "") made.setAttribute(name, value);
  }
  made.append(...children);
  return made;
}

/** Sets the text only if it changed, which preserves selection and focus. */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/**
 * Reconciles a parent's children with a list of items, in order. Existing children are reused by key.
 * `make(item)` makes a child, `update(child, item)` shows the item in it.
 */
export function keyed(parent, items, key, make, update) {
  // Items can share a key, as two leases of one counter do.
  const unused = new Set(parent.children);
  const known = new Map([...unused].map((child) => [child.dataset.key, child]));
  let before = null;
  for (const item of items) {
    const name = String(key(item));
    let child = known.get(name);
    known.delete(name);
    unused.delete(child);
    if (!child) {
      child = make(item);
      child.dataset.key = name;
    }
    update(child, item);
    const place = before ? before.nextSibling : parent.firstChild;
    if (place !== child) parent.insertBefore(child, place);
    before = child;
  }
  for (const gone of unused) gone.remove();
}

/**
 * Shows rows in a table's body. A row is `{ key, cells }`, a cell `{ text, kind, title, node }`: `node` in place of `text`
 * is an SVG element.
 */
export function rows(body, items, empty) {
  const columns = body.closest("table").querySelectorAll("thead th");
  const none = { key: "none", cells: [{ text: empty, kind: "none", span: columns.length }] };
  const shown = items.length > 0 ? items : [none];
  keyed(body, shown, (row) => row.key, () => element("tr"), (line, row) => {
    while (line.children.length > row.cells.length) line.lastChild.remove();
    row.cells.forEach((cell, index) => show(line, index, cell, columns[index]));
  });
}

function show(line, index, { text, kind, title, node, span }, column) {
  const cell = line.children[index] ?? line.appendChild(element("td"));
  const inherited = span ? [] : [...column.classList];
  const classes = [...inherited, kind].filter(Boolean).join(" ");
  if (cell.className !== classes) cell.className = classes;
  if (span) cell.colSpan = span;
  if (title) cell.title = title;
  else cell.removeAttribute("title");
  if (node) cell.replaceChildren(node);
  else setText(cell, text);
}

/** Shows a list of terms: `{ term, text, kind, more }`. */
export function terms(list, items) {
  keyed(list, items, (item) => item.term, () => element("div", {}, element("dt"), element("dd")), (pair, item) => {
    setText(pair.children[0], item.term);
    setText(pair.children[1], item.text);
    pair.children[1].className = item.kind ?? "";
    if (item.more === undefined) return;
    const more = pair.children[2] ?? pair.appendChild(element("dd", { class: "more" }));
    setText(more, item.more);
  });
}
