// The application's database: writer, replicas, tables and conflicts.
import { Database } from "lucide";
import { request } from "../api";
import { useRole, type ClusterProps } from "../cluster";
import { number } from "../format";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { Badge, Card, Figure, Snippet, Stat, Tags } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Problems } from "../ui/finding";
import { Reason } from "../ui/inputs";
import { NodeLinks } from "../ui/node-links";
import { Empty, Loaded } from "../ui/states";
import { Table } from "../ui/table";
import { Conflicts } from "./conflicts";
import { WriterStats } from "./writer";

export function DatabaseView({ cluster }: ClusterProps) {
  const { database, failover } = cluster;
  const role = (id: string) => cluster.nodes.find((node) => node.id === id)?.role;
  const isWithdrawn = (node: string) =>
    cluster.nodes.some(({ id, decision }) => id === node && (decision.drain || decision.failed));
  const admin = useRole("admin");
  const replicated = database.mode === "replicated";
  const primary = database.mode === "primary";
  const hasWriter = replicated || primary;
  if (database.mode === "not-configured") {
    return (
      <Card>
        <Empty icon={Database} title="No database is configured">
          {t("To replicate your application's database, add it to each agent's settings:")}
          <Snippet text={'[database]\nurl = "mysql://agent@127.0.0.1/app"\ndata_dir = "/var/lib/mysql"'} />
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
        {!primary && (
          <>
            <Stat label="Tables">{number(database.tables)}</Stat>
            <Stat label="Conflicts" warn={database.conflicts > 0}>
              {number(database.conflicts)}
            </Stat>
          </>
        )}
      </div>
      <div class="stats">
        <WriterStats cluster={cluster} />
        {failover.fenced && (
          <>
            <Stat label="Voters">
              <NodeLinks ids={failover.voters} />
            </Stat>
            <Stat label="Term">{number(failover.term)}</Stat>
          </>
        )}
      </div>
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
                  <strong>
                    <NodeLinks ids={[node]} />
                  </strong>{" "}
                  {role(node) && <Badge state={role(node) ?? ""} />}
                </>
              ),
            ],
            ["State", ({ state }) => <Badge state={state} />],
            ["Serving", ({ serving }) => t(serving ? "Yes" : "No")],
            ["Caught up", ({ caught_up }) => <Figure warn={!caught_up}>{t(caught_up ? "Yes" : "No")}</Figure>],
            ["Problems", ({ problems }) => (problems.length ? <Problems of={problems} /> : null)],
          ]}
          actions={({ node, state, serving }) =>
            hasWriter &&
            (primary ? canLead(state) : serving) &&
            !isWithdrawn(node) &&
            node !== database.writer && (
              <Action
                label="Make writer"
                subject={node}
                run={(reason) => request("POST", "writer/handover", { body: { node, ...reason } })}
              >
                <p>
                  {primary
                    ? t("Every app uses this node's database server. Open database connections are closed.")
                    : t("Every proxy sends write requests to this node.")}
                </p>
                {failover.waiting_for.length > 0 && (
                  <p class="notice warn">
                    {t(
                      "This node cannot reach {0}, so the vote may fail. Only the command line can override it.",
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
