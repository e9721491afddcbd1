// What happened in the cluster, and who changed what.
import { query } from "../api";
import type { ClusterProps } from "../cluster";
import { localTime, visible } from "../format";
import { useApi } from "../resource";
import { route } from "../router";
import { Badge, Card, Tabs, Tags } from "../ui/basics";
import { Editor } from "../ui/code";
import { Action } from "../ui/dialog";
import { Filter, matches, Search } from "../ui/inputs";
import { Loaded } from "../ui/states";
import { Table } from "../ui/table";
import { Deployments } from "./deployments";

interface ClusterEvent {
  at: string;
  kind: string;
  node?: string;
  message: string;
}

interface AuditEntry {
  at: string;
  action: string;
  node?: string;
  by: string;
  from: string;
  on: string;
  why?: string;
}

export function Activity({ cluster }: ClusterProps) {
  const { tab = "events", node } = route.value.params;
  const filter = query({ node, limit: 500 });
  return (
    <>
      <div class="row">
        <Tabs param="tab" current={tab} tabs={{ events: "Events", audit: "Audit log", deployments: "Deployments" }} />
        <Search param="q" label="Filter the latest 500" />
        <Filter param="node" label="Node" all="All nodes" options={cluster.nodes.map(({ id }) => id)} />
      </div>
      <Card>
        {tab === "deployments" ? (
          <Deployments />
        ) : tab === "audit" ? (
          <Audit filter={filter} />
        ) : (
          <Events filter={filter} />
        )}
      </Card>
    </>
  );
}

const timeCell = ({ at }: { at: string }) => <time dateTime={at}>{localTime(at)}</time>;

export function Events({ filter }: { filter: string }) {
  const page = useApi<{ events: ClusterEvent[] }>(`events${filter}`);
  return (
    <Loaded from={page}>
      {({ events }) => (
        <Table
          rows={events.filter((event) => matches(event.kind, event.message)).reverse()}
          empty="Nothing matches"
          columns={[
            ["Time", timeCell],
            ["Event", ({ kind }) => <Badge state={kind} />],
            ["Node", ({ node }) => node],
            ["Details", ({ message }) => message],
          ]}
        />
      )}
    </Loaded>
  );
}

function Audit({ filter }: { filter: string }) {
  const page = useApi<{ items: AuditEntry[] }>(`audit${filter}`);
  return (
    <Loaded from={page}>
      {({ items }) => (
        <Table
          rows={items.filter((entry) => matches(JSON.stringify(entry)))}
          id={(entry) => JSON.stringify(entry)}
          empty={items.length ? "Nothing matches" : "Nothing here yet"}
          columns={[
            ["Time", timeCell],
            ["Action", ({ action }) => <Tags items={[action]} />],
            ["Target", ({ node }) => node],
            [
              "Author",
              ({ by, from, on }) => (
                <>
                  {visible(by)}
                  <small>
                    {from} → {on}
                  </small>
                </>
              ),
            ],
            ["Reason", ({ why }) => why],
          ]}
          actions={(entry) => (
            <Action label="Details" needs="read" subject={entry.action}>
              <Editor text={JSON.stringify(entry, null, 2)} />
            </Action>
          )}
        />
      )}
    </Loaded>
  );
}
