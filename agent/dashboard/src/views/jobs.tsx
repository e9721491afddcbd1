// The jobs that run on the writer, and their last runs.
import { CalendarClock } from "lucide";
import { post } from "../api";
import type { ClusterProps } from "../cluster";
import { duration, localTime } from "../format";
import { t } from "../i18n";
import { useApi } from "../resource";
import { link, route } from "../router";
import { Badge, Card, Snippet, Stat, Tags, Time } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Filter, Reason } from "../ui/inputs";
import { Empty, Loaded } from "../ui/states";
import { Table } from "../ui/table";
import { WriterStats } from "./writer";

interface Run {
  node: string;
  started: string;
  ended: string | null;
  outcome: string;
  exit_code: number | null;
}

interface Job {
  name: string;
  schedule: string | null;
  time_zone: string;
  next_due: string | null;
  runs: Run[];
}

interface List {
  jobs: Job[];
}

const hasFailed = ({ runs }: Job) => ["failed", "timed-out"].includes(runs[0]?.outcome ?? "");

/** Nothing, unless there are jobs. */
export function JobStat() {
  const jobs = useApi<List>("jobs").data?.jobs;
  if (!jobs?.length) return null;
  const failed = jobs.filter(hasFailed).length;
  const running = jobs.filter(({ runs }) => runs[0]?.outcome === "running").length;
  return (
    <Stat label="Jobs" warn={failed > 0}>
      <a href={link("jobs")}>
        {jobs.length} <small>{t("({0} running, {1} failed)", running, failed)}</small>
      </a>
    </Stat>
  );
}

export const Jobs = ({ cluster }: ClusterProps) => (
  <Loaded from={useApi<List>("jobs")}>
    {({ jobs }) =>
      jobs.length ? (
        <>
          <div class="stats">
            <WriterStats cluster={cluster} />
          </div>
          <JobTable jobs={jobs} />
          <Runs jobs={jobs} />
        </>
      ) : (
        <Card>
          <Empty icon={CalendarClock} title="No jobs are configured">
            {t("A job runs on one node, on a schedule or all the time:")}
            <Snippet text={'[jobs.mailer]\ncommand = ["./send-mail"]\nschedule = "*/5 * * * *"'} />
          </Empty>
        </Card>
      )
    }
  </Loaded>
);

const JobTable = ({ jobs }: List) => (
  <Card>
    <Table
      rows={jobs}
      id={({ name }) => name}
      empty="No jobs are configured"
      columns={[
        ["Job", ({ name }) => <strong>{name}</strong>],
        ["Schedule", ({ schedule, time_zone }) => (schedule ? <Tags items={[schedule, time_zone]} /> : t("Always"))],
        ["Next run", ({ next_due }) => next_due && localTime(next_due)],
        ["Last run", ({ runs }) => <Time at={runs[0]?.started} />],
        ["Node", ({ runs }) => runs[0]?.node],
        ["Outcome", ({ runs }) => runs[0] && <Badge state={runs[0].outcome} />],
      ]}
      actions={({ name, runs }) => (
        <Action
          label="Run now"
          subject={name}
          disabled={runs[0]?.outcome === "running"}
          run={(reason) => post(`jobs/${encodeURIComponent(name)}/run`, reason)}
        >
          <Reason />
        </Action>
      )}
    />
  </Card>
);

function Runs({ jobs }: List) {
  const { job } = route.value.params;
  const rows = jobs
    .filter(({ name }) => !job || name === job)
    .flatMap(({ name, runs }) => runs.map((run) => ({ name, ...run })))
    .sort((a, b) => Date.parse(b.started) - Date.parse(a.started));
  return (
    <Card
      title={t("Recent runs")}
      actions={<Filter param="job" label="Job" all="All jobs" options={jobs.map(({ name }) => name)} />}
    >
      <Table
        rows={rows}
        empty="No runs yet"
        columns={[
          ["Job", ({ name }) => name],
          ["Time", ({ started }) => <Time at={started} />],
          ["Duration", ({ started, ended }) => ended && duration(Date.parse(ended) - Date.parse(started))],
          ["Node", ({ node }) => node],
          ["Outcome", ({ outcome }) => <Badge state={outcome} />],
          ["Exit code", ({ exit_code }) => exit_code],
        ]}
      />
    </Card>
  );
}
