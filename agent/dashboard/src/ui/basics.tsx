// Small presentational components.
import { Copy, TriangleAlert, type IconNode } from "lucide";
import { h, type ComponentChildren } from "preact";
import { localTime, NONE, relativeTime, visible } from "../format";
import { t, term, type Message } from "../i18n";
import { linkHere } from "../router";
import { toast } from "./toast";

export interface Parent {
  children?: ComponentChildren;
}

const TONES = {
  good: "active healthy up-to-date connected ready applied released completed joined returned app-healthy succeeded",
  warn: "warning warn suspect suspected draining maintenance leaving ejected pending paused waiting retrying conflict overdue partial refilling rolling-back rolled-back second-choice last-resort",
  bad: "error disconnected failed failing unhealthy app-unhealthy firing blocked unreachable unavailable aborted circuit-open timed-out",
  info: "joining catching-up starting copying gray running operator writer current",
};

/** The colour class of a state from the API. */
export const tone = (state: string) =>
  Object.entries(TONES).find(([, states]) => states.split(" ").includes(state))?.[0] ?? "neutral";

export const Icon = ({ of }: { of: IconNode }) => (
  <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
    {of.map(([tag, attributes]) => h(tag, attributes))}
  </svg>
);

export const Badge = ({ state }: { state: string }) => <span class={`badge ${tone(state)}`}>{term(state)}</span>;

export const Tags = ({ items }: { items: string[] }) => (
  <span class="tags">{items.length ? items.map((item) => <code key={item}>{visible(item)}</code>) : NONE}</span>
);

export const Time = ({ at }: { at?: string | null }) =>
  at ? (
    <time dateTime={at} title={localTime(at)}>
      {relativeTime(at)}
    </time>
  ) : (
    <>{NONE}</>
  );

interface CardProps extends Parent {
  title?: string;
  /** It stands beside the title. */
  status?: ComponentChildren;
  actions?: ComponentChildren;
}

export const Card = ({ title, status, actions, children }: CardProps) => (
  <section class="card">
    {title && (
      <header>
        <h2>{visible(title)}</h2>
        {status}
        <div class="row">{actions}</div>
      </header>
    )}
    {children}
  </section>
);

/** `warn` marks a degraded value, and `bad` one that means an outage. */
interface Degraded extends Parent {
  warn?: boolean;
  bad?: boolean;
}

/** The icon carries the warning for those who cannot see its colour. */
export const Figure = ({ warn, bad, children }: Degraded) =>
  warn || bad ? (
    <span class={`degraded ${bad ? "bad" : "warn"}`}>
      <span role="img" aria-label={t("Needs attention")}>
        <Icon of={TriangleAlert} />
      </span>
      {children}
    </span>
  ) : (
    <>{children}</>
  );

export const Stat = ({ label, ...figure }: Degraded & { label: Message }) => (
  <dl class="card stat">
    <dt>{t(label)}</dt>
    <dd>
      <Figure {...figure} />
    </dd>
  </dl>
);

/** Names and values. Empty values are left out. */
export const Facts = ({ items }: { items: [Message, ComponentChildren][] }) => (
  <dl class="facts">
    {items.map(
      ([name, value]) =>
        !!value && (
          <div key={name}>
            <dt>{t(name)}</dt>
            <dd>{value}</dd>
          </div>
        ),
    )}
  </dl>
);

/** Links that set one parameter of the current view. */
export const Tabs = ({ param, current, tabs }: { param: string; current: string; tabs: Record<string, Message> }) => (
  <div class="tabs">
    {Object.entries(tabs).map(([value, label]) => (
      <a key={value} href={linkHere({ [param]: value })} aria-current={value === current}>
        {t(label)}
      </a>
    ))}
  </div>
);

/** A command or snippet. Browsers allow copying only on HTTPS and localhost. */
export const Snippet = ({ text }: { text: string }) => (
  <div class="snippet">
    <code>{visible(text)}</code>
    {isSecureContext && (
      <button
        type="button"
        class="quiet"
        aria-label={t("Copy")}
        onClick={() => void navigator.clipboard.writeText(visible(text)).then(() => toast(t("Copied")))}
      >
        <Icon of={Copy} />
      </button>
    )}
  </div>
);
