// The cluster at a glance: key figures, topology, findings and traffic.
import { CircleCheck } from "lucide";
import { ERROR_RATE_HIGH, LAG_HIGH_MS, LATENCY_HIGH_MS, type ClusterProps } from "../cluster";
import { duration, number, percent } from "../format";
import { t } from "../i18n";
import { link } from "../router";
import { Card, Stat } from "../ui/basics";
import { latest } from "../ui/chart";
import { Empty, Loaded, Unreachable } from "../ui/states";
import { SeriesCharts, useSeries } from "./charts";
import { FindingList, useFindings } from "./findings";
import { JobStat } from "./jobs";
import { Safety } from "./safety";
import { Topology } from "./topology";
import { useIdleServers } from "./traffic-split";
import { WriterStats } from "./writer";

export function Overview({ cluster }: ClusterProps) {
  const series = useSeries("1h");
  const idle = useIdleServers(cluster);
  const nodes = cluster.nodes.map((node) => ({ ...node, serving: node.serving && !idle.includes(node.id) }));
  const total = series.data?.total;
  const requests = latest(total?.requests);
  const lag = latest(total?.lag_seconds);
  const errorRate = requests ? (latest(total?.errors) ?? 0) / requests : null;
  const latency = requests ? latest(total?.latency_p99_ms) : null;
  const servers = nodes.filter(({ role, state }) => role !== "witness" && !["left", "removed"].includes(state));
  const isDegraded = servers.some(
    ({ id, condition, serving, standsBy }) => condition !== "active" || !(serving || standsBy || idle.includes(id)),
  );
  const serving = servers.filter((node) => node.serving).length;
  return (
    <>
      <Safety />
      <div class="stats">
        <Stat label="Nodes serving" bad={!serving} warn={isDegraded}>
          {serving} <small>/ {servers.length}</small>
        </Stat>
        <Stat label="Requests per second">{number(requests)}</Stat>
        <Stat label="Error rate" warn={(errorRate ?? 0) >= ERROR_RATE_HIGH}>
          {percent(errorRate)}
        </Stat>
        <Stat label="Latency, p99" warn={(latency ?? 0) >= LATENCY_HIGH_MS}>
          {duration(latency)}
        </Stat>
        <Stat label="Replication lag" warn={(lag ?? 0) * 1000 >= LAG_HIGH_MS}>
          {duration(lag && lag * 1000)}
        </Stat>
      </div>
      <div class="stats">
        <WriterStats cluster={cluster} />
        <JobStat />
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
  const { report, findings } = useFindings(cluster);
  return (
    <Card title={t("Findings")} actions={<a href={link("alerts")}>{t("All alerts")}</a>}>
      <FindingList findings={findings} />
      <Loaded from={report}>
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
