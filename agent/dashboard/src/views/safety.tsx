// Whether the data is safe: how many hosts may fail, the newest backup, the last drill and the last change of writer.
import type { ClusterProps } from "../cluster";
import { duration, visible } from "../format";
import { t, type Message } from "../i18n";
import { useApi, type Resource } from "../resource";
import { link } from "../router";
import { Card, Figure, Time } from "../ui/basics";
import { Failure } from "../ui/states";
import type { Candidate } from "./candidates";
import { HostsThatMayFail, type Redundancy } from "./redundancy";

export interface Report extends Redundancy {
  /** What visitors get at this node. */
  site: "serving" | "down" | "unknown";
  candidates: Candidate[];
  backups: string;
  backup_taken: string | null;
  backup_is_offsite: boolean;
  backup_omits: boolean;
  restorable_until: string | null;
  writer_changed: string | null;
  drill: {
    node: string;
    finished: string;
    duration_ms: number;
    skipped_database: boolean;
    error: string | null;
  } | null;
  drill_is_overdue: boolean;
  redis?: StoreStatus | null;
  /** The further database servers, by name. */
  databases?: Record<string, StoreStatus>;
}

/** A store that has a writer of its own. */
interface StoreStatus {
  writer: string | null;
  failover: { standbys: string[] };
}

/** Beyond this age of the newest restorable moment, the agents warn too. */
const RESTORABLE_AGE_MAX_MS = 60_000;

const BACKUP_FAULTS: Record<string, Message> = {
  failing: "Backups are failing",
  stopped: "Backups have stopped",
  none: "No scheduled backups",
};

export const useSafety = () => useApi<Report>("safety", 1000);

export function Safety({ cluster, safety: { data: report, error } }: ClusterProps & { safety: Resource<Report> }) {
  // A report that could not be refreshed proves nothing.
  if (error) {
    return (
      <Card title={t("Is my data safe?")}>
        <Failure error={{ message: t("Unknown"), next: error.message }} />
      </Card>
    );
  }
  if (!report) return null;
  const { redundancy, backups, backup_taken: taken, restorable_until: restorable } = report;
  const place = report.backup_is_offsite ? "Off-site" : "In a directory";
  const note = BACKUP_FAULTS[backups] ?? (taken ? place : "There is no backup yet");
  return (
    <Card title={t("Is my data safe?")} actions={<a href={link("backups")}>{t("All backups")}</a>}>
      <dl class="summary">
        <HostsThatMayFail cluster={cluster} report={report} />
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
        {restorable && (
          <div>
            <dt>{t("Newest restorable moment")}</dt>
            <dd>
              <Figure warn={Date.now() - Date.parse(restorable) > RESTORABLE_AGE_MAX_MS}>
                <Time at={restorable} />
              </Figure>
              <small>{t("Continuous backup")}</small>
            </dd>
          </div>
        )}
        {(backups !== "none" || report.drill) && <LastDrill {...report} />}
        {(report.writer_changed || ["automatic", "manual"].includes(redundancy)) && (
          <div>
            <dt>{t("Last change of writer")}</dt>
            <dd>{report.writer_changed ? <Time at={report.writer_changed} /> : t("None recorded")}</dd>
          </div>
        )}
        {Object.entries(report.databases ?? {}).map(([name, status]) => (
          <Store key={name} title={t("Writer of the database {0}", visible(name))} {...status} />
        ))}
        {report.redis && <Store title={t("Redis writer")} {...report.redis} />}
      </dl>
    </Card>
  );
}

function Store({ title, writer, failover: { standbys } }: StoreStatus & { title: string }) {
  return (
    <div>
      <dt>{title}</dt>
      <dd>
        <Figure bad={!writer} warn={!standbys.length}>
          {writer ? visible(writer) : t("None")}
        </Figure>
        <small>
          {standbys.length ? t("In-sync standbys: {0}", visible(standbys.join(", "))) : t("No in-sync standby")}
        </small>
      </dd>
    </div>
  );
}

function LastDrill({ drill, drill_is_overdue: isOverdue }: Report) {
  return (
    <div>
      <dt>{t("Last restore drill")}</dt>
      {drill?.error ? (
        <dd>
          <Figure bad>{t("Failed on {0}", visible(drill.node))}</Figure>
          <small>
            <Time at={drill.finished} />
          </small>
        </dd>
      ) : (
        <dd>
          <Figure warn={!drill || isOverdue}>{drill ? <Time at={drill.finished} /> : t("None")}</Figure>
          <small>
            {drill
              ? t("Passed on {0} in {1}", visible(drill.node), duration(drill.duration_ms))
              : t("No backup has been test-restored")}
          </small>
          {drill?.skipped_database && <small>{t("The database was not loaded")}</small>}
          {isOverdue && <small>{t("The next one is overdue")}</small>}
        </dd>
      )}
    </div>
  );
}
