// The findings of all nodes.
import { fanOutInterval, type Cluster, type FanOut, type Finding } from "../cluster";
import { useApi } from "../resource";
import { FindingItem } from "../ui/finding";

/** What visitors get comes before its causes, and errors before warnings. */
const byUrgency = (a: Finding, b: Finding) =>
  Number(b.kind === "site-down") - Number(a.kind === "site-down") || a.severity.localeCompare(b.severity);

export function useFindings(cluster: Cluster) {
  const report = useApi<FanOut & { findings: (Finding & { reported_by: string[] })[] }>(
    "findings",
    fanOutInterval(cluster),
  );
  // This agent's own findings are fresher, and do not wait for a node that has just died.
  const own = cluster.findings.map((finding) => ({
    node: report.data?.findings.find(
      (other) => other.reported_by.includes(cluster.self) && other.kind === finding.kind && other.node === cluster.self,
    )?.node,
    ...finding,
  }));
  const remote = report.data?.findings.filter((finding) => !finding.reported_by.includes(cluster.self)) ?? [];
  return { report, findings: [...own, ...remote].sort(byUrgency) };
}

/** The first finding is expanded, unless the list is `collapsed`. */
export const FindingList = ({ findings, collapsed }: { findings: Finding[]; collapsed?: boolean }) => (
  <div class="findings">
    {findings.map((finding, index) => (
      <FindingItem
        key={[finding.kind, finding.node, finding.subject].join()}
        finding={finding}
        open={index === 0 && !collapsed}
      />
    ))}
  </div>
);
