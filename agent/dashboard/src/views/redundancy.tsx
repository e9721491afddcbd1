// How many hosts may fail while the site keeps running without an operator.
import type { Cluster, ClusterProps } from "../cluster";
import { t, type Message } from "../i18n";
import { Figure } from "../ui/basics";

export interface Redundancy {
  outage: string | null;
  redundancy: string;
  /** It counts the failures that the data survives, even if the site then stops. */
  hosts_may_fail: number;
  is_witness?: boolean;
}

const REASONS: Record<string, Message> = {
  automatic: "No commit is lost, and another node takes over",
  manual: "A failure loses no commit, but can stop the site until an operator acts",
  asynchronous: "The latest writes can be lost",
  external: "The shared database is not replicated by the agent",
};

export function HostsThatMayFail({ cluster, report }: ClusterProps & { report: Redundancy }) {
  const { outage, redundancy } = report;
  const down = cluster.nodes.filter((node) => node.down && !["left", "removed"].includes(node.state));
  const count = redundancy === "manual" ? 0 : Math.min(report.hosts_may_fail, spareVoters(cluster));
  const lacksMajority = !count && report.hosts_may_fail > 0 && redundancy !== "manual";
  const reason = lacksMajority
    ? "A failure can stop the site until an operator acts"
    : (REASONS[redundancy] ?? "No other host is known to be up to date");
  const isUnknown = redundancy === "external" || report.is_witness;
  const verdict = t(report.is_witness ? "This node is a witness. Open the dashboard of another node" : reason);
  return (
    <div>
      <dt>{t(down.length && count ? "Further hosts that may fail" : "Hosts that may fail")}</dt>
      <dd>
        <Figure warn={down.length > 0 || (!count && !isUnknown)} bad={!!outage}>
          {isUnknown ? t("Unknown") : count}
        </Figure>
        {down.length > 0 && <small>{t("Already down: {0}", down.map(({ id }) => id).join(", "))}</small>}
        {!outage && <small>{verdict}</small>}
      </dd>
    </div>
  );
}

/** How many voters may fail before a fenced writer loses its majority. */
function spareVoters({ failover: { fenced, voters }, nodes }: Cluster) {
  if (!fenced) return Infinity;
  const live = nodes.filter(({ id, down }) => !down && voters.includes(id)).length;
  return Math.max(0, live - Math.floor(voters.length / 2) - 1);
}
