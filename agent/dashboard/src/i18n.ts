// English texts are the keys of the Chinese catalogue, so a missing translation is a type error.
import { persisted } from "./store";
import { messages, terms } from "./zh";

export type Message = keyof typeof messages;

export const language = persisted("localStorage", "language", navigator.language.startsWith("zh") ? "zh-CN" : "en");

/** Translates a message and fills in `{0}`, `{1}` and so on. */
export function t(message: Message, ...values: (string | number)[]) {
  const text = language.value === "en" ? message : messages[message];
  return text.replace(/\{(\d)\}/g, (_, index: string) => String(values[Number(index)]));
}

/** Translates a state or code from the API. Unknown ones stay as they are. */
export function term(code: string) {
  return language.value !== "en" && Object.hasOwn(terms, code) ? (terms[code] ?? code) : code;
}
