// Alerts, silences, receivers and rules.
import { CircleCheck } from "lucide";
import { by, path, post, request } from "../api";
import { fanOutInterval, type Cluster, type ClusterProps, type FanOut, type Finding } from "../cluster";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { route } from "../router";
import { Badge, Card, Tabs, Tags, Time } from "../ui/basics";
import { Action } from "../ui/dialog";
import { FindingItem } from "../ui/finding";
import { Field, Reason } from "../ui/inputs";
import { Empty, Loaded, Unreachable } from "../ui/states";
import { Table } from "../ui/table";

interface Alert extends Omit<Finding, "fact"> {
  id: string;
  name: string;
  state: string;
  summary: string;
  silenced_by?: string;
}

interface Report extends FanOut {
  alerts: Alert[];
  silences: { id: string; name?: string; node?: string; until: string; reason: string }[];
  receivers: { name: string; format: string; node?: string; error?: string }[];
}

interface Rule {
  name: string;
  condition: string;
  for: string;
  enabled: boolean;
  runbook: string;
}

/** The alerts that are not silenced. Every view polls them, so at half the usual rate. */
export function useOpenAlerts(cluster?: Cluster) {
  const report = useApi<Report>(cluster ? "alerts" : null, cluster && 2 * fanOutInterval(cluster));
  return report.data?.alerts.filter((alert) => !alert.silenced_by) ?? [];
}

export const AlertCount = ({ alerts }: { alerts: Alert[] }) =>
  alerts.length ? (
    <span class={`count ${alerts.some(({ severity }) => severity === "error") ? "bad" : "warn"}`}>{alerts.length}</span>
  ) : null;

export function Alerts({ cluster }: ClusterProps) {
  const { tab = "current" } = route.value.params;
  const report = useApi<Report>("alerts", fanOutInterval(cluster));
  return (
    <>
      <Tabs param="tab" current={tab} tabs={{ current: "Current", rules: "Rules" }} />
      {tab === "rules" ? (
        <Rules />
      ) : (
        <Loaded from={report}>
          {(data) => (
            <>
              <Unreachable of={data} />
              <Card>
                {data.alerts.map((alert, index) => (
                  <AlertItem key={alert.id} alert={alert} open={index === 0} />
                ))}
                {!data.alerts.length && (
                  <div class="all-clear">
                    <Empty icon={CircleCheck} title="No alerts" />
                  </div>
                )}
              </Card>
              <div class="columns">
                <Silences {...data} />
                <Receivers {...data} />
              </div>
            </>
          )}
        </Loaded>
      )}
    </>
  );
}

function AlertItem({ alert, open }: { alert: Alert; open: boolean }) {
  const { kind, node } = alert;
  return (
    <FindingItem finding={{ ...alert, fact: alert.summary }} open={open}>
      <div class="row">
        <Badge state={alert.silenced_by ? "silenced" : alert.state} />
        {!alert.silenced_by && (
          <Action
            label="Silence"
            needs="write"
            subject={`${term(kind)} ${node ?? ""}`}
            run={({ duration, why }) => post("alerts/silences", { name: kind, node, duration, reason: why, by })}
          >
            <p>{t("Matching alerts stay visible, but nobody is notified.")}</p>
            <Field label="Duration, such as 30m, 2h or 1d">
              <input name="duration" required defaultValue="2h" />
            </Field>
            <Reason />
          </Action>
        )}
      </div>
    </FindingItem>
  );
}

const Silences = ({ silences }: Report) => (
  <Card title={t("Silences")}>
    <Table
      rows={silences}
      id={({ id }) => id}
      empty="No silences"
      columns={[
        [
          "Alert",
          ({ name, node }) => (
            <>
              {name ? term(name) : t("All alerts")}
              <small>{node ?? t("All nodes")}</small>
            </>
          ),
        ],
        ["Ends", ({ until }) => <Time at={until} />],
        ["Reason", ({ reason }) => reason],
      ]}
      actions={({ id, name }) => (
        <Action
          label="End silence"
          needs="write"
          subject={name}
          run={() => request("DELETE", path`alerts/silences/${id}`, { body: { by } })}
        />
      )}
    />
  </Card>
);

const Receivers = ({ receivers }: Report) => (
  <Card title={t("Receivers")}>
    <Table
      rows={receivers}
      id={({ name }) => name}
      empty="No receivers are configured"
      columns={[
        [
          "Name",
          ({ name, format }) => (
            <>
              {name}
              <small>{format}</small>
            </>
          ),
        ],
        ["Sent by", ({ node }) => node],
        ["Error", ({ error }) => error],
      ]}
      actions={({ name }) => (
        <Action label="Send a test" subject={name} run={() => post(path`alerts/receivers/${name}/test`)} />
      )}
    />
  </Card>
);

function Rules() {
  const rules = useApi<{ rules: Rule[] }>("alerts/rules", 0);
  return (
    <Card>
      <Loaded from={rules}>
        {({ rules }) => (
          <Table
            rows={rules}
            empty="Nothing here yet"
            columns={[
              [
                "Alert",
                (rule) => (
                  <>
                    <strong>{term(rule.name)}</strong> {!rule.enabled && <Badge state="disabled" />}
                  </>
                ),
              ],
              ["Condition", (rule) => rule.condition],
              ["Fires after", (rule) => rule.for],
              ["Next step", (rule) => <Tags items={[rule.runbook]} />],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
