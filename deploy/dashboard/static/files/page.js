// The page Files: #/files?volume=NAME&path=PATH&after=POSITION.

import { get } from "../lib/api.js";
import { h, render } from "../lib/dom.js";
import { count, number, printable, size, time } from "../lib/format.js";
import { polledBox } from "../lib/polling.js";
import { link } from "../lib/urls.js";
import { card, elsewhere, empty, facts, heading, name, notice } from "../lib/widgets.js";
import { directoryCard } from "./directory.js";
import { clientsCard, replicasCard } from "./file.js";
import { breadcrumbs, downloadButton, fileLink, linkButton, locationBar, nameOf, placeOf } from "./parts.js";
import { restoreList, snapshotButton } from "./restores.js";
import { versionsCard } from "./versions.js";

function sizeFacts(entry) {
  if (entry.kind === "file") {
    const exact = entry.size >= 1024 && h("small", {}, ` ${number(entry.size)} bytes`);
    return [["Size", [size(entry.size), exact && h("div", {}, exact)]], ["Occupies", size(entry.occupied)]];
  }
  if (entry.kind !== "directory") return [["Type", entry.kind]];
  const { totals } = entry;
  if (!totals) return [["Entries", number(entry.size)]];
  const about = totals.exact ? "" : "about ";
  return [
    ["Total size", about + size(totals.apparent_bytes)],
    ["Occupies", about + size(totals.occupied_bytes)],
    ["Files", about + number(totals.files)],
    ["Directories", about + number(totals.directories)],
  ];
}

function summaryCard(entry) {
  return card(
    null,
    facts([
      ...sizeFacts(entry),
      entry.target !== undefined && ["Target", name(entry.target)],
      ["Modified", time(entry.modified_ns)],
      ["Owner", [name(entry.owner), ":", name(entry.group)]],
      ["Permissions", h("span", { class: "mono" }, entry.mode)],
      entry.kind !== "directory" && entry.links > 1 && ["Hard links", number(entry.links)],
    ]),
    entry.totals?.referrals > 0 &&
      h("p", {}, h("small", {}, `The totals omit the files below ${count(entry.totals.referrals, "referral")}.`)),
    entry.no_totals && h("p", {}, h("small", {}, `No recursive size: ${entry.no_totals}`)),
  );
}

function treeNotice(place, { tree, origin, kind }) {
  if (kind === "missing") return notice("warn", "This path does not exist. A snapshot or the trash may have it.");
  if (tree === "trash") {
    const trash = h("a", { href: link("trash", { volume: place.volume }) }, "Trash");
    return notice("info", h("p", {}, "This is in the trash. Restore deleted files on the page ", trash, "."));
  }
  if (!origin) return null;
  const live = h("a", { href: fileLink(place, origin.live) }, name(origin.live));
  return notice("info", h("p", {}, "This is ", live, " as it was in the snapshot ", name(origin.snapshot), "."));
}

function actionsFor(place, entry) {
  const { kind, origin } = entry;
  const mayBeDeleted = kind === "missing" || (entry.tree === "live" && kind === "directory");
  return [
    mayBeDeleted && linkButton(link("trash", place), "Deleted files", "trash"),
    origin && snapshotButton(place, { ...origin, kind }, origin.is_taken, ""),
    entry.is_readable && downloadButton(place, place.path, "primary"),
  ];
}

function detailsOf(place, entry, after) {
  if (entry.kind === "elsewhere") return elsewhere(entry.volume);
  return [
    treeNotice(place, entry),
    entry.kind !== "missing" && summaryCard(entry),
    entry.kind === "file" &&
      h("div", { class: "grid" }, replicasCard(place, entry, after), entry.tree === "live" && clientsCard(entry)),
  ];
}

/** A place for a card with a state of its own. `update(entry)` shows the card, which `make(entry)`
 *  creates at first; `update(false)` hides it. */
function slot(make) {
  const element = h("div");
  let made = null;
  function update(entry) {
    element.hidden = !entry;
    if (!entry) return;
    if (!made) element.append((made = make(entry)).element);
    return made.update(entry);
  }
  return { element, update };
}

export function show(root, parameters, signal) {
  const [place, after] = [placeOf(parameters), parameters.after || null];
  const [actions, details] = [h("div", { class: "actions" }), h("div", { class: "files" }, empty("Loading…"))];
  const directory = slot((entry) => directoryCard(place, entry.tree === "live", after));
  const versions = slot(() => versionsCard(place, signal));
  if (place.path !== "/") document.title = `${printable(nameOf(place.path))} · ${document.title}`;

  async function load() {
    const entry = await get("/api/files/entry", { ...place, after }, signal);
    render(actions, actionsFor(place, entry));
    render(details, detailsOf(place, entry, after));
    directory.update(entry.entries && entry);
    await versions.update((entry.tree === "live" || entry.kind === "missing") && entry);
  }

  const content = h("div", { class: "files" }, details, directory.element, versions.element);
  const { element, refresh } = polledBox(content, signal, load);
  root.append(
    heading("Files", locationBar("files", place, signal)),
    restoreList(refresh, signal),
    h("div", { class: "heading" }, breadcrumbs("files", place), actions),
    element,
  );
}
