// Traffic, errors, latency and lag over the last hour.
import { ChartLine } from "lucide";
import { query } from "../api";
import type { ClusterProps, FanOut } from "../cluster";
import { duration, number } from "../format";
import { t } from "../i18n";
import { useApi } from "../resource";
import { route } from "../router";
import { Card, Tabs } from "../ui/basics";
import { Chart, type Points } from "../ui/chart";
import { Filter } from "../ui/inputs";
import { Empty, Loaded, Unreachable } from "../ui/states";

type Metrics = Record<"requests" | "errors" | "latency_p50_ms" | "latency_p99_ms" | "lag_seconds", Points>;

interface Series extends FanOut {
  start: number;
  step: number;
  total: Metrics;
  nodes: Record<string, Metrics>;
}

export const useSeries = (window: string) => useApi<Series>(`series${query({ window, step: "10s" })}`, 10_000);

export function Charts({ cluster }: ClusterProps) {
  const { window = "1h", node } = route.value.params;
  const series = useSeries(window);
  return (
    <>
      <div class="row">
        <Tabs param="window" current={window} tabs={{ "5m": "5 minutes", "15m": "15 minutes", "1h": "1 hour" }} />
        <Filter param="node" label="Node" all="All nodes" options={cluster.agents} />
      </div>
      <Unreachable of={series.data} />
      <Loaded from={series}>{(data) => <SeriesCharts series={data} node={node} />}</Loaded>
    </>
  );
}

export function SeriesCharts({ series, node, brief }: { series: Series; node?: string; brief?: boolean }) {
  const metrics = node ? series.nodes[node] : series.total;
  // A young cluster's charts begin at its first sample.
  const first = metrics?.requests.findIndex((point) => point !== null) ?? -1;
  if (!metrics || first < 0) {
    return (
      <Card>
        <Empty icon={ChartLine} title="No samples yet">
          {t("Agents take a sample every 10 seconds.")}
        </Empty>
      </Card>
    );
  }
  const from = Math.max(0, Math.min(first, metrics.requests.length - 6));
  const times = metrics.requests.map((_, index) => series.start + index * series.step).slice(from);
  const line = (label: string, points: Points, color: string) => ({ label, points: points.slice(from), color });
  const lag = metrics.lag_seconds.map((seconds) => seconds && seconds * 1000);
  const charts = [
    { title: t("Requests per second"), format: number, lines: [line(t("Requests"), metrics.requests, "accent")] },
    {
      title: t("Latency"),
      format: duration,
      lines: [line("p50", metrics.latency_p50_ms, "good"), line("p99", metrics.latency_p99_ms, "violet")],
    },
    { title: t("Errors per second"), format: number, lines: [line(t("Errors"), metrics.errors, "bad")] },
    { title: t("Replication lag"), format: duration, lines: [line(t("Lag"), lag, "warn")] },
  ];
  return (
    <div class="columns">
      {charts.slice(0, brief ? 2 : undefined).map(({ title, ...chart }) => (
        <Card key={title} title={title}>
          <Chart {...chart} times={times} height={brief ? 150 : 240} />
        </Card>
      ))}
    </div>
  );
}
