// The versions of a path in snapshots.

import { get } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count, time } from "../lib/format.js";
import { table } from "../lib/table.js";
import { badge, button, card, empty, errorBox, name } from "../lib/widgets.js";
import { downloadButton, fileLink, sizeText } from "./parts.js";
import { readOnlyHint, snapshotButton } from "./restores.js";

const ROWS_AT_FIRST = 10;

function columnsOf(place, exists) {
  const older = (row) => row.older > 0 && `; also in ${count(row.older, "older snapshot")}`;
  const title = (row) => [
    h("a", { href: fileLink(place, row.path) }, name(row.snapshot)),
    row.is_current && [" ", badge("good", "Current")],
    h("div", {}, h("small", {}, "of ", name(row.directory), older(row))),
  ];
  const actions = (row) => [
    row.kind === "file" && downloadButton(place, row.path),
    snapshotButton(place, row, exists),
  ];
  return [
    { title: "Snapshot", cell: title },
    { title: "Created", cell: (row) => time(row.created_ns) },
    { title: "Modified", cell: (row) => time(row.modified_ns) },
    { title: "Size", numeric: true, cell: sizeText },
    { cell: actions },
  ];
}

/** Returns {element, update(entry)}. An update reads the versions only if they have changed. */
export function versionsCard(place, signal) {
  const content = h("div", { class: "stack" }, empty("Loading…"));
  let [pages, exists, isExpanded, queue] = [[], false, false, Promise.resolve()];
  const read = (more) => get("/api/files/versions", { ...place, ...more }, signal);

  /** Reads `more` pages than the card has. */
  async function load(more) {
    const wanted = pages.length + more;
    const first = await read({ known: pages[0]?.version });
    const found = first.versions ? [first] : [...pages];
    while (found.length < wanted && found.at(-1).next !== null) found.push(await read({ skip: found.at(-1).next }));
    pages = found;
    draw();
  }

  const enqueue = (more) => (queue = queue.catch(() => {}).then(() => load(more)));

  function update(entry) {
    exists = entry.kind !== "missing";
    return enqueue(0).catch((error) => {
      if (pages.length) throw error; // the page says that it is out of date
      render(content, errorBox(error));
    });
  }

  function showMore(hasHidden) {
    isExpanded = true;
    return hasHidden ? draw() : enqueue(1);
  }

  function draw() {
    const [rows, { next }] = [pages.flatMap((page) => page.versions), pages.at(-1)];
    const shown = isExpanded ? rows : rows.slice(0, ROWS_AT_FIRST);
    const hasHidden = shown.length < rows.length;
    const nothing = next === null ? "No snapshot contains this path." : "No recent snapshot contains this path.";
    render(
      content,
      shown.length
        ? table({ label: "versions", columns: columnsOf(place, exists), rows: shown, key: (row) => row.path })
        : empty(nothing),
      (hasHidden || next !== null) && h("p", {}, button("Show older versions", () => showMore(hasHidden), "small")),
      pages.some((page) => page.denied) &&
        h("small", {}, "The user who started the dashboard may not read all snapshots above this path."),
      shown.length > 0 && readOnlyHint(),
    );
  }

  return { element: card("Versions in snapshots", content), update };
}
