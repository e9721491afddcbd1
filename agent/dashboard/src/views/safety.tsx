// Whether the data is safe: how many hosts may fail, the newest backup and the last change of writer.
import { visible } from "../format";
import { explain, t, type Message } from "../i18n";
import { useApi } from "../resource";
import { link } from "../router";
import { Card, Figure, Time } from "../ui/basics";

interface Report {
  outage: string | null;
  redundancy: string;
  hosts_may_fail: number;
  backups: string;
  backup_taken: string | null;
  backup_is_offsite: boolean;
  backup_omits: boolean;
  writer_changed: string | null;
}

const REDUNDANCY: Record<string, Message> = {
  automatic: "No commit is lost, and another node takes over",
  manual: "No commit is lost, but failover may need an operator",
  asynchronous: "The latest writes can be lost",
  external: "The shared database is not replicated by the agent",
};

const BACKUP_FAULTS: Record<string, Message> = {
  failing: "Backups are failing",
  stopped: "Backups have stopped",
  none: "No scheduled backups",
};

export function Safety() {
  // A report that could not be refreshed proves nothing.
  const { data: report, error } = useApi<Report>("safety", 1000);
  if (!report || error) return null;
  const { outage, redundancy, backups, backup_taken: taken } = report;
  const place = report.backup_is_offsite ? "Off-site" : "In a directory";
  const note = BACKUP_FAULTS[backups] ?? (taken ? place : "There is no backup yet");
  return (
    <Card title={t("Is my data safe?")} actions={<a href={link("backups")}>{t("All backups")}</a>}>
      {outage && (
        <div class="notice bad" role="alert">
          <p>{t("Outage: {0}", visible(explain(outage)))}</p>
        </div>
      )}
      <dl class="safety">
        <div>
          <dt>{t("Hosts that may fail")}</dt>
          <dd>
            <Figure warn={["none", "manual"].includes(redundancy)} bad={!!outage}>
              {redundancy === "external" ? t("Unknown") : report.hosts_may_fail}
            </Figure>
            <small>{t(REDUNDANCY[redundancy] ?? "No other host is known to be up to date")}</small>
          </dd>
        </div>
        <div>
          <dt>{t("Latest backup")}</dt>
          <dd>
            <Figure warn={!taken || backups === "none"} bad={["failing", "stopped"].includes(backups)}>
              {taken ? <Time at={taken} /> : t("None")}
            </Figure>
            <small>{t(note)}</small>
            {report.backup_omits && <small>{t("It leaves something out")}</small>}
          </dd>
        </div>
        {report.writer_changed && (
          <div>
            <dt>{t("Last change of writer")}</dt>
            <dd>
              <Time at={report.writer_changed} />
            </dd>
          </div>
        )}
      </dl>
    </Card>
  );
}
