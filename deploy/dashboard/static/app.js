// The frame: signs in, shows the page that the address names, and the state of the cluster.
//
// A page is a module with `show(root, parameters, signal)`. The signal aborts when the user leaves.

import { session, signIn } from "./lib/api.js";
import { toast } from "./lib/dialogs.js";
import { h, render } from "./lib/dom.js";
import { healthOf } from "./lib/health.js";
import { icon } from "./lib/icons.js";
import { listen } from "./lib/live.js";
import { startThemes } from "./lib/theme.js";
import { currentRoute, link } from "./lib/urls.js";
import { badge, errorBox, notice } from "./lib/widgets.js";

const PAGES = [
  { name: "overview", title: "Overview", module: "./pages/overview.js" },
  { name: "volumes", title: "Volumes", module: "./pages/volumes.js" },
  { name: "clients", title: "Clients", module: "./pages/clients.js" },
  { name: "locks", title: "Locks", module: "./pages/locks.js" },
  { name: "files", title: "Files", module: "./files/page.js" },
  { name: "trash", title: "Trash", module: "./files/trash.js" },
  { name: "semantics", title: "Semantics", module: "./pages/semantics.js" },
];

const part = (id) => document.getElementById(id);
let visit = new AbortController();

async function showPage(moveFocus) {
  visit.abort();
  document.querySelector("dialog")?.close();
  const { signal } = (visit = new AbortController());
  const { name, parameters } = currentRoute();
  const page = PAGES.find((one) => one.name === name) ?? PAGES[0];
  const entry = (one) =>
    h("a", { href: link(one.name), "aria-current": one === page && "page" }, icon(one.name), one.title);
  render(part("nav"), PAGES.map(entry));
  document.title = `${page.title} · TideFS`;
  const root = h("div", { class: "page", id: `page-${page.name}` });
  part("main").replaceChildren(root);
  if (moveFocus) {
    part("main").focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  try {
    await page.loaded.show(root, parameters, signal);
  } catch (error) {
    if (!signal.aborted) root.append(errorBox(error));
  }
}

function showHealth(event) {
  const { tone, text } = healthOf(event);
  render(part("health"), h("a", { href: link("overview") }, badge(tone, text)));
  render(part("banner"), event.lost && notice("bad", event.error));
}

async function start() {
  startThemes(part("theme"));
  part("skip").addEventListener("click", () => part("main").focus());
  try {
    await signIn();
    await Promise.all(PAGES.map(async (page) => (page.loaded = await import(page.module))));
  } catch (error) {
    render(part("main"), h("div", { class: "page" }, h("h1", {}, "No access"), errorBox(error)));
    return;
  }
  render(part("source"), session.source);
  render(part("version"), `Version ${session.version}`);
  render(part("rights"), badge("plain", session.allow_changes ? "Changes allowed" : "Read-only"));
  listen("status", showHealth);
  addEventListener("unhandledrejection", ({ reason }) => reason.name === "AbortError" || toast(reason.message, "bad"));
  addEventListener("hashchange", () => showPage(true));
  await showPage(false);
}

start();
