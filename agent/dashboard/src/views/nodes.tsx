// The list of members.
import { LATENCY_HIGH_MS, type ClusterProps } from "../cluster";
import { duration, number, pairs, visible } from "../format";
import { explain, t, term } from "../i18n";
import { link, route } from "../router";
import { Badge, Card, Figure, Tags, Time } from "../ui/basics";
import { Filter, matches, Search } from "../ui/inputs";
import { NodeLinks } from "../ui/node-links";
import { Table } from "../ui/table";
import { NodePage } from "./node";
import { NodeActions } from "./node-actions";
import { ChangeStrategy } from "./strategy";

export function Nodes({ cluster }: ClusterProps) {
  const { id } = route.value.params;
  return id ? <NodePage key={id} cluster={cluster} id={id} /> : <NodeList cluster={cluster} />;
}

function NodeList({ cluster }: ClusterProps) {
  const { state } = route.value.params;
  const rows = cluster.nodes.filter(
    (node) => (!state || node.condition === state) && matches(node.id, node.addresses.app, ...pairs(node.labels)),
  );
  return (
    <>
      <div class="row">
        <Search param="q" label="Filter by name, address or label" />
        <Filter
          param="state"
          label="State"
          all="All states"
          options={cluster.nodes.map((node) => node.condition)}
          name={term}
        />
        <ChangeStrategy cluster={cluster} />
      </div>
      <Card>
        <Table
          rows={rows}
          id={(node) => node.id}
          empty="Nothing matches"
          actions={(node) => (
            <>
              {node.agent && <a href={link("logs", { node: node.id })}>{t("Logs")}</a>}
              <NodeActions node={node} />
            </>
          )}
          columns={[
            [
              "Node",
              (node) => (
                <>
                  <strong>
                    <NodeLinks ids={[node.id]} />
                  </strong>{" "}
                  {node.role && <Badge state={node.role} />}
                  {!node.agent && <Badge state="no agent" />}
                  {node.role !== "witness" && <small>{node.addresses.app}</small>}
                </>
              ),
            ],
            [
              "State",
              (node) => (
                <>
                  <Badge state={node.condition} />
                  <small>
                    {node.app?.reason && !node.down ? visible(explain(node.app.reason)) : <Time at={node.since} />}
                  </small>
                </>
              ),
            ],
            ["Labels", (node) => <Tags items={pairs(node.labels)} />],
            ["Weight", (node) => node.weight],
            ["Requests", (node) => number(node.endpoint?.requests)],
            ["Latency", ({ latency }) => <Figure warn={(latency ?? 0) >= LATENCY_HIGH_MS}>{duration(latency)}</Figure>],
            ["Lag", ({ lag, lagging }) => <Figure warn={lagging}>{duration(lag)}</Figure>],
          ]}
        />
      </Card>
      <small>
        {t(
          "Requests, latency and lag are measured from {0}. Strategy: {1}.",
          cluster.self,
          term(cluster.proxy.strategy),
        )}
      </small>
    </>
  );
}
