// Withheld rows. Each is shown beside the rows that it clashes with before it is restored or discarded.
import { by, path, post, query } from "../api";
import { NONE, visible } from "../format";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { route } from "../router";
import { Card, Tags } from "../ui/basics";
import { Dialog, Opener, type Values } from "../ui/dialog";
import { Reason } from "../ui/inputs";
import { Loaded, Notice } from "../ui/states";
import { Pager, Table } from "../ui/table";

const VALUE_CHARS_MAX = 300;

type Row = Record<string, unknown>;

interface Conflict {
  id: string;
  table: string;
  key: Row;
  reason: string;
}

interface Clash {
  columns: string[];
  row?: Row;
  withheld: boolean;
  missing_parent?: string;
}

export function Conflicts() {
  const conflicts = useApi<{ items: Conflict[]; next: string | null }>(
    `database/conflicts${query({ after: route.value.params.after })}`,
  );
  return (
    <Card title={t("Conflicts")}>
      <Loaded from={conflicts}>
        {({ items }) => (
          <Table
            rows={items}
            id={({ id }) => id}
            empty="No conflicts"
            columns={[
              ["Table", ({ table }) => table],
              ["Key", ({ key }) => <Tags items={[JSON.stringify(key)]} />],
              ["Reason", ({ reason }) => term(reason)],
            ]}
            actions={(conflict) => (
              <>
                <Opener label="Restore">
                  <Resolve conflict={conflict} restore />
                </Opener>
                <Opener label="Discard" look="danger">
                  <Resolve conflict={conflict} />
                </Opener>
              </>
            )}
          />
        )}
      </Loaded>
      <Pager next={conflicts.data?.next} />
    </Card>
  );
}

function Resolve({ conflict: { id, table, key }, restore }: { conflict: Conflict; restore?: boolean }) {
  const target = path`database/conflicts/${id}`;
  const withheld = useApi<{ row: Row }>(target, 0);
  const clashes = useApi<{ items: Clash[] }>(`${target}/clashes`, 0);
  const run = (values: Values) =>
    post(target, restore ? { action: "restore", set: values, by } : { action: "discard", ...values });
  return (
    <Dialog
      label={restore ? "Restore" : "Discard"}
      look={restore ? "primary" : "danger"}
      subject={`${table} ${JSON.stringify(key)}`}
      disabled={!withheld.data || !(clashes.data ?? clashes.error)}
      run={run}
    >
      <p>
        {restore
          ? t("The row is inserted again. Enter new values for the columns that conflict; the others keep theirs.")
          : t("The withheld row is deleted on every node. This cannot be undone.")}
      </p>
      <Loaded from={clashes}>{({ items }) => <Notice>{describe(items).join("\n")}</Notice>}</Loaded>
      <Loaded from={withheld}>
        {({ row }) => <Comparison row={row} clashes={clashes.data?.items ?? []} editable={restore} />}
      </Loaded>
      {!restore && <Reason />}
    </Dialog>
  );
}

function describe(clashes: Clash[]) {
  if (!clashes.length) return [t("No row clashes with it now. A CHECK constraint may still reject it.")];
  const sentences = clashes.map(({ columns, missing_parent }) =>
    missing_parent
      ? t("Its {0} refers to a row that is missing from {1}.", columns.join(", "), missing_parent)
      : t("Another row has the same {0}.", columns.join(", ")),
  );
  return [...new Set(sentences)].map(visible);
}

function Comparison({ row, clashes, editable }: { row: Row; clashes: Clash[]; editable?: boolean }) {
  const clashing = new Set(clashes.flatMap(({ columns }) => columns));
  // One row can clash on several keys.
  const others = [...new Map(clashes.filter(({ row }) => row).map((one) => [JSON.stringify(one.row), one])).values()];
  const columns = Object.keys(row).sort((a, b) => Number(clashing.has(b)) - Number(clashing.has(a)));
  return (
    <table class="comparison">
      <thead>
        <tr>
          <th>{t("Column")}</th>
          <th>{t("Withheld row")}</th>
          {others.map(({ withheld }) => (
            <th>{t(withheld ? "Other withheld row" : "Row in the table")}</th>
          ))}
          {editable && <th>{t("New value")}</th>}
        </tr>
      </thead>
      <tbody>
        {columns.map((column) => (
          <tr key={column} class={clashing.has(column) ? "warn" : undefined}>
            <th scope="row">
              {visible(column)}
              {clashing.has(column) && <small>{t("clashes")}</small>}
            </th>
            {[row, ...others.map((other) => other.row)].map((each) => (
              <td>
                <code>{literal(each?.[column])}</code>
              </td>
            ))}
            {editable && (
              <td>
                <input name={column} aria-label={`${t("New value")} · ${visible(column)}`} />
              </td>
            )}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** Text is quoted, so that NULL, an empty string and trailing spaces can be told apart. */
function literal(value: unknown) {
  if (value === undefined) return NONE;
  const text = value === null ? "NULL" : JSON.stringify(value);
  return visible(text.length > VALUE_CHARS_MAX ? `${text.slice(0, VALUE_CHARS_MAX)}…` : text);
}
