// Modal dialogs, and short messages about what was done.

import { h, render } from "./dom.js";
import { button, errorBox, notice } from "./widgets.js";

const TOAST_MS = 8000;

export function toast(message, tone = "good") {
  const element = notice(tone, message);
  document.getElementById("toasts").append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** A labelled input for `ask`. Options: hint, choices ([value, text] pairs), and any attribute. */
export function field(name, label, { hint, choices, value = "", ...attributes } = {}) {
  const common = { name, id: `field-${name}`, "aria-describedby": hint && `hint-${name}`, ...attributes };
  const option = ([key, text]) => h("option", { value: key, selected: key === value }, text);
  const input = choices
    ? h("select", common, choices.map(option))
    : h("input", { type: "text", value, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...common });
  return h(
    "div",
    { class: "field" },
    h("label", { for: common.id }, label),
    input,
    hint && h("small", { id: `hint-${name}` }, hint),
  );
}

/** What the server has refused to destroy without consent, and the box that gives it. */
const consentBox = (consequences) =>
  h(
    "div",
    { class: "stack", role: "alert" },
    consequences.map((line) => notice("warn", line)),
    h("label", {}, h("input", { type: "checkbox", name: "yes", required: true }), " I agree to these consequences"),
  );

/** Shows `content`, and calls `await action(valuesOfFields, yes)` when the user confirms. After an
 *  error, the dialog shows the message or the consequences, and stays open. `yes`: the user has
 *  agreed to these. Resolves to whether the action succeeded. */
export function ask({ title, content, confirm, danger = false, action }) {
  const problem = h("div");
  const cancel = button("Cancel", () => dialog.close(), "", { autofocus: danger });
  const submit = h("button", { class: `button ${danger ? "danger" : "primary"}` }, confirm);
  let [isBusy, hasSucceeded] = [false, false];

  function setBusy(value) {
    isBusy = value;
    submit.ariaDisabled = submit.ariaBusy = String(value);
    render(cancel, value ? "Close" : "Cancel"); // closing does not undo a request
  }

  async function onsubmit(event) {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    const { yes, ...values } = Object.fromEntries(new FormData(form));
    render(problem);
    try {
      await action(values, Boolean(yes));
      hasSucceeded = true;
      dialog.close();
    } catch (error) {
      if (dialog.open) render(problem, error.consequences ? consentBox(error.consequences) : errorBox(error));
      else toast(error.consequences ? "nothing was changed" : error.message, "bad");
    }
    setBusy(false);
  }

  /** Consent holds only for the values whose consequences were shown. */
  function oninput({ target }) {
    if (target.name !== "yes" && form.elements.yes) render(problem);
  }

  const form = h(
    "form",
    { onsubmit, oninput },
    h("h2", { id: "dialog-title" }, title),
    content,
    problem,
    h("div", { class: "actions" }, cancel, submit),
  );
  const dialog = h("dialog", { "aria-labelledby": "dialog-title" }, form);
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => {
      dialog.remove();
      resolve(hasSucceeded);
    });
  });
}
