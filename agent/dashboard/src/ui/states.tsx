// Loading, empty, partial and error states.
import { CircleAlert, Inbox, TriangleAlert, type IconNode } from "lucide";
import type { ComponentChildren } from "preact";
import type { ApiError } from "../api";
import type { FanOut } from "../cluster";
import { visible } from "../format";
import { t, type Message } from "../i18n";
import { refresh, type Resource } from "../resource";
import { Icon, type Parent } from "./basics";

export const Empty = ({ title, icon = Inbox, children }: Parent & { title: Message; icon?: IconNode }) => (
  <div class="empty">
    <Icon of={icon} />
    <strong>{t(title)}</strong>
    {children}
  </div>
);

export const Notice = ({ children }: Parent) => (
  <div class="notice warn" role="status">
    <Icon of={TriangleAlert} />
    <p>{children}</p>
  </div>
);

export const Failure = ({ error, children }: Parent & { error: Pick<ApiError, "message" | "next"> }) => (
  <div class="notice bad" role="alert">
    <Icon of={CircleAlert} />
    <p>
      {visible(error.message)}
      {error.next && <small>{error.next}</small>}
    </p>
    {children}
  </div>
);

export function Unreachable({ of }: { of?: FanOut }) {
  const nodes = of?.unreachable.map((each) => (typeof each === "string" ? each : each.node));
  return nodes?.length ? (
    <Notice>{t("Results may be incomplete: no response from {0}.", nodes.join(", "))}</Notice>
  ) : null;
}

/** Renders a resource's data once there is some, below its latest error. */
export function Loaded<T>({
  from: { data, error },
  children,
}: {
  from: Resource<T>;
  children: (data: T) => ComponentChildren;
}) {
  return (
    <>
      {error && (
        <Failure error={error}>
          <button type="button" onClick={refresh}>
            {t("Try again")}
          </button>
        </Failure>
      )}
      {data !== undefined
        ? children(data)
        : !error && <div class="loading" role="progressbar" aria-label={t("Loading")} />}
    </>
  );
}
