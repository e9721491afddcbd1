// Deliveries to other services, and their dead letters.
import { Send } from "lucide";
import { by, post, query } from "../api";
import { fanOutInterval, LAG_HIGH_MS, type ClusterProps } from "../cluster";
import { duration, number, visible } from "../format";
import { t, term } from "../i18n";
import { useApi } from "../resource";
import { route } from "../router";
import { Badge, Card, Figure, Snippet, Tags, Time } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Filter, Reason } from "../ui/inputs";
import { Empty, Loaded } from "../ui/states";
import { Pager, Table } from "../ui/table";

interface Sink {
  name: string;
  address: string;
  source: string;
  owner: string | null;
  state: string;
  error: string | null;
  success: number;
  queued: number;
  dead_letters: number;
  lag_seconds: number;
  verification: { verdict: string } | null;
}

interface DeadLetter {
  id: string;
  target: string;
  key: string;
  error: string;
  attempts: number;
  failed_at: string;
}

export function Sinks({ cluster }: ClusterProps) {
  const sinks = useApi<{ items: Sink[] }>("sync/targets", fanOutInterval(cluster));
  return (
    <Loaded from={sinks}>
      {({ items }) =>
        items.length ? (
          <>
            <SinkTable sinks={items} />
            <DeadLetters sinks={items.map(({ name }) => name)} />
          </>
        ) : (
          <Card>
            <Empty icon={Send} title="No sinks are configured">
              {t("A sink delivers the changes of a table or collection to another service:")}
              <Snippet text={'[sinks.search]\nurl = "http://127.0.0.1:8081/changes"\nsource = "collection:users"'} />
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}

const SinkTable = ({ sinks }: { sinks: Sink[] }) => (
  <Card>
    <Table
      rows={sinks}
      empty="No sinks are configured"
      columns={[
        [
          "Sink",
          (sink) => (
            <>
              <strong>{sink.name}</strong>
              <small>{sink.address}</small>
            </>
          ),
        ],
        [
          "State",
          (sink) => (
            <>
              <Badge state={sink.state} />
              <small>{visible(sink.error ?? "")}</small>
            </>
          ),
        ],
        ["Source", (sink) => <Tags items={[sink.source]} />],
        ["Sent by", (sink) => sink.owner],
        ["Delivered", (sink) => number(sink.success)],
        ["Queued", (sink) => number(sink.queued)],
        ["Dead letters", ({ dead_letters }) => <Figure warn={dead_letters > 0}>{number(dead_letters)}</Figure>],
        [
          "Lag",
          ({ lag_seconds }) => <Figure warn={lag_seconds * 1000 >= LAG_HIGH_MS}>{duration(lag_seconds * 1000)}</Figure>,
        ],
        ["Last check", (sink) => sink.verification && term(sink.verification.verdict)],
      ]}
    />
  </Card>
);

function DeadLetters({ sinks }: { sinks: string[] }) {
  const { target, after } = route.value.params;
  const letters = useApi<{ items: DeadLetter[]; next: string | null }>(
    `sync/dead-letters${query({ target, after, limit: 100 })}`,
  );
  const retried = <p>{t("The latest state of each key is sent again.")}</p>;
  return (
    <Card
      title={t("Dead letters")}
      actions={
        <>
          <Filter param="target" label="Sink" all="All sinks" options={sinks} />
          <Action
            label="Retry all"
            subject={target}
            disabled={!letters.data?.items.length}
            run={() => post("sync/dead-letters:retry", { target, by })}
          >
            {retried}
          </Action>
        </>
      }
    >
      <Loaded from={letters}>
        {({ items }) => (
          <Table
            rows={items}
            id={({ id }) => id}
            empty="No dead letters"
            columns={[
              ["Key", ({ key }) => <Tags items={[key]} />],
              ["Sink", ({ target }) => target],
              ["Error", ({ error }) => error],
              ["Attempts", ({ attempts }) => attempts],
              ["Time", ({ failed_at }) => <Time at={failed_at} />],
            ]}
            actions={({ id, key }) => (
              <>
                <Action label="Retry" subject={key} run={() => post("sync/dead-letters:retry", { id, by })}>
                  {retried}
                </Action>
                <Action
                  label="Discard"
                  look="danger"
                  subject={key}
                  run={(reason) => post("sync/dead-letters:drop", { id, ...reason })}
                >
                  <p>{t("The service will not receive this change.")}</p>
                  <Reason />
                </Action>
              </>
            )}
          />
        )}
      </Loaded>
      <Pager next={letters.data?.next} />
    </Card>
  );
}
