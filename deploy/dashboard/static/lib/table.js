// Tables. On a narrow screen, each row becomes a block with labelled cells.
//
// A column is {title, cell(row), numeric, value(row)}. `value` is what sorts and filters. A column
// without a title has buttons.

import { h, render } from "./dom.js";
import { number } from "./format.js";
import { button, empty } from "./widgets.js";

const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true });

/** A table of all `rows`. `key(row)` identifies a row across updates. */
export function table({ label, columns, rows, key, header = (column) => [{}, column.title] }) {
  const kind = (column) => (column.numeric ? "numeric" : !column.title && "row-actions");
  const head = (column) => {
    const [attributes, content] = header(column);
    return h(
      "th",
      { scope: "col", class: kind(column), ...attributes },
      content || h("span", { class: "unseen" }, "Actions"),
    );
  };
  const cell = (row) => (column) => h("td", { class: kind(column), "data-title": column.title }, column.cell(row));
  const body = rows.map((row) => h("tr", { key: key?.(row) }, columns.map(cell(row))));
  return h(
    "div",
    { class: "table" },
    h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, columns.map(head))), h("tbody", {}, body)),
  );
}

/** A table with a filter, sorting and pages, for any number of rows. Add `element` to the page
 *  once, and call `update(rows)`, or `draw()` if only cells have changed. `nothing` is the text for no rows. */
export function pagedTable({ label, columns, key, nothing, filter = "" }) {
  let [rows, page, order] = [null, 0, null];
  const oninput = () => turnTo(0);
  const search = h("input", {
    type: "search",
    value: filter,
    placeholder: "Filter",
    "aria-label": `Filter ${label}`,
    oninput,
  });
  const [pager, content] = [h("div", { class: "pager" }), h("div", {}, empty("Loading…"))];

  function turnTo(wanted) {
    page = wanted;
    draw();
  }

  function header(column) {
    if (!column.value) return [{}, column.title];
    const sign = order?.column === column ? order.sign : 0;
    const onclick = () => {
      order = { column, sign: -sign || (column.numeric ? -1 : 1) };
      turnTo(0);
    };
    return [
      { "aria-sort": sign !== 0 && (sign > 0 ? "ascending" : "descending") },
      h("button", { type: "button", onclick }, column.title),
    ];
  }

  function selected() {
    const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const searched = columns.filter((column) => column.value && !column.numeric);
    const matches = (row) => {
      const text = searched
        .map((column) => column.value(row))
        .join(" ")
        .toLowerCase();
      return words.every((word) => text.includes(word));
    };
    const found = words.length ? rows.filter(matches) : [...rows];
    if (!order) return found;
    const { value, numeric } = order.column;
    const compare = numeric ? (a, b) => a - b : collator.compare;
    return found.sort((a, b) => order.sign * compare(value(a), value(b)));
  }

  function draw() {
    if (!rows) return;
    const found = selected();
    const last = Math.max(0, Math.ceil(found.length / PAGE_ROWS) - 1);
    page = Math.max(0, Math.min(page, last));
    const shown = found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS);
    const range = last ? `${number(page * PAGE_ROWS + 1)}–${number(page * PAGE_ROWS + shown.length)} of ` : "";
    // A disabled button would lose the focus.
    const turn = (text, step, isAtEnd) =>
      button(text, () => turnTo(page + step), "small", { "aria-disabled": String(isAtEnd) });
    render(
      pager,
      h("span", {}, `${range}${number(found.length)} in total`),
      last > 0 && [turn("Previous", -1, page === 0), turn("Next", 1, page === last)],
    );
    render(
      content,
      shown.length
        ? table({ label, columns, rows: shown, key, header })
        : empty(rows.length ? "No row matches the filter." : nothing),
    );
  }

  return {
    element: h("div", {}, h("div", { class: "toolbar" }, search, pager), content),
    draw,
    update(newRows) {
      rows = newRows;
      draw();
    },
  };
}
