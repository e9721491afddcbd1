// Formats numbers, times and users' text.
import { language } from "./i18n";

export const NONE = "–";

type Measure = number | null | undefined;

const rounded = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const number = (value: Measure) =>
  value == null ? NONE : value < 1000 ? rounded.format(value) : Math.round(value).toLocaleString("en");

export const percent = (ratio: Measure) => (ratio == null ? NONE : `${number(ratio * 100)}%`);

export function bytes(size: number) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = units.findLastIndex((_, power) => !power || size >= 1024 ** power);
  return `${number(size / 1024 ** power)} ${units[power] ?? ""}`;
}

/** A no-break space keeps the unit with its number. */
export function duration(ms: Measure) {
  if (ms == null) return NONE;
  if (ms < 1000) return `${number(ms)}\u00a0ms`;
  if (ms < 120_000) return `${number(ms / 1000)}\u00a0s`;
  return ms < 7_200_000 ? `${Math.round(ms / 60_000)}\u00a0min` : `${number(ms / 3_600_000)}\u00a0h`;
}

const UNITS = [
  ["day", 86_400],
  ["hour", 3600],
  ["minute", 60],
] as const;
const relativeFormats: Record<string, Intl.RelativeTimeFormat> = {};

export function relativeTime(time: string) {
  const seconds = (Date.parse(time) - Date.now()) / 1000;
  if (Number.isNaN(seconds)) return time;
  const [unit, size] = UNITS.find(([, size]) => Math.abs(seconds) >= size) ?? ["second", 1];
  const format = (relativeFormats[language.value] ??= new Intl.RelativeTimeFormat(language.value, { numeric: "auto" }));
  return format.format(Math.round(seconds / size), unit);
}

/** `2025-09-19 16:15:47` in the browser's time zone. */
export function localTime(time: string | number) {
  const date = new Date(time);
  if (Number.isNaN(date.getTime())) return NONE;
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19).replace("T", " ");
}

/** Spells out terminal escapes and direction overrides, which would hide or reorder text. */
export const visible = (text: string) =>
  text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, (control) => `\\u{${control.charCodeAt(0).toString(16)}}`);

/** Indents valid JSON token by token, so that numbers keep every digit. */
export function indentJson(text: string) {
  let depth = 0;
  const newline = () => `\n${"  ".repeat(depth)}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    // Many encoders escape all Chinese text.
    if (token.startsWith('"')) return JSON.stringify(JSON.parse(token));
    if (token === "{" || token === "[") depth++;
    else if (token === "}" || token === "]") {
      depth--;
      return newline() + token;
    } else if (token !== ",") return token === ":" ? ": " : token.trim();
    return token + newline();
  });
}

export const pairs = (labels: Record<string, string>) => Object.entries(labels).map((pair) => pair.join("="));

/** Sorts `n2` before `n10`. */
export const naturalOrder = new Intl.Collator("en", { numeric: true });
