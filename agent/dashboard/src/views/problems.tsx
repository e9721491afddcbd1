// What needs attention now. The overview shows it before everything else.
import type { Cluster } from "../cluster";
import { visible } from "../format";
import { explain, t } from "../i18n";
import { link } from "../router";
import { Card } from "../ui/basics";
import { Failure, Unreachable } from "../ui/states";
import { FindingList, useFindings } from "./findings";

type Health = ReturnType<typeof useHealth>;

export function useHealth(cluster: Cluster, outage?: string | null) {
  const { report, findings: all } = useFindings(cluster);
  // A deployment in progress is no problem, and the app's card shows its steps.
  const findings = all.filter(({ kind, severity }) => kind !== "deployment-running" || severity === "error");
  const hasProblems = !!outage || !!report.error || findings.length > 0 || !!report.data?.unreachable.length;
  return { report, findings, outage, hasProblems, isAllClear: !hasProblems && !!report.data && !all.length };
}

export function CurrentProblems({ health: { report, findings, outage, hasProblems } }: { health: Health }) {
  if (!hasProblems) return null;
  const isSevere = !!outage || findings.some(({ severity }) => severity === "error");
  return (
    <div class={`problems ${isSevere ? "bad" : "warn"}`}>
      <Card title={t("Needs attention")} actions={<a href={link("alerts")}>{t("All alerts")}</a>}>
        {outage && <Failure error={{ message: t("Outage: {0}", visible(explain(outage))) }} />}
        <FindingList findings={findings} collapsed={!isSevere} />
        {report.error ? (
          <Failure error={{ message: t("The other nodes' findings are unknown."), next: report.error.message }} />
        ) : (
          <Unreachable of={report.data} />
        )}
      </Card>
    </div>
  );
}
