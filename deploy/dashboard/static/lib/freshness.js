// A box around values that are updated. It says when they are out of date, why, and how old they are.

import { h, render } from "./dom.js";
import { duration } from "./format.js";
import { errorBox, notice, sentence } from "./widgets.js";

const TICK_MS = 1000;
const USUAL_PAUSE_MAX_S = 5;

/** Wraps `content`. A time is that of Date.now() when the shown values were read, and null without
 *  values. `showError(reason)` makes the nodes that replace the content if it has never had values. */
export function freshnessBox(content, signal, showError = (message) => errorBox({ message })) {
  const [status, box, pace] = [h("div", { class: "outdated" }), h("div", { class: "stack" }, content), h("small")];
  let timer;
  signal.addEventListener("abort", () => clearInterval(timer));

  function show(message, { isDimmed = false, isHidden = false } = {}) {
    clearInterval(timer);
    render(status, message());
    box.classList.toggle("stale", isDimmed);
    box.hidden = isHidden;
  }

  function showAge(readAt, reason, action) {
    const age = () => h("span", { "aria-live": "off" }, `read ${duration(Date.now() - readAt)} ago`);
    const text = () => h("p", {}, h("strong", {}, "Out of date: ", age(), ". "), sentence(reason));
    const message = () => h("div", { role: "status" }, notice("warn", h("div", { class: "job" }, text(), action?.())));
    show(message, { isDimmed: !action });
    if (!signal.aborted) timer = setInterval(() => render(status, message()), TICK_MS);
  }

  return {
    element: h("div", { class: "stack" }, status, box, pace),
    /** The values are current, and are read again after `pauseS`. */
    current(pauseS = 0) {
      show(() => null);
      const isSlow = pauseS > USUAL_PAUSE_MAX_S;
      render(pace, isSlow && `This list takes long to read, so it is updated every ${pauseS} s.`);
    },
    paused: () => show(() => null, { isDimmed: true }),
    failed(readAt, reason) {
      if (readAt === null) show(() => showError(reason), { isDimmed: true, isHidden: true });
      else showAge(readAt, reason);
    },
    /** There are newer values, which the button that `action()` makes will read. */
    superseded: showAge,
  };
}
