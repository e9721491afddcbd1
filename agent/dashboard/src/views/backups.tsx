// The scheduled backups of every node, and what they leave out.
import { Archive } from "lucide";
import { fanOutInterval, type ClusterProps, type FanOut } from "../cluster";
import { bytes, duration, localTime, number, visible } from "../format";
import { explain, t } from "../i18n";
import { useApi } from "../resource";
import { Badge, Card, Figure, Snippet, Stat, Tags, Time } from "../ui/basics";
import { NodeLinks } from "../ui/node-links";
import { Empty, Loaded, Unreachable } from "../ui/states";
import { Table } from "../ui/table";
import { DownloadBackup } from "./app/actions";

interface BackupFile {
  name: string;
  bytes: number;
  taken: string;
  /** Null if the agent does not know. */
  omitted?: string[] | null;
}

interface Schedule {
  node: string;
  directory: string;
  interval_ms: number;
  keep: number;
  encrypted: boolean;
  next: string | null;
  error: string | null;
  last_failure: { at: string; error: string } | null;
  files: BackupFile[];
}

interface Props {
  schedules: Schedule[];
}

/** Two intervals, because a backup takes time. */
const isOverdue = ({ files: [latest], interval_ms }: Schedule) =>
  !!latest && Date.now() - Date.parse(latest.taken) > 2 * interval_ms;

function state(schedule: Schedule) {
  if (schedule.error) return "failed";
  if (!schedule.files[0]) return "pending";
  if (isOverdue(schedule)) return "overdue";
  return schedule.files[0].omitted?.length ? "partial" : "succeeded";
}

export const Backups = ({ cluster }: ClusterProps) => (
  <>
    <div class="row toolbar">
      <DownloadBackup node={cluster.self} />
    </div>
    <Loaded from={useApi<FanOut & { nodes: Schedule[] }>("backups/nodes", fanOutInterval(cluster))}>
      {(report) => (
        <>
          <Unreachable of={report} />
          {report.nodes.length ? (
            <Configured schedules={report.nodes} />
          ) : (
            <Card>
              <Empty icon={Archive} title="No scheduled backups">
                {t("Replication also copies mistakes. To keep backups, add this to the settings of one or more nodes:")}
                <Snippet text={'[backup]\ndir = "/mnt/backups"'} />
              </Empty>
            </Card>
          )}
        </>
      )}
    </Loaded>
  </>
);

function Configured({ schedules }: Props) {
  // Nodes that share an off-site storage list the same backups.
  const listed = schedules.flatMap(({ directory, files }) =>
    files.map((file) => [`${directory}/${file.name}`, { node: file.name.replace(/-[^-]*$/, ""), ...file }] as const),
  );
  const files = [...new Map(listed).values()].sort((a, b) => Date.parse(b.taken) - Date.parse(a.taken));
  const offsite = schedules.find(({ directory }) => directory.startsWith("s3://"))?.directory;
  const failing = schedules.filter(({ error }) => error).length;
  const isCurrent = schedules.some((schedule) => schedule.files.length && !isOverdue(schedule));
  const encrypted = schedules.some((schedule) => schedule.encrypted);
  return (
    <>
      <div class="stats">
        <Stat label="Latest backup" warn={!isCurrent}>
          {files[0] ? <Time at={files[0].taken} /> : t("None")}
        </Stat>
        <Stat label="Backups kept">
          {number(files.length)} <small>{bytes(files.reduce((sum, file) => sum + file.bytes, 0))}</small>
        </Stat>
        <Stat label="Failing schedules" warn={failing > 0} bad={failing === schedules.length}>
          {failing} <small>/ {schedules.length}</small>
        </Stat>
      </div>
      <Schedules schedules={schedules} />
      <Card title={t("Backups kept")}>
        <Table
          rows={files}
          empty="Nothing here yet"
          columns={[
            ["Time", ({ taken }) => <time dateTime={taken}>{localTime(taken)}</time>],
            ["Node", ({ node }) => node],
            ["File", ({ name }) => <Tags items={[name]} />],
            ["Size", (file) => bytes(file.bytes)],
            ["Left out", ({ omitted }) => <Omitted items={omitted} />],
          ]}
        />
      </Card>
      <Card title={t("Recovery")}>
        <div class="padded stack">
          <p>
            {t("Keep a copy of the cluster secret and any backup key on another machine. To restore on a new host:")}
          </p>
          <Snippet text={`basic-agent restore --all ${offsite ?? "FILE"}${encrypted ? " --key-file KEY" : ""}`} />
        </div>
      </Card>
    </>
  );
}

const Schedules = ({ schedules }: Props) => (
  <Card title={t("Schedules")}>
    <Table
      rows={schedules}
      empty="No scheduled backups"
      columns={[
        ["Node", ({ node }) => <NodeLinks ids={[node]} />],
        [
          "State",
          (schedule) => (
            <>
              <Badge state={state(schedule)} />
              <small>{visible(explain(schedule.error ?? ""))}</small>
            </>
          ),
        ],
        ["Directory", ({ directory }) => directory],
        ["Interval", ({ interval_ms }) => duration(interval_ms)],
        ["Kept", ({ files, keep }) => (files.length > keep ? files.length : `${files.length}/${keep}`)],
        ["Encrypted", ({ encrypted }) => t(encrypted ? "Yes" : "No")],
        ["Next run", ({ next }) => <Time at={next} />],
        [
          "Last failure",
          ({ last_failure: failure, error }) =>
            failure && (
              <>
                <Time at={failure.at} />
                {!error && <small>{visible(explain(failure.error))}</small>}
              </>
            ),
        ],
      ]}
    />
  </Card>
);

function Omitted({ items }: { items: BackupFile["omitted"] }) {
  if (!items) return <Badge state="unknown" />;
  return items.length ? <Figure warn>{visible(items.join("; "))}</Figure> : <>{t("Nothing")}</>;
}
