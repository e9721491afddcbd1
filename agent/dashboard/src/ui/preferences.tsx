// The language and theme switches.
import { Languages, Moon, Sun } from "lucide";
import { language, t } from "../i18n";
import { theme } from "../store";
import { Icon } from "./basics";

export function Preferences() {
  const [other, name] = language.value === "en" ? ["zh-CN", "中文"] : ["en", "English"];
  const dark = theme.value === "dark";
  return (
    <div class="row preferences">
      <button class="quiet" lang={other} onClick={() => language.set(other)}>
        <Icon of={Languages} />
        {name}
      </button>
      <button
        class="quiet"
        aria-label={t(dark ? "Light theme" : "Dark theme")}
        onClick={() => theme.set(dark ? "light" : "dark")}
      >
        <Icon of={dark ? Sun : Moon} />
      </button>
    </div>
  );
}
