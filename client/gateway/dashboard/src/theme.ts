// The colour theme: that of the system, unless the user selects another.

import { useState, useSyncExternalStore } from "react";

export type Choice = "system" | "light" | "dark";
const KEY = "strandline-theme";
const dark = matchMedia("(prefers-color-scheme: dark)");

function stored(): Choice {
  try {
    const choice = localStorage.getItem(KEY);
    return choice === "light" || choice === "dark" ? choice : "system";
  } catch {
    return "system";
  }
}

export function applyTheme(choice: Choice = stored()) {
  document.documentElement.dataset["theme"] = choice;
}

/// The selected theme, a function to change it, and the theme in effect.
export function useTheme(): [Choice, (choice: Choice) => void, "light" | "dark"] {
  const [choice, setChoice] = useState(stored);
  const systemDark = useSyncExternalStore(
    (listener) => {
      dark.addEventListener("change", listener);
      return () => dark.removeEventListener("change", listener);
    },
    () => dark.matches,
  );
  const choose = (choice: Choice) => {
    try {
      localStorage.setItem(KEY, choice);
    } catch {
      // Without storage, the selection lasts until the page is closed.
    }
    applyTheme(choice);
    setChoice(choice);
  };
  return [choice, choose, choice === "system" ? (systemDark ? "dark" : "light") : choice];
}
