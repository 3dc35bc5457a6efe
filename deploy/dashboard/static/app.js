// The frame: signs in, shows the page that the address names, and the state of the cluster.
//
// A page is a module with `show(root, parameters, signal)`. The signal aborts when the user leaves.

import { session, signIn } from "./lib/api.js";
import { h, render } from "./lib/dom.js";
import { count } from "./lib/format.js";
import { icon } from "./lib/icons.js";
import { listen } from "./lib/live.js";
import { startThemes } from "./lib/theme.js";
import { currentRoute, link } from "./lib/urls.js";
import { badge, errorBox, notice } from "./lib/widgets.js";

const PAGES = [
  { name: "overview", title: "Overview", module: "./pages/overview.js" },
];

const part = (id) => document.getElementById(id);
let visit = new AbortController();

async function showPage(moveFocus) {
  visit.abort();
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

function healthBadge(status) {
  if (!status.reachable) return badge("bad", "Unreachable");
  if (status.healthy) return badge("good", "Healthy");
  const hasError = status.alerts.some((alert) => alert.severity === "error");
  return badge(hasError ? "bad" : "warn", count(status.problems.length, "problem"));
}

function showHealth({ value, error, lost }) {
  render(part("health"), error ? badge("bad", lost ? "Disconnected" : "No answer") : healthBadge(value));
  render(part("banner"), lost && notice("bad", error));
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
  addEventListener("hashchange", () => showPage(true));
  await showPage(false);
}

start();
