// The application's database: writer, replicas, tables and conflicts.
import { Database } from "lucide";
import { by, path, post, query, request } from "../api";
import { useRole, type ClusterProps } from "../cluster";
import { NONE, number, visible } from "../format";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { route } from "../router";
import { Badge, Card, Snippet, Stat, Tags } from "../ui/basics";
import { Action, Dialog, Opener, type Values } from "../ui/dialog";
import { markCommands } from "../ui/finding";
import { Reason } from "../ui/inputs";
import { Empty, Loaded } from "../ui/states";
import { Pager, Table } from "../ui/table";

interface Conflict {
  id: string;
  table: string;
  key: object;
  reason: string;
}

interface Failover {
  fenced: boolean;
  term: number;
  voters: string[];
  standbys: string[];
  waiting_for: string[];
}

export function DatabaseView({ cluster: { database } }: ClusterProps) {
  const admin = useRole("admin");
  const replicated = database.mode === "replicated";
  const primary = database.mode === "primary";
  const hasWriter = replicated || primary;
  const failover = useApi<{ failover?: Failover }>(hasWriter ? "database" : null).data?.failover;
  if (database.mode === "not-configured") {
    return (
      <Card>
        <Empty icon={Database} title="No database is configured">
          {t("To replicate your application's database, add it to each agent's settings:")}
          <Snippet text={'[database]\nurl = "mysql://agent@127.0.0.1/app"'} />
        </Empty>
      </Card>
    );
  }
  return (
    <>
      <div class="stats">
        <Stat label="Engine">
          {database.engine} <small>{primary ? t("replicated by the engine") : term(database.mode)}</small>
        </Stat>
        <Stat label="Writer">{database.writer ?? NONE}</Stat>
        {!primary && (
          <>
            <Stat label="Tables">{number(database.tables)}</Stat>
            <Stat label="Conflicts">{number(database.conflicts)}</Stat>
          </>
        )}
      </div>
      {failover?.fenced && (
        <div class="stats">
          <Stat label="Term">{number(failover.term)}</Stat>
          <Stat label="Voters">{failover.voters.join(", ")}</Stat>
          <Stat label="In-sync standbys">{failover.standbys.join(", ") || NONE}</Stat>
        </div>
      )}
      <Card title={t("Replicas")}>
        <Table
          rows={database.nodes}
          id={({ node }) => node}
          empty="Nothing here yet"
          columns={[
            [
              "Node",
              ({ node }) => (
                <>
                  <strong>{node}</strong> {node === database.writer && <Badge state="writer" />}
                </>
              ),
            ],
            ["State", ({ state }) => <Badge state={state} />],
            ["Serving", ({ serving }) => t(serving ? "Yes" : "No")],
            ["Caught up", ({ caught_up }) => t(caught_up ? "Yes" : "No")],
            [
              "Problems",
              ({ problems }) =>
                problems.length
                  ? problems.map(({ message, next }) => (
                      <p>
                        {visible(message)}
                        <small>{markCommands(visible(next))}</small>
                      </p>
                    ))
                  : null,
            ],
          ]}
          actions={({ node, state, serving }) =>
            hasWriter &&
            (primary ? canLead(state) : serving) &&
            node !== database.writer && (
              <Action
                label="Make writer"
                subject={node}
                run={(reason) => request("PUT", "database/writer", { body: { node, ...reason } })}
              >
                <p>
                  {primary
                    ? t("Every app uses this node's database server. Open database connections are closed.")
                    : t("Every proxy sends write requests to this node.")}
                </p>
                {!!failover?.waiting_for.length && (
                  <p class="notice warn">
                    {t(
                      "This overrides the vote. Acknowledged writes that exist only on {0} may be lost. Stop the old writer first.",
                      failover.waiting_for.join(", "),
                    )}
                  </p>
                )}
                <Reason />
              </Action>
            )
          }
        />
      </Card>
      {primary ? null : admin ? (
        <>
          {replicated && <Conflicts />}
          <Tables key={database.tables} />
        </>
      ) : (
        <small>{t("Tables and conflicts need the admin role.")}</small>
      )}
    </>
  );
}

/** In topology `primary`, a node without a copy can be serving, and a standby that has lost its writer is waiting. */
const canLead = (state: string) => state === "ready" || state === "waiting";

function Tables() {
  const plan = useApi<{ tables: string[] }>("database/plan", 0);
  return (
    <Card title={t("Tables")}>
      <Loaded from={plan}>
        {({ tables }) => (
          <div class="padded">
            <Tags items={tables} />
          </div>
        )}
      </Loaded>
    </Card>
  );
}

function Conflicts() {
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
            actions={({ id, table, key }) => (
              <>
                <Opener label="Restore">
                  <Restore id={id} table={table} />
                </Opener>
                <Action
                  label="Discard"
                  look="danger"
                  subject={`${table} ${JSON.stringify(key)}`}
                  run={(reason) => post(path`database/conflicts/${id}`, { action: "discard", ...reason })}
                >
                  <p>{t("The withheld row is deleted on every node. This cannot be undone.")}</p>
                  <Reason />
                </Action>
              </>
            )}
          />
        )}
      </Loaded>
      <Pager next={conflicts.data?.next} />
    </Card>
  );
}

function Restore({ id, table }: Pick<Conflict, "id" | "table">) {
  const target = path`database/conflicts/${id}`;
  const conflict = useApi<{ row: object }>(target, 0);
  const restore = (set: Values) => post(target, { action: "restore", set, by });
  return (
    <Dialog label="Restore" subject={table} disabled={!conflict.data} run={restore}>
      <p>{t("The row is inserted again. Enter new values for the columns that conflict; the others keep theirs.")}</p>
      <Loaded from={conflict}>
        {({ row }) =>
          Object.entries(row).map(([column, value]) => (
            <label key={column} class="field">
              <span>{visible(column)}</span>
              <input name={column} placeholder={typeof value === "string" ? value : JSON.stringify(value)} />
            </label>
          ))
        }
      </Loaded>
    </Dialog>
  );
}
