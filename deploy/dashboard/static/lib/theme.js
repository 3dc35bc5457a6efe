// Light or dark: the choice of the system, until the user selects the other one.

import { render } from "./dom.js";
import { icon } from "./icons.js";

const STORED = "tidefs-theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");

/** Applies the theme, and lets `button` switch it. Each change dispatches `themechange`. */
export function startThemes(button) {
  let chosen = null;
  const system = () => (systemIsDark.matches ? "dark" : "light");
  const other = () => ((chosen ?? system()) === "dark" ? "light" : "dark");
  const apply = () => {
    document.documentElement.style.colorScheme = chosen ?? "";
    button.ariaLabel = button.title = `Switch to the ${other()} theme`;
    dispatchEvent(new Event("themechange"));
  };
  const withStorage = (use) => {
    try {
      use(localStorage);
    } catch {
      // Without storage, the choice lasts until the page is reloaded.
    }
  };
  withStorage((storage) => (chosen = storage.getItem(STORED)));
  button.addEventListener("click", () => {
    chosen = other() === system() ? null : other();
    withStorage((storage) => (chosen ? storage.setItem(STORED, chosen) : storage.removeItem(STORED)));
    apply();
  });
  systemIsDark.addEventListener("change", apply);
  render(button, icon("theme"));
  apply();
}
