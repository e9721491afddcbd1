// A text editor with line numbers and light highlighting, and a view of unified diffs.
import { useMemo } from "preact/hooks";
import { visible } from "../format";
import { t } from "../i18n";

const HIGHLIGHT_LENGTH_MAX = 30_000;
/** What JSON, YAML, TOML and properties have in common. Each group is one of `TOKEN_CLASSES`. */
const TOKENS =
  /((?:^| )#.*)|("[^"\n]*"(?=:)|\b[\w.-]{1,80}(?=:\s| ?=))|("(?:[^"\\\n]|\\.){0,500}")|\b(true|false|null|\d[\d.]*)\b/m;
const TOKEN_CLASSES = [undefined, "comment", "key", "string", "literal"];

function highlight(text: string) {
  if (text.length > HIGHLIGHT_LENGTH_MAX) return text;
  return text
    .split(TOKENS)
    .flatMap((part, index) => (part ? <span class={TOKEN_CLASSES[index % TOKEN_CLASSES.length]}>{part}</span> : []));
}

/** A transparent text area over the highlighted text. Without `onInput` it is read-only. */
export function Editor({ text, onInput }: { text: string; onInput?: (text: string) => void }) {
  const { value, numbers, highlighted } = useMemo(() => {
    const lines = text.split(/\r\n?|\n/);
    const value = lines.join("\n");
    return {
      value,
      numbers: lines.map((_, index) => index + 1).join("\n"),
      highlighted: <>{highlight(`${value}\n`)}</>,
    };
  }, [text]);
  return (
    <div class="editor">
      <pre class="gutter" aria-hidden="true">
        {numbers}
      </pre>
      <div>
        <pre aria-hidden="true">{highlighted}</pre>
        <textarea
          aria-label={t("Content")}
          value={value}
          readOnly={!onInput}
          wrap="off"
          spellcheck={false}
          autocapitalize="off"
          onInput={(event) => onInput?.(event.currentTarget.value)}
        />
      </div>
    </div>
  );
}

const LINE_CLASSES: Record<string, string> = { "+": "good", "-": "bad", "@": "info" };

export function Diff({ unified }: { unified: string }) {
  const lines = useMemo(
    () =>
      unified
        .replace(/^--- .*\n\+\+\+ .*\n|\r?\n$/g, "")
        .split(/\r?\n/)
        .map((line) => <div class={LINE_CLASSES[line.charAt(0)]}>{visible(line)}</div>),
    [unified],
  );
  return (
    <div class="diff" role="group" aria-label={t("Changes")} tabIndex={0}>
      {lines}
    </div>
  );
}
