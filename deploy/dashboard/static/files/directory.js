// The entries of a directory. A small directory arrives whole, and can be filtered and sorted. A
// large one arrives in pages, in the order of creation.

import { h, render } from "../lib/dom.js";
import { count, number, time } from "../lib/format.js";
import { pagedTable, table } from "../lib/table.js";
import { badge, card, empty, name } from "../lib/widgets.js";
import { downloadButton, entryLink, fileLink, pageLinks, pathOf, sizeText } from "./parts.js";

const collator = new Intl.Collator("en", { numeric: true });
/** The href of the page before each page that the user has reached with Next. */
const previous = new Map();

const bytesOf = (row) => Number(row.totals?.apparent_bytes ?? (row.kind === "file" ? row.size : 0));
const sizeCell = (row) => (row.is_referral ? badge("info", "referral") : sizeText(row));
const isDirectory = (row) => Number(row.kind === "directory");

function columnsOf(place, isLive) {
  const pathTo = (row) => pathOf(place.path, row.name);
  const title = (row) => [
    entryLink(fileLink(place, pathTo(row)), row.kind, row.name),
    row.target !== undefined && h("span", { class: "faint" }, " → ", name(row.target)),
  ];
  const columns = [
    { title: "Name", cell: title, value: (row) => row.name },
    { title: "Size", numeric: true, cell: sizeCell, value: bytesOf },
    isLive && {
      title: "Files",
      numeric: true,
      cell: (row) => row.totals && number(row.totals.files),
      value: (row) => row.totals?.files ?? 0,
    },
    {
      title: "Modified",
      numeric: true,
      cell: (row) => row.mode && time(row.modified_ns).slice(0, -3),
      value: (row) => Number(row.modified_ns ?? 0),
    },
    { title: "Owner", cell: (row) => row.mode && name(row.owner) },
    { title: "Permissions", cell: (row) => row.mode && h("span", { class: "mono" }, row.mode) },
    { cell: (row) => row.kind === "file" && downloadButton(place, pathTo(row)) },
  ];
  return columns.filter(Boolean);
}

/** Returns {element, update(directory)}. The filter, the order and the page survive an update. */
export function directoryCard(place, isLive, after) {
  const options = { label: "entries", columns: columnsOf(place, isLive), key: (row) => row.name };
  const whole = pagedTable({ ...options, nothing: "This directory is empty." });
  const [part, content] = [h("div", { class: "stack" }), h("div", { class: "entries" })];
  function update(directory) {
    const { entries, next } = directory;
    const shown = after || next ? part : whole.element;
    if (shown === part) render(part, pageOf(place, directory, after, options));
    else whole.update(entries.sort((a, b) => isDirectory(b) - isDirectory(a) || collator.compare(a.name, b.name)));
    if (!shown.parentNode) content.replaceChildren(shown);
  }
  return { element: card(null, content), update };
}

function pageOf(place, directory, after, options) {
  const { entries, next } = directory;
  const [here, following] = [after, next].map((cursor) => fileLink(place, place.path, { after: cursor }));
  if (next) previous.set(following, here);
  const pager = () =>
    pageLinks(
      `${number(entries.length)} of ${count(directory.size, "entry", "entries")}, the oldest first`,
      ["First", after && fileLink(place, place.path)],
      ["Previous", after && previous.get(here)],
      ["Next", next && following],
    );
  const rows = entries.length ? table({ ...options, rows: entries }) : empty("No entry follows.");
  return [pager(), rows, pager()];
}
