// The Semantics page: one litmus test in two modes, with the timelines side by side.

import { get, post } from "../lib/api.js";
import { field } from "../lib/dialogs.js";
import { h, render, svg } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveBox } from "../lib/live.js";
import { badge, button, card, empty, errorBox, facts, heading, notice, sentence } from "../lib/widgets.js";

const INTRODUCTION =
  "A litmus test shows when one mount sees the changes of another. It runs on real mounts of a temporary cluster on" +
  " the dashboard's machine, and does not touch your cluster.";
const LEGEND =
  "Time goes down, and is not to scale. Each mount has a line, and each step is a bar on it. A line to the servers and" +
  " back is a round trip. A hollow bar polls until it sees the change; a dotted line is offline or has a slow link.";

export async function show(root, parameters, signal) {
  root.append(heading("Semantics"));
  const catalogue = await get("/api/semantics", {}, signal);
  const modes = Object.keys(catalogue.modes).map((mode) => [mode, mode]);
  const tests = Object.entries(catalogue.tests).map(([key, test]) => [key, `${key}: ${test.question}`]);
  const [buttons, problem, output] = [
    h("div", { class: "actions" }),
    h("div"),
    h("div", { class: "stack", id: "run" }),
  ];
  let [isFirst, isBusy] = [true, false];

  async function send(path, body) {
    render(problem);
    await post(path, body).catch((error) => render(problem, errorBox(error)));
  }

  function onsubmit(event) {
    event.preventDefault();
    const { test, left, right } = Object.fromEntries(new FormData(form));
    if (!isBusy) send("/api/semantics/run", { test, modes: [left, right] });
  }

  function update(run) {
    const { test, left, right } = form.elements;
    if (isFirst && run.test) [test.value, left.value, right.value] = [run.test, ...run.modes];
    [isFirst, isBusy] = [false, ["running", "cancelling"].includes(run.state)];
    const cancel = isBusy && button("Cancel", () => send("/api/semantics/cancel"));
    render(buttons, h("button", { class: "button primary", "aria-disabled": String(isBusy) }, "Run"), cancel);
    render(output, view(run, catalogue));
  }

  const form = h(
    "form",
    { class: "choice", onsubmit },
    field("test", "Test", { choices: tests }),
    field("left", "First mode", { choices: modes, value: "strict" }),
    field("right", "Second mode", { choices: modes, value: "nfs" }),
    buttons,
  );
  const choice = card(null, h("div", { class: "stack" }, h("p", { class: "faint" }, INTRODUCTION), form, problem));
  root.append(choice, liveBox("litmus", signal, output, update));
}

function view(run, catalogue) {
  if (run.state === "idle") return empty("Choose a test and two modes, and press Run.");
  if (run.state === "failed") return errorBox(run);
  if (run.state !== "done")
    return h("div", { role: "status" }, notice("info", [h("progress"), " ", sentence(run.message)]));
  const { question, setup, source } = catalogue.tests[run.test];
  return [
    h("div", { role: "status" }, h("h2", {}, question), h("p", {}, setup), h("small", {}, source)),
    h(
      "div",
      { class: "grid" },
      run.modes.map((mode) => figure(mode, catalogue.modes[mode], run.results[mode])),
    ),
    h("small", {}, LEGEND),
  ];
}

const drawing = (node) => (Array.isArray(node) ? svg(node[0], node[1], node.slice(2).map(drawing)) : node);

function figure(mode, meaning, result) {
  const verdict = result && (result.forbidden.length ? badge("bad", "forbidden") : badge("good", "allowed"));
  const top = [
    h("div", { class: "heading" }, h("h2", { class: "mono" }, mode), verdict),
    h("p", { class: "faint" }, meaning),
  ];
  if (!result)
    return card(null, top, empty("This test needs a mount that works offline. This mode waits for its servers."));
  const pairs = [
    [
      "Seen",
      Object.entries(result.observed)
        .map(([outcome, times]) => `${outcome} ×${times}`)
        .join(", "),
    ],
    ["Allowed", result.allowed.join(" or ")],
    result.stale_us !== null && ["Stale for", `${result.became_fresh ? "" : "> "}${number(result.stale_us / 1000)} ms`],
    result.round_trips !== null && ["Round trips", number(result.round_trips)],
  ];
  const outcome = h("p", {}, h("strong", {}, sentence(`${result.outcome}.`)));
  const timeline = h("div", { class: "timeline" }, drawing(result.timeline));
  return card(
    null,
    top,
    h(
      "div",
      { class: "stack result" },
      outcome,
      facts(pairs),
      timeline,
      h("small", {}, sentence(`“${result.because}”`)),
    ),
  );
}
