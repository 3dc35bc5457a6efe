// The Semantics page: the comparison of three semantics, and one litmus test in two modes, with their timelines.

import { get, post } from "../lib/api.js";
import { field } from "../lib/dialogs.js";
import { h, render, svg } from "../lib/dom.js";
import { number } from "../lib/format.js";
import { liveBox } from "../lib/live.js";
import { badge, button, card, empty, errorBox, facts, heading, notice, sentence } from "../lib/widgets.js";

const INTRODUCTION =
  "A litmus test shows when one mount sees the changes of another. It runs on real clients of a temporary cluster on" +
  " the dashboard's machine, and does not touch your cluster. Modes afs and coda use" +
  " -o writeback=off,fsync=local there, afs also append=close.";
const TONES = { allowed: "good", forbidden: "bad", observed: "plain" };
const FIRST_TEST = "already-open";

export async function show(root, parameters, signal) {
  root.append(heading("Semantics"));
  const catalogue = await get("/api/semantics", {}, signal);
  const modes = Object.keys(catalogue.modes).map((mode) => [mode, titleOf(mode, catalogue)]);
  const tests = Object.entries(catalogue.tests).map(([key, test]) => [key, `${key}: ${test.question}`]);
  const [lesson, buttons, problem, output] = [
    h("div", { class: "stack", id: "lesson" }),
    h("div", { class: "actions" }),
    h("div"),
    h("div", { class: "stack", id: "run" }),
  ];
  let [isFirst, isBusy, shown] = [true, false, FIRST_TEST];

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
    const cancel = () => isBusy && button("Cancel", () => send("/api/semantics/cancel"));
    const disabled = { "aria-disabled": String(isBusy) };
    const measure = button("Measure", () => isBusy || send("/api/semantics/compare"), "primary", disabled);
    const actions = h("div", { class: "actions" }, measure, !run.test && cancel());
    const choose = (name) => {
      shown = name;
      update(run);
      lesson.querySelector(".question").scrollIntoView({ block: "center" });
    };
    render(
      lesson,
      card(
        null,
        h("div", { class: "heading" }, h("h2", {}, catalogue.lesson.title), actions),
        !run.test && progress(run),
        comparison(catalogue.lesson, run.lesson, shown, choose),
      ),
      run.lesson && timelines(shown, Object.keys(catalogue.lesson.semantics), run.lesson[shown], catalogue),
    );
    render(buttons, h("button", { class: "button primary", ...disabled }, "Run"), run.test && cancel());
    render(output, run.test && progress(run), run.results && timelines(run.test, run.modes, run.results, catalogue));
  }

  const form = h(
    "form",
    { class: "choice", onsubmit },
    field("test", "Test", { choices: tests, value: FIRST_TEST }),
    field("left", "First mode", { choices: modes, value: "strict" }),
    field("right", "Second mode", { choices: modes, value: "afs" }),
    buttons,
  );
  const choice = h("div", { class: "stack" }, h("p", { class: "faint" }, INTRODUCTION), form, problem);
  const content = h("div", { class: "stack" }, lesson, card("Any test in two modes", choice), output);
  root.append(liveBox("litmus", signal, content, update));
}

const titleOf = (mode, { lesson }) => (mode in lesson.semantics ? `${lesson.semantics[mode]} (${mode})` : mode);

const verdictOf = ({ verdict }) => badge(TONES[verdict] ?? "warn", verdict);

function progress(run) {
  if (run.state === "failed") return errorBox(run);
  if (["idle", "done"].includes(run.state)) return null;
  return h("div", { role: "status" }, notice("info", [h("progress"), " ", sentence(run.message)]));
}

/** The table of the lesson: the `measured` outcomes, or else the allowed ones. */
function comparison({ setting, semantics, rules, topics, differs }, measured, shown, choose) {
  const modes = Object.keys(semantics);
  const head = (mode) =>
    h("th", { scope: "col" }, semantics[mode], " ", h("code", {}, mode), h("small", {}, rules[mode]));
  const link = ({ test, situation }) =>
    h("button", { "aria-pressed": String(test === shown), onclick: () => choose(test) }, situation);
  const row = (topic) =>
    h(
      "tr",
      {},
      h("th", { scope: "row" }, measured ? link(topic) : topic.situation, h("small", {}, topic.why)),
      modes.map((mode) => h("td", {}, cell(topic, mode, measured?.[topic.test][mode]))),
    );
  const note = measured
    ? "These outcomes were measured. Choose an experiment to see its messages."
    : "These outcomes are allowed. Measure runs the experiments on a temporary cluster.";
  return [
    h(
      "table",
      { class: "comparison" },
      h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Experiment", h("small", {}, setting)), modes.map(head))),
      h("tbody", {}, topics.map(row)),
    ),
    h("small", {}, h("mark", {}, "*"), ` ${differs}. ${note}`),
  ];
}

function cell(topic, mode, result) {
  const { differs, text = Object.keys(result.observed).join(" or ") } = result ?? topic.allowed[mode];
  if (result && !["allowed", "observed"].includes(result.verdict)) return verdictOf(result);
  if (!topic.is_cost) return differs ? h("mark", {}, `${text}\u00a0*`) : text;
  if (!result) return h("small", {}, "not measured");
  return [h("strong", {}, number(result.round_trips)), result.round_trips === 1 ? " request" : " requests"];
}

function timelines(test, modes, results, catalogue) {
  const { question, setup, source } = catalogue.tests[test];
  return [
    h("div", { class: "question", role: "status" }, h("h2", {}, question), h("p", {}, setup), h("small", {}, source)),
    h(
      "div",
      { class: "grid" },
      modes.map((mode) => figure(titleOf(mode, catalogue), catalogue.modes[mode], results[mode])),
    ),
    h("small", {}, catalogue.legend),
  ];
}

const drawing = (node) => (Array.isArray(node) ? svg(node[0], node[1], node.slice(2).map(drawing)) : node);

function figure(title, meaning, result) {
  const top = [
    h("div", { class: "heading" }, h("h2", {}, title), result && verdictOf(result)),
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
    result.allowed.length && ["Allowed", result.allowed.join(" or ")],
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
      result.messages === null && h("p", {}, "The messages of these mounts were not recorded."),
      result.because && h("small", {}, sentence(`“${result.because}”`)),
    ),
  );
}
