// Tables, which become stacked cards on a phone, and paging.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { NONE, visible } from "../format";
import { t, type Message } from "../i18n";
import { linkHere, route } from "../router";
import { Empty } from "./states";

const ROWS_STEP = 100;

interface Props<T> {
  rows: T[];
  /** Keeps a row's open dialog with that row when the list changes. */
  id?: (row: T) => string;
  columns: [Message, (row: T) => ComponentChildren][];
  actions?: (row: T) => ComponentChildren;
  empty: Message;
}

export function Table<T>({ rows, id, columns, actions, empty }: Props<T>) {
  const [limit, setLimit] = useState(ROWS_STEP);
  if (!rows.length) return <Empty title={empty} />;
  return (
    <div class="table">
      <table>
        <thead>
          <tr>
            {columns.map(([name]) => (
              <th key={name}>{t(name)}</th>
            ))}
            {actions && (
              <th>
                <span class="sr-only">{t("Actions")}</span>
              </th>
            )}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, limit).map((row, index) => (
            <tr key={id?.(row) ?? index}>
              {columns.map(([name, cell]) => (
                <td key={name} data-label={t(name)}>
                  <div>{display(cell(row))}</div>
                </td>
              ))}
              {actions && (
                <td class="actions">
                  <div class="row">{actions(row)}</div>
                </td>
              )}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > limit && (
        <footer>
          <button onClick={() => setLimit(limit + ROWS_STEP)}>{t("Show more")}</button>
        </footer>
      )}
    </div>
  );
}

const display = (cell: ComponentChildren) => (typeof cell === "string" ? visible(cell) || NONE : (cell ?? NONE));

/** Pages through a list whose cursor is the view's `after` parameter. */
export function Pager({ next }: { next?: string | null }) {
  const { after } = route.value.params;
  if (!after && !next) return null;
  return (
    <footer>
      {after && <a href={linkHere({ after: null })}>{t("First page")}</a>}
      {next && <a href={linkHere({ after: next })}>{t("Next page")}</a>}
    </footer>
  );
}
