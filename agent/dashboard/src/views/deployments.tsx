// The history of `basic-agent deploy`.
import { useEffect, useState } from "preact/hooks";
import { localTime, visible } from "../format";
import { useApi } from "../resource";
import { Badge } from "../ui/basics";
import { Editor } from "../ui/code";
import { Action } from "../ui/dialog";
import { matches } from "../ui/inputs";
import { Loaded } from "../ui/states";
import { Table } from "../ui/table";

const ACTIVE_POLL_MS = 1000;
const IDLE_POLL_MS = 5000;

export interface Deployment {
  id: string;
  version: string;
  state: string;
  by: string;
  started: string;
  ended?: string;
  is_paused?: boolean;
  is_cancelled?: boolean;
  error: string | null;
  steps: { at: string; text: string }[];
}

export interface DeploymentList {
  current: string | null;
  rollback_to: string | null;
  /** Newest first. */
  items: Deployment[];
}

export const isActive = ({ state }: Deployment) => ["running", "rolling-back"].includes(state);

export const displayState = ({ state, is_paused: isPaused }: Deployment) => (isPaused ? "paused" : state);

/** Polls faster while a deployment makes progress. */
export function useDeployments() {
  const [interval, setPollInterval] = useState(IDLE_POLL_MS);
  const list = useApi<DeploymentList>("deployments", interval);
  const isProgressing = list.data?.items.some((deployment) => isActive(deployment) && !deployment.is_paused);
  useEffect(() => setPollInterval(isProgressing ? ACTIVE_POLL_MS : IDLE_POLL_MS), [isProgressing]);
  return list;
}

export function Deployments() {
  const page = useDeployments();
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
            ["State", (deployment) => <Badge state={displayState(deployment)} />],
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
