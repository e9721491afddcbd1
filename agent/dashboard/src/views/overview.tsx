// The cluster at a glance: key figures, topology, findings and traffic.
import { CircleCheck } from "lucide";
import { fanOutInterval, type ClusterProps, type FanOut, type Finding } from "../cluster";
import { duration, number, percent } from "../format";
import { t } from "../i18n";
import { useApi } from "../resource";
import { link } from "../router";
import { Card, Stat } from "../ui/basics";
import { latest } from "../ui/chart";
import { FindingItem } from "../ui/finding";
import { Empty, Loaded, Unreachable } from "../ui/states";
import { SeriesCharts, useSeries } from "./charts";
import { useIdleServers } from "./migration";
import { Topology } from "./topology";

export function Overview({ cluster }: ClusterProps) {
  const series = useSeries("1h");
  const idle = useIdleServers(cluster);
  const nodes = cluster.nodes.map((node) => ({ ...node, serving: node.serving && !idle.includes(node.id) }));
  const total = series.data?.total;
  const requests = latest(total?.requests);
  const lag = latest(total?.lag_seconds);
  return (
    <>
      <div class="stats">
        <Stat label="Nodes serving">
          {nodes.filter((node) => node.serving).length} <small>/ {nodes.length}</small>
        </Stat>
        <Stat label="Requests per second">{number(requests)}</Stat>
        <Stat label="Error rate">{percent(requests ? (latest(total?.errors) ?? 0) / requests : null)}</Stat>
        <Stat label="Latency, p99">{duration(requests ? latest(total?.latency_p99_ms) : null)}</Stat>
        <Stat label="Replication lag">{duration(lag && lag * 1000)}</Stat>
      </div>
      <div class="columns">
        <Topology cluster={{ ...cluster, nodes }} flowing={!!requests} />
        <Findings cluster={cluster} />
      </div>
      <Loaded from={series}>{(data) => <SeriesCharts series={data} brief />}</Loaded>
    </>
  );
}

function Findings({ cluster }: ClusterProps) {
  const all = useApi<FanOut & { findings: (Finding & { reported_by: string[] })[] }>(
    "findings",
    fanOutInterval(cluster),
  );
  // This agent's own findings are fresher, and do not wait for a node that has just died.
  const remote = all.data?.findings.filter((finding) => !finding.reported_by.includes(cluster.self)) ?? [];
  const findings = [...cluster.findings, ...remote].sort((a, b) => a.severity.localeCompare(b.severity));
  return (
    <Card title={t("Findings")} actions={<a href={link("alerts")}>{t("All alerts")}</a>}>
      <div class="findings">
        {findings.map((finding, index) => (
          <FindingItem
            key={[finding.code, finding.node, finding.subject].join()}
            finding={finding}
            open={index === 0}
          />
        ))}
      </div>
      <Loaded from={all}>
        {(data) =>
          findings.length || data.unreachable.length ? (
            <Unreachable of={data} />
          ) : (
            <div class="all-clear">
              <Empty icon={CircleCheck} title="Everything is healthy">
                {t("No node reports a problem.")}
              </Empty>
            </div>
          )
        }
      </Loaded>
    </Card>
  );
}
