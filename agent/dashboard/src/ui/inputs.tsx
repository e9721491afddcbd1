// Form fields, and filters that are bound to a parameter of the view.
import { useEffect, useState } from "preact/hooks";
import { by } from "../api";
import { t, type Message } from "../i18n";
import { route, setParams } from "../router";
import type { Parent } from "./basics";

const TYPING_PAUSE_MS = 250;

export const Field = ({ label, children }: Parent & { label: Message }) => (
  <label class="field">
    <span>{t(label)}</span>
    {children}
  </label>
);

export const Checkbox = ({ label, name }: { label: Message; name: string }) => (
  <label class="checkbox">
    <input type="checkbox" name={name} />
    {t(label)}
  </label>
);

/** `by` and `why` for the audit log. */
export const Reason = ({ label = "Reason (optional)", name = "why" }: { label?: Message; name?: string }) => (
  <Field label={label}>
    <input name={name} maxLength={200} />
    <input type="hidden" name="by" value={by} />
  </Field>
);

export function Search({ param, label }: { param: string; label: Message }) {
  const applied = route.value.params[param] ?? "";
  const [typed, setTyped] = useState<string | null>(null);
  useEffect(() => {
    if (typed === null) return undefined;
    const timer = setTimeout(() => {
      setParams({ [param]: typed, after: null });
      setTyped((latest) => (latest === typed ? null : latest));
    }, TYPING_PAUSE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return (
    <input
      type="search"
      aria-label={t(label)}
      placeholder={t(label)}
      value={typed ?? applied}
      onInput={(event) => setTyped(event.currentTarget.value)}
    />
  );
}

interface FilterProps {
  param: string;
  label: Message;
  /** The name of the choice that filters nothing. */
  all: Message;
  options: string[];
  name?: (option: string) => string;
}

export function Filter({ param, label, all, options, name = String }: FilterProps) {
  const value = route.value.params[param] ?? "";
  return (
    <select
      aria-label={t(label)}
      value={value}
      onChange={(event) => setParams({ [param]: event.currentTarget.value, after: null })}
    >
      {[...new Set(["", ...options, value])].map((option) => (
        <option key={option} value={option}>
          {option ? name(option) : t(all)}
        </option>
      ))}
    </select>
  );
}

/** Whether any of the texts contains the view's `q` parameter. */
export const matches = (...texts: (string | null | undefined)[]) =>
  texts
    .join(" ")
    .toLowerCase()
    .includes(route.value.params.q?.toLowerCase() ?? "");
