// The page of one node: its agent, host, app, database and recent events.
import { useLayoutEffect } from "preact/hooks";
import { query } from "../api";
import { fanOutInterval, type ClusterNode, type ClusterProps, type FanOut } from "../cluster";
import { bytes, duration, NONE, number, pairs, percent, visible } from "../format";
import { explain, t, term } from "../i18n";
import { useApi } from "../resource";
import { link } from "../router";
import { Badge, Card, Facts, Figure, Stat, Tags, Time } from "../ui/basics";
import { Problems } from "../ui/finding";
import { Empty, Loaded, Notice } from "../ui/states";
import { Events } from "./activity";
import { FindingList, useFindings } from "./findings";
import { NodeActions } from "./node-actions";

const EVENTS_MAX = 15;
const CPU_USAGE_HIGH = 0.9;

interface Resources {
  node: string;
  version: string;
  uptime_seconds: number;
  cpus: number | null;
  cpu_usage: number | null;
  agent_memory_bytes: number | null;
  disk: { free_bytes: number; total_bytes: number } | null;
  disk_nearly_full: boolean;
}

interface AppProcess {
  node: string;
  state: string;
  pid: number | null;
  restarts: number;
  error: string | null;
}

interface Service {
  node: string;
  name: string;
  kind: string;
  phase: string;
}

type Props = ClusterProps & { node: ClusterNode };

export function NodePage({ cluster, id }: ClusterProps & { id: string }) {
  const node = cluster.nodes.find((node) => node.id === id);
  useLayoutEffect(() => scrollTo(0, 0), []);
  return (
    <>
      <div class="row toolbar">
        <h2 class="breadcrumb">
          <a href={link("nodes")}>{t("All nodes")}</a> / {visible(id)}
        </h2>
        {node && (
          <>
            <Badge state={node.condition} />
            {node.role && <Badge state={node.role} />}
            {!node.agent && <Badge state="no agent" />}
            <NodeActions node={node} />
          </>
        )}
      </div>
      {node ? (
        <Details cluster={cluster} node={node} />
      ) : (
        <Card>
          <Empty title="This node is not a member" />
        </Card>
      )}
    </>
  );
}

function Details({ cluster, node }: Props) {
  const findings = useFindings(cluster).findings.filter((finding) => finding.node === node.id);
  return (
    <>
      {node.agent && <Host cluster={cluster} node={node} />}
      {findings.length > 0 && (
        <Card title={t("Findings")}>
          <FindingList findings={findings} />
        </Card>
      )}
      <div class="panels">
        <Membership cluster={cluster} node={node} />
        {node.role !== "witness" && <App cluster={cluster} node={node} />}
        {node.role !== "witness" && node.agent && <Replica cluster={cluster} node={node} />}
      </div>
      <Card
        title={t("Recent events")}
        actions={
          <>
            {node.agent && <a href={link("logs", { node: node.id })}>{t("Logs")}</a>}
            {node.agent && <a href={link("charts", { node: node.id })}>{t("Charts")}</a>}
            <a href={link("activity", { node: node.id })}>{t("All events")}</a>
          </>
        }
      >
        <Events filter={query({ node: node.id, limit: EVENTS_MAX })} />
      </Card>
    </>
  );
}

function Host({ cluster, node }: Props) {
  const report = useApi<FanOut & { nodes: Resources[] }>(node.down ? null : "nodes", fanOutInterval(cluster));
  if (node.down) return <Notice>{t("The agent of {0} is down, so its host reports nothing.", node.id)}</Notice>;
  return (
    <Loaded from={report}>
      {({ nodes }) => {
        const host = nodes.find((each) => each.node === node.id);
        if (!host) return <Notice>{t("The agent of {0} did not respond.", node.id)}</Notice>;
        const { version, cpus, cpu_usage, disk, agent_memory_bytes: memory } = host;
        return (
          <div class="stats">
            <Stat label="Version" warn={version !== cluster.version}>
              {visible(version)}
            </Stat>
            <Stat label="Agent uptime">{duration(host.uptime_seconds * 1000)}</Stat>
            <Stat label="Host CPU" warn={(cpu_usage ?? 0) >= CPU_USAGE_HIGH}>
              {percent(cpu_usage && Math.round(cpu_usage * 100) / 100)} {cpus && <small>{t("CPUs: {0}", cpus)}</small>}
            </Stat>
            <Stat label="Agent memory">{memory === null ? NONE : bytes(memory)}</Stat>
            <Stat label="Free disk space" warn={host.disk_nearly_full}>
              {disk ? bytes(disk.free_bytes) : NONE} {disk && <small>/ {bytes(disk.total_bytes)}</small>}
            </Stat>
          </div>
        );
      }}
    </Loaded>
  );
}

const Membership = ({ node }: Props) => (
  <Card title={t("Membership")}>
    <div class="padded">
      <Facts
        items={[
          ["Since", <Time at={node.since} />],
          ["Peer address", node.addresses.peer],
          ["API address", node.addresses.api],
          ["Labels", <Tags items={pairs(node.labels)} />],
          ["Weight", String(node.weight)],
          ["Lag", node.lag !== null && <Figure warn={node.lagging}>{duration(node.lag)}</Figure>],
        ]}
      />
    </div>
  </Card>
);

function App({ cluster, node }: Props) {
  const path = node.agent && !node.down ? "apps" : null;
  const apps = useApi<{ nodes: AppProcess[]; services?: Service[] }>(path, fanOutInterval(cluster));
  const services = (apps.data?.services ?? []).filter((each) => each.node === node.id && each.kind !== "app");
  const phases = services.map((each) => `${each.name}: ${term(each.phase)}`);
  const process = apps.data?.nodes.find((app) => app.node === node.id && app.state !== "unknown");
  const supervised = process && process.state !== "unsupervised";
  // The last report of an agent that is down says nothing about its app now.
  const app = node.down || node.standsBy ? null : node.app;
  const health = app?.healthy == null ? "unknown" : app.healthy ? "healthy" : "unhealthy";
  const reason = process?.error ?? app?.reason;
  return (
    <Card title={t("App")} actions={<Badge state={node.standsBy && !node.down ? "standing by" : health} />}>
      <div class="padded">
        <Facts
          items={[
            ["Address", node.addresses.app && visible(node.addresses.app)],
            ["Serving", t(node.serving ? "Yes" : "No")],
            ["Cause", reason && visible(explain(reason))],
            [
              "Process",
              process && [term(process.state), process.pid && `PID ${process.pid}`].filter(Boolean).join(", "),
            ],
            ["Restarts", supervised && <Figure warn={process.restarts > 0}>{process.restarts}</Figure>],
            ["Services", phases.length > 0 && <Tags items={phases} />],
            ["Requests", number(node.endpoint?.requests)],
            ["Latency", duration(node.latency)],
          ]}
        />
      </div>
    </Card>
  );
}

function Replica({ cluster: { database }, node }: Props) {
  const replica = database.nodes.find((replica) => replica.node === node.id);
  return (
    <Card title={t("Database")} actions={replica && <Badge state={replica.state} />}>
      {replica ? (
        <div class="padded">
          <Facts
            items={[
              ["Engine", database.engine],
              ["Role", node.role && term(node.role)],
              ["Caught up", <Figure warn={!replica.caught_up}>{t(replica.caught_up ? "Yes" : "No")}</Figure>],
              ["Problems", replica.problems.length > 0 && <Problems of={replica.problems} />],
            ]}
          />
        </div>
      ) : (
        <Empty title="No database is configured" />
      )}
    </Card>
  );
}
