// What visitors get, and what needs attention now. The overview shows both before everything else.
import { CircleCheck } from "lucide";
import type { Cluster } from "../cluster";
import { visible } from "../format";
import { explain, t } from "../i18n";
import { link } from "../router";
import { Card, Icon } from "../ui/basics";
import { Failure, Unreachable } from "../ui/states";
import { FindingList, useFindings } from "./findings";
import type { Report } from "./safety";

type Health = ReturnType<typeof useHealth>;

export function useHealth(cluster: Cluster, safety?: Report) {
  const outage = safety?.outage;
  const isSiteDown = safety?.site === "down";
  const { report, findings: all } = useFindings(cluster);
  // A deployment in progress is no problem, and the app's card shows its steps.
  const findings = all
    .filter(({ kind, severity }) => kind !== "deployment-running" || severity === "error")
    // The notice of the outage says the same.
    .filter(({ kind }) => kind !== "site-down" || !isSiteDown);
  const hasProblems = !!outage || !!report.error || findings.length > 0 || !!report.data?.unreachable.length;
  return {
    report,
    findings,
    outage,
    isSiteDown,
    hasProblems,
    isAllClear: !hasProblems && !!report.data && !all.length,
  };
}

export const SiteServing = () => (
  <div class="notice good">
    <Icon of={CircleCheck} />
    <p>{t("Visitors get their pages")}</p>
  </div>
);

export function CurrentProblems({ health: { report, findings, outage, isSiteDown, hasProblems } }: { health: Health }) {
  if (!hasProblems) return null;
  const isSevere = !!outage || findings.some(({ severity }) => severity === "error");
  return (
    <div class={`problems ${isSevere ? "bad" : "warn"}`}>
      <Card title={t("Needs attention")} actions={<a href={link("alerts")}>{t("All alerts")}</a>}>
        {outage && <Outage cause={visible(explain(outage))} isSiteDown={isSiteDown} />}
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

/** A node can refuse writes while its visitors still get pages. */
function Outage({ cause, isSiteDown }: { cause: string; isSiteDown: boolean }) {
  if (!isSiteDown) return <Failure error={{ message: t("Outage: {0}", cause) }} />;
  return <Failure error={{ message: t("Outage: visitors get none of the app's pages"), next: cause }} />;
}
