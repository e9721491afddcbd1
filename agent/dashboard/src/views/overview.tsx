// The first page: what visitors get, current problems, the app, the data's safety, and then the nodes and their traffic.
import { ERROR_RATE_HIGH, LAG_HIGH_MS, LATENCY_HIGH_MS, type ClusterNode, type ClusterProps } from "../cluster";
import { duration, number, percent } from "../format";
import { t } from "../i18n";
import { useApi } from "../resource";
import { Stat } from "../ui/basics";
import { latest } from "../ui/chart";
import { Loaded } from "../ui/states";
import { AppCard } from "./app/card";
import { UnfitNodes } from "./candidates";
import { SeriesCharts, useSeries } from "./charts";
import { JobStat } from "./jobs";
import { CurrentProblems, SiteServing, useHealth } from "./problems";
import { Safety, useSafety } from "./safety";
import { Topology } from "./topology";
import { useIdleServers } from "./traffic-split";
import { WriterStats } from "./writer";

export function Overview({ cluster }: ClusterProps) {
  const series = useSeries("1h");
  const safety = useSafety();
  const report = safety.error ? undefined : safety.data;
  const health = useHealth(cluster, report);
  const idle = useIdleServers(cluster);
  const nodes = cluster.nodes.map((node) =>
    idle.includes(node.id) ? { ...node, serving: false, standsBy: true } : node,
  );
  const total = series.data?.total;
  const requests = latest(total?.requests);
  const lag = latest(total?.lag_seconds);
  const errorRate = requests ? (latest(total?.errors) ?? 0) / requests : null;
  const latency = requests ? latest(total?.latency_p99_ms) : null;
  const addresses = useApi<{ connections?: number }>("addresses", 10_000);
  const connections = addresses.data?.connections;
  // The agents do not parse forwarded connections, so a busy site would seem to have no requests.
  const showsRequests = connections === undefined || total?.requests.some(Boolean);
  return (
    <>
      {report?.site === "serving" && <SiteServing />}
      <CurrentProblems health={health} />
      <AppCard cluster={cluster}>
        {health.isAllClear && !safety.error && <span class="badge good">{t("No node reports a problem")}</span>}
      </AppCard>
      <Safety cluster={cluster} safety={safety} />
      <UnfitNodes candidates={report?.candidates} />
      <div class="columns">
        <div class="key-figures">
          <NodesReady nodes={nodes} />
          <WriterStats cluster={cluster} />
          <JobStat />
          {connections !== undefined && (
            <Stat label="Open connections">{number(addresses.error ? null : connections)}</Stat>
          )}
          {showsRequests && (
            <>
              <Stat label="Requests per second">{number(requests)}</Stat>
              <Stat label="Error rate" warn={(errorRate ?? 0) >= ERROR_RATE_HIGH}>
                {percent(errorRate)}
              </Stat>
              <Stat label="Latency, p99" warn={(latency ?? 0) >= LATENCY_HIGH_MS}>
                {duration(latency)}
              </Stat>
            </>
          )}
          <Stat label="Replication lag" warn={(lag ?? 0) * 1000 >= LAG_HIGH_MS}>
            {duration(lag && lag * 1000)}
          </Stat>
        </div>
        <Topology cluster={{ ...cluster, nodes }} flowing={!!requests || !!connections} />
      </div>
      {showsRequests && <Loaded from={series}>{(data) => <SeriesCharts series={data} brief />}</Loaded>}
    </>
  );
}

/** A node is ready if it does what its role requires: it serves, stands by, or votes as a witness. */
function NodesReady({ nodes }: { nodes: ClusterNode[] }) {
  const members = nodes.filter(({ state }) => !["left", "removed"].includes(state));
  const active = members.filter(({ condition }) => condition === "active");
  const witnesses = active.filter(({ role }) => role === "witness").length;
  const servers = active.filter(({ role }) => role !== "witness");
  const serving = servers.filter((node) => node.serving).length;
  const standing = servers.filter(({ standsBy, hasData }) => standsBy && hasData).length;
  const ready = serving + standing + witnesses;
  const isAnyServing = members.some((node) => node.serving);
  return (
    <Stat label="Nodes ready" bad={!isAnyServing} warn={ready < members.length}>
      {ready} <small>/ {members.length}</small>{" "}
      {standing > 0 && <small class="note">{t("{0} serving, {1} standing by", serving, standing)}</small>}
    </Stat>
  );
}
