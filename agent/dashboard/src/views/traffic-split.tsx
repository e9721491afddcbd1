// The traffic split between two groups of servers: gradual shift and blue-green switch.
import { Split } from "lucide";
import { post } from "../api";
import { ERROR_RATE_HIGH, fanOutInterval, type Cluster, type ClusterProps } from "../cluster";
import { duration, number, pairs, percent, visible } from "../format";
import { t } from "../i18n";
import { useApi } from "../resource";
import { Badge, Card, Facts, Figure, Tags, Time } from "../ui/basics";
import { Action, type Values } from "../ui/dialog";
import { Field, Reason } from "../ui/inputs";
import { Empty, Loaded, Notice } from "../ui/states";

interface Group {
  selector: string;
  servers: string[];
  requests: number;
  errors: number;
  latency_ms: number | null;
}

interface Status {
  state: string;
  percent: number;
  steps: number[];
  message: string;
  since: string;
  by: string;
  unconfirmed: string[];
  from: Group;
  to: Group;
}

const useSplit = (cluster: Cluster) => useApi<{ migration: Status | null }>("migration", fanOutInterval(cluster));

/** The servers to which the split sends no requests. */
export function useIdleServers(cluster: Cluster) {
  const split = useSplit(cluster).data?.migration;
  if (split?.percent === 0) return split.to.servers;
  return split?.percent === 100 ? split.from.servers : [];
}

export function TrafficSplit({ cluster }: ClusterProps) {
  const status = useSplit(cluster);
  return (
    <Loaded from={status}>
      {({ migration }) =>
        migration ? (
          <>
            <div class="row">
              {["running", "waiting"].includes(migration.state) ? (
                <Steer />
              ) : (
                <>
                  <Start cluster={cluster} />
                  <Finish />
                </>
              )}
            </div>
            <Progress {...migration} />
            <div class="columns">
              <GroupCard title={t("Old group")} {...migration.from} />
              <GroupCard title={t("New group")} {...migration.to} />
            </div>
          </>
        ) : (
          <Card>
            <Empty icon={Split} title="Traffic is not split">
              {t("A gradual shift moves traffic to a new group in steps, and rolls back if errors or latency rise.")}
              <div class="row">
                <Start cluster={cluster} />
              </div>
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}

const Progress = (status: Status) => (
  <Card title={t("Share of requests")} actions={<Badge state={status.state} />}>
    <div class="padded stack">
      <div class="shares">
        <div>
          <small>{t("Old group")}</small>
          {100 - status.percent}%
        </div>
        <div>
          <small>{t("New group")}</small>
          {status.percent}%
        </div>
      </div>
      <div class="split-bar">
        <div style={{ width: `${status.percent}%` }} />
      </div>
      {status.steps.length > 1 && (
        <ol class="steps">
          {status.steps.map((step) => (
            <li
              key={step}
              class={step <= status.percent ? "info" : "neutral"}
              aria-current={step === status.percent && "step"}
            >
              {step}%
            </li>
          ))}
        </ol>
      )}
      <p>
        {visible(status.message)}
        <small>
          {visible(status.by)} · <Time at={status.since} />
        </small>
      </p>
      {status.unconfirmed.length > 0 && (
        <Notice>{t("Not yet confirmed by {0}.", status.unconfirmed.join(", "))}</Notice>
      )}
    </div>
  </Card>
);

const GroupCard = ({ title, selector, servers, requests, errors, latency_ms }: Group & { title: string }) => (
  <Card title={title} actions={<Tags items={[selector]} />}>
    <div class="padded">
      <Facts
        items={[
          ["Nodes", <Tags items={servers} />],
          ["Requests", number(requests)],
          [
            "Error rate",
            <Figure warn={errors / requests >= ERROR_RATE_HIGH}>{percent(requests ? errors / requests : null)}</Figure>,
          ],
          ["Mean latency", duration(requests ? latency_ms : null)],
        ]}
      />
    </div>
  </Card>
);

function Start({ cluster }: ClusterProps) {
  const selectors = new Set(cluster.nodes.flatMap((node) => [...pairs(node.labels), node.id]));
  const groups = (
    <div class="fields">
      <Field label="New group">
        <input name="to" list="selectors" required placeholder="version=2" />
      </Field>
      <Field label="Old group">
        <input name="from" list="selectors" placeholder={t("All other nodes")} />
      </Field>
      <datalist id="selectors">
        {[...selectors].map((selector) => (
          <option key={selector} value={selector} />
        ))}
      </datalist>
    </div>
  );
  const start = ({ steps, seconds, ...values }: Values) =>
    post("migration", {
      ...values,
      steps: steps?.split(",").map(Number),
      step_duration_ms: seconds && Number(seconds) * 1000,
    });
  return (
    <>
      <Action label="Shift gradually" look="primary" run={start}>
        <p>{t("A group is a label, or node names separated by commas.")}</p>
        {groups}
        <div class="fields">
          <Field label="Steps, in percent">
            <input name="steps" pattern="\d+(, ?\d+)*" placeholder="5, 50, 100" />
          </Field>
          <Field label="Seconds per step (optional)">
            <input name="seconds" type="number" min={1} />
          </Field>
        </div>
        <Reason />
      </Action>
      <Action
        label="Switch now"
        run={(values) => post("migration/switch", { ...values, percent: Number(values.percent) })}
      >
        <p>{t("The new group gets this share at once, with no automatic rollback.")}</p>
        {groups}
        <Field label="Percentage">
          <input name="percent" type="number" required min={0} max={100} defaultValue={100} />
        </Field>
        <Reason />
      </Action>
    </>
  );
}

const Steer = () => (
  <>
    <Action
      label="Promote"
      look="primary"
      run={({ full, ...reason }) => post("migration/promote", { full: !!full, ...reason })}
    >
      <p>{t("The next step begins now, without waiting for the comparison.")}</p>
      <label class="row">
        <input type="checkbox" name="full" />
        {t("Skip the remaining steps")}
      </label>
      <Reason />
    </Action>
    <Action label="Abort" look="danger" run={(values) => post("migration/abort", values)}>
      <p>{t("All traffic returns to the old group.")}</p>
      <Reason />
    </Action>
  </>
);

const Finish = () => (
  <>
    <Action label="Switch back" run={(reason) => post("migration/switch", { back: true, ...reason })}>
      <p>{t("All traffic returns to the previous group.")}</p>
      <Reason />
    </Action>
    <Action label="Remove split" look="danger" run={(values) => post("migration/clear", values)}>
      <p>{t("Both groups receive requests again, by weight.")}</p>
      <Reason />
    </Action>
  </>
);
