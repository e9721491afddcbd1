// English texts are the keys of the Chinese catalogue, so a missing translation is a type error.
import { persisted } from "./store";
import findings from "./zh-findings.json";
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

/** The agent replaces "this node" with a name in the findings that it passes to other nodes. */
const pattern = (text: string) =>
  text
    .replace(/[\\^$.*+?()[\]|]/g, "\\$&")
    // A sentence may begin with an optional one, which ends in a space of its own.
    .replace(/^\{0\}(?=\w)/, "(?<_0>.*?)")
    .replace(/\{(\d)\}/g, "(?<_$1>.+?)")
    .replace(/(?<!\()this node/, "(?<node>this node|\\S+)");

/** The longest first, so that a specific sentence wins over a general one. */
const SENTENCES = Object.entries(findings)
  .sort(([a], [b]) => b.length - a.length)
  .map(([english, chinese]) => ({ english: new RegExp(`^${pattern(english)}$`, "s"), chinese }));

/** Translates a sentence that the agent wrote. An unknown one stays in English, rather than get general advice. */
export function explain(text: string): string {
  if (language.value === "en") return text;
  for (const { english, chinese } of SENTENCES) {
    const match = english.exec(text);
    if (!match) continue;
    const { node = "this node", ...values } = match.groups ?? {};
    return chinese.replace(/本节点|\{(\d)\}/g, (part, index?: string) =>
      index ? explain(values[`_${index}`] ?? "") : node === "this node" ? part : ` ${node} `,
    );
  }
  return text;
}
