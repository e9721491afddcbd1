// The app's processes, each with its state and the nodes on which it has that state.
import { fanOutInterval, type ClusterProps } from "../../cluster";
import { visible } from "../../format";
import { t } from "../../i18n";
import { useApi } from "../../resource";
import { Badge } from "../../ui/basics";
import { NodeLinks } from "../../ui/node-links";
import { Reading } from "../../ui/reading";

/** The nodes beyond this number are only counted. */
const NAMED_MAX = 5;

/** The phases of a process that is meant to run, the worst first. */
const PHASES = ["failing", "unknown", "starting", "busy", "ready"];

interface Process {
  node: string;
  name: string;
  kind: string;
  phase: string;
}

interface AppList {
  nodes: { node: string; state: string }[];
  services: Process[];
}

export const Services = ({ cluster }: ClusterProps) => (
  <Reading label="Services" from={useApi<AppList>("apps", 2 * fanOutInterval(cluster))}>
    {({ nodes, services }) => {
      const silent = nodes.filter(({ node, state }) => state === "unknown" && cluster.agents.includes(node));
      const processes = services.filter(({ kind }) => kind !== "job");
      const names = [...new Set(processes.map(({ name }) => name))];
      return (
        <>
          {names.map((name) => (
            <Service
              key={name}
              name={name}
              processes={processes.filter((process) => process.name === name)}
              isComplete={!silent.length}
            />
          ))}
          {silent.length > 0 ? (
            <small>{t("No response from {0}", silent.map(({ node }) => node).join(", "))}</small>
          ) : (
            !names.length && <small>{t("The agent launches neither the app nor a service")}</small>
          )}
        </>
      );
    }}
  </Reading>
);

/** Without `isComplete`, the service may run on a node that did not respond. */
function Service({ name, processes, isComplete }: { name: string; processes: Process[]; isComplete: boolean }) {
  const groups = PHASES.map((phase) => ({
    phase,
    ids: processes.filter((process) => process.phase === phase).map(({ node }) => node),
  })).filter(({ ids }) => ids.length);
  return (
    <span>
      <strong>{visible(name)}</strong>
      {groups.map(({ phase, ids }) => (
        <>
          <Badge state={phase} />
          <small>{ids.length > NAMED_MAX ? t("{0} nodes", ids.length) : <NodeLinks ids={ids} />}</small>
        </>
      ))}
      {!groups.length && <Badge state={isComplete ? "stopped" : "unknown"} />}
    </span>
  );
}
