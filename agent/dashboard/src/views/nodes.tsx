// The members, with draining and weights.
import { path, post, request } from "../api";
import type { ClusterNode, ClusterProps } from "../cluster";
import { duration, number, pairs, visible } from "../format";
import { t, term } from "../i18n";
import { link, route } from "../router";
import { Badge, Card, Tags, Time } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Field, Filter, matches, Reason, Search } from "../ui/inputs";
import { Table } from "../ui/table";

export function Nodes({ cluster }: ClusterProps) {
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
      </div>
      <Card>
        <Table
          rows={rows}
          id={(node) => node.id}
          empty="Nothing matches"
          actions={(node) => <NodeActions node={node} />}
          columns={[
            [
              "Node",
              (node) => (
                <>
                  <strong>{node.id}</strong> {node.id === cluster.database.writer && <Badge state="writer" />}
                  {!node.agent && <Badge state="no agent" />}
                  <small>{node.addresses.app}</small>
                </>
              ),
            ],
            [
              "State",
              (node) => (
                <>
                  <Badge state={node.condition} />
                  <small>{node.app?.reason ? visible(node.app.reason) : <Time at={node.since} />}</small>
                </>
              ),
            ],
            ["Labels", (node) => <Tags items={pairs(node.labels)} />],
            ["Weight", (node) => node.weight],
            ["Requests", (node) => number(node.endpoint?.requests)],
            ["Latency", (node) => duration(node.endpoint?.latency_ms)],
            [
              "Lag",
              ({ peer }) =>
                peer?.connected ? duration(Math.max(peer.behind_ms ?? 0, peer.unacknowledged_ms ?? 0)) : null,
            ],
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

function NodeActions({ node: { id, agent, weight, decision } }: { node: ClusterNode }) {
  const member = path`members/${id}`;
  return (
    <>
      {agent && <a href={link("logs", { node: id })}>{t("Logs")}</a>}
      <Action
        label="Set weight"
        subject={id}
        run={({ weight, ...reason }) =>
          request("PUT", `${member}/weight`, { body: { weight: weight ? Number(weight) : null, ...reason } })
        }
      >
        <p>{t("The node's relative share of requests. Leave it empty to use the configured weight.")}</p>
        <Field label="Weight">
          <input name="weight" type="number" min={0} max={65535} defaultValue={weight} />
        </Field>
        <Reason />
      </Action>
      {decision.drain || decision.failed ? (
        <Action
          label={decision.failed ? "Revive" : "Undrain"}
          subject={id}
          run={(values) => post(`${member}/${decision.failed ? "revive" : "undrain"}`, values)}
        >
          <p>{t("The node receives requests again once it is healthy.")}</p>
          <Reason />
        </Action>
      ) : (
        <Action label="Drain" look="danger" subject={id} run={(values) => post(`${member}/drain`, values)}>
          <p>{t("The node receives no new requests. Requests in flight finish, and replication continues.")}</p>
          <Reason />
        </Action>
      )}
    </>
  );
}
