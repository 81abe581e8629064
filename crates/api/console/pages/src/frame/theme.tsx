import { useState } from "preact/hooks";
import { Button } from "../ui";

const THEMES = ["system", "light", "dark"] as const;

export function applyTheme(): void {
  document.documentElement.dataset.theme = storedTheme();
}

export function ThemeSwitch() {
  const [theme, setTheme] = useState(storedTheme);
  const change = () => {
    const next = THEMES[THEMES.indexOf(theme) + 1] ?? "system";
    localStorage.setItem("theme", next);
    applyTheme();
    setTheme(next);
  };
  return (
    <Button kind="quiet" small onClick={change}>
      Theme: {theme}
    </Button>
  );
}

function storedTheme(): (typeof THEMES)[number] {
  return THEMES.find((theme) => theme === localStorage.getItem("theme")) ?? "system";
}
