// The history of `basic-agent deploy`.
import { localTime, visible } from "../format";
import { useApi } from "../resource";
import { Badge } from "../ui/basics";
import { Editor } from "../ui/code";
import { Action } from "../ui/dialog";
import { matches } from "../ui/inputs";
import { Loaded } from "../ui/states";
import { Table } from "../ui/table";

interface Deployment {
  id: string;
  version: string;
  state: string;
  by: string;
  started: string;
  error: string | null;
  steps: { at: string; text: string }[];
}

export function Deployments() {
  const page = useApi<{ items: Deployment[] }>("deployments");
  return (
    <Loaded from={page}>
      {({ items }) => (
        <Table
          rows={items.filter((deployment) => matches(JSON.stringify(deployment)))}
          id={({ id }) => id}
          empty={items.length ? "Nothing matches" : "Nothing here yet"}
          columns={[
            ["Time", ({ started }) => <time dateTime={started}>{localTime(started)}</time>],
            ["Version", ({ version }) => visible(version)],
            ["State", ({ state }) => <Badge state={state} />],
            ["Author", ({ by }) => visible(by)],
            ["Reason", ({ error }) => error],
          ]}
          actions={(deployment) => (
            <Action label="Details" needs="read" subject={deployment.version}>
              <Editor text={JSON.stringify(deployment, null, 2)} />
            </Action>
          )}
        />
      )}
    </Loaded>
  );
}
