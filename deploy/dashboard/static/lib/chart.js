// A line chart of recent rates, drawn by uPlot. The legend has the latest values as text.

import { h, render } from "./dom.js";

const HEIGHT = 170;
const SPAN_MIN_S = 30;
const FONT = "11px system-ui, sans-serif";
const BINARY_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);

const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");

/** `lines` maps the names of series to labels. The y axis reaches at least `least`; `binary` gives it
 *  steps that are powers of two. Returns {element, update({times, series})}. */
export function chart({ title, lines, format, least, binary = false }, signal) {
  const names = Object.keys(lines);
  const [canvas, legend, moment] = [
    h("div", { class: "plot", "aria-hidden": "true" }),
    h("dl", { class: "legend" }),
    h("small"),
  ];
  const probe = h("span", { hidden: true });
  const heading = h("div", { class: "heading" }, h("h2", {}, title), moment);
  const element = h("section", { class: "card chart" }, heading, legend, canvas, probe);

  // A canvas does not resolve CSS variables. uPlot calls these functions each time that it draws.
  const colour =
    (variable, percent = 100) =>
    () => {
      probe.style.color = `color-mix(in srgb, var(${variable}) ${percent}%, transparent)`;
      return getComputedStyle(probe).color;
    };

  function showLegend({ data, cursor }) {
    const at = cursor.idx ?? data[0].length - 1;
    const entry = (name, index) => {
      const value = data[index + 1][at] ?? null;
      const term = h("dt", {}, h("i", { class: `swatch series-${index + 1}` }), lines[name]);
      return h("div", {}, term, h("dd", { "data-series": name }, value === null ? "–" : format(value)));
    };
    render(legend, names.map(entry));
    render(moment, at < 0 ? "Measuring…" : clock(data[0][at]));
  }

  const axis = {
    stroke: colour("--faint"),
    font: FONT,
    ticks: { show: false },
    grid: { stroke: colour("--rule"), width: 1 },
  };
  const line = (name, index) => ({
    stroke: colour(`--series-${index + 1}`),
    fill: colour(`--series-${index + 1}`, 12),
    width: 1.75,
    points: { show: false },
  });
  const options = {
    width: 300,
    height: HEIGHT,
    padding: [8, 4, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: {
      x: { range: (_, first, last) => (last === null ? [null, null] : [Math.min(first, last - SPAN_MIN_S), last]) },
      y: { range: (_, low, high) => [0, Math.max(least, (high ?? 0) * 1.1)] },
    },
    axes: [
      { ...axis, grid: { show: false }, size: 24, space: 80, values: (_, ticks) => ticks.map(clock) },
      { ...axis, size: 66, space: 32, values: (_, ticks) => ticks.map(format), ...(binary && { incrs: BINARY_STEPS }) },
    ],
    series: [{}, ...names.map(line)],
    hooks: { setCursor: [showLegend], setData: [showLegend] },
  };
  const plot = new uPlot(options, [[], ...names.map(() => [])], canvas);
  showLegend(plot);

  const resizing = new ResizeObserver(
    () => canvas.clientWidth && plot.setSize({ width: canvas.clientWidth, height: HEIGHT }),
  );
  resizing.observe(canvas);
  addEventListener("themechange", () => plot.redraw(false, true), { signal });
  signal.addEventListener("abort", () => {
    resizing.disconnect();
    plot.destroy();
  });
  return { element, update: ({ times, series }) => plot.setData([times, ...names.map((name) => series[name])]) };
}
