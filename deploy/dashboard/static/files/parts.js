// What the pages Files and Trash share. A place is {volume, path}; without a volume, the path
// begins at the root that a mount shows.

import { download, get } from "../lib/api.js";
import { toast } from "../lib/dialogs.js";
import { h, render } from "../lib/dom.js";
import { count, printable, size } from "../lib/format.js";
import { icon } from "../lib/icons.js";
import { poll } from "../lib/polling.js";
import { link } from "../lib/urls.js";
import { button, name } from "../lib/widgets.js";

const ICONS = { directory: "directory", "symbolic link": "link" };

export const namesOf = (path) => path.split("/").filter((part) => part && part !== ".");
export const pathOf = (...parts) => `/${parts.flatMap(namesOf).join("/")}`;
export const parentOf = (path) => pathOf(...namesOf(path).slice(0, -1));
export const nameOf = (path) => namesOf(path).at(-1) ?? "/";
export const placeOf = ({ volume, path }) => ({ volume: volume || null, path: pathOf(path ?? "") });

/** The href of another path in the same volume. */
export const fileLink = ({ volume }, path, more) => link("files", { volume, path, ...more });

/** A link with the icon of a kind of file. */
export const entryLink = (href, kind, text) =>
  h("a", { href, class: "entry" }, icon(ICONS[kind] ?? "file"), name(text));

export const linkButton = (href, text, iconName) =>
  h("a", { href, class: `button ${iconName ? "" : "small"}` }, iconName && icon(iconName), text);

/** The size of a file, the recursive size of a directory, or else the number of its entries. */
export function sizeText(entry) {
  if (entry.kind === "file") return size(entry.size);
  if (entry.kind !== "directory") return "";
  return entry.totals ? size(entry.totals.apparent_bytes) : count(entry.size, "entry", "entries");
}

export function downloadButton({ volume }, path, kind = "small") {
  async function start() {
    try {
      await get("/api/files/readable", { volume, path });
      await download("/api/files/download", { volume, path });
    } catch (error) {
      toast(error.message, "bad");
    }
  }
  const text = kind === "small" ? "Download" : [icon("download"), "Download"];
  return button(text, start, kind, { "aria-label": `Download ${printable(nameOf(path))}` });
}

/** The path that a user means by editing `printable(original)`. Unedited names keep their bytes. */
export function typedPath(text, original) {
  const known = namesOf(original);
  return pathOf(...namesOf(text).map((part) => known.find((one) => printable(one) === part) ?? part));
}

/** The choice of a volume, and a link to each directory of the path. `page` is files or trash. */
export function locationBar(page, place, signal) {
  const { volume } = place;
  const select = h("select", { name: "volume", "aria-label": "Volume" });
  const input = h("input", {
    type: "text",
    name: "path",
    value: printable(place.path),
    "aria-label": "Path",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
  });
  const option = (value, text) => h("option", { key: value, value, selected: value === (volume ?? "") }, text);
  const titleOf = (one) => (one.path || !one.path_known ? one.name : `${one.name} (detached)`);
  const offer = (volumes) =>
    render(select, option("", "Whole tree"), volumes.map((one) => option(one.name, one.text)));
  offer(volume ? [{ name: volume, text: printable(volume) }] : []);
  const load = async () =>
    offer((await get("/api/files/volumes", {}, signal)).map((one) => ({ name: one.name, text: titleOf(one) })));
  poll(load, signal); // the page shows an error for its own request

  // The arrow keys also change a selection, so only Go leaves the page.
  select.addEventListener("change", () => (input.value = "/"));
  function onsubmit(event) {
    event.preventDefault();
    location.hash = link(page, { volume: select.value || null, path: typedPath(input.value, place.path) });
  }
  return h("form", { class: "location", onsubmit }, select, input, h("button", { class: "button" }, "Go"));
}

export function breadcrumbs(page, { volume, path }) {
  const names = namesOf(path);
  const crumb = (text, depth) => {
    const href = link(page, { volume, path: pathOf(...names.slice(0, depth)) });
    return h("li", {}, h("a", { href, "aria-current": depth === names.length && "location" }, text));
  };
  const crumbs = [crumb(volume ? name(volume) : "Root", 0), names.map((one, at) => crumb(name(one), at + 1))];
  return h("nav", { "aria-label": "Directories above" }, h("ol", { class: "breadcrumbs" }, crumbs));
}

/** Links to other pages of a list: pairs of a text and an href, which may be absent. */
export const pageLinks = (text, ...pairs) =>
  h("div", { class: "pager" }, h("span", {}, text), pairs.map(([label, href]) => href && linkButton(href, label)));
