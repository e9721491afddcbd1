// A named value in a description list, which reads "Unknown" while its request fails.
import type { ComponentChildren } from "preact";
import { visible } from "../format";
import { t, type Message } from "../i18n";
import type { Resource } from "../resource";
import { Figure } from "./basics";

interface Props<T> {
  label: Message;
  from: Resource<T>;
  children: (data: T) => ComponentChildren;
}

export function Reading<T>({ label, from: { data, error }, children }: Props<T>) {
  return (
    <div>
      <dt>{t(label)}</dt>
      {error ? (
        <dd>
          {/* A role that may not read the value is no fault of the cluster. */}
          <Figure warn={error.status !== 403}>{t("Unknown")}</Figure>
          <small>{visible(error.message)}</small>
        </dd>
      ) : (
        <dd>
          {data === undefined ? (
            <span role="progressbar" aria-label={t("Loading")}>
              …
            </span>
          ) : (
            children(data)
          )}
        </dd>
      )}
    </div>
  );
}
