// The writer and its in-sync standbys, with any topology or none.
import type { ClusterProps } from "../cluster";
import { t } from "../i18n";
import { Stat } from "../ui/basics";
import { NodeLinks } from "../ui/node-links";

export function WriterStats({ cluster: { writer, failover, database, agents, nodes } }: ClusterProps) {
  if (!writer && !failover.fenced && !["replicated", "primary"].includes(database.mode)) return null;
  const refusing = !writer || nodes.some(({ id, down }) => down && id === writer) || failover.waiting_for.length > 0;
  const standbys = nodes.filter(({ role }) => role === "in-sync standby");
  const exposed = standbys.length ? standbys.some(({ down }) => down) : agents.length > 1;
  return (
    <>
      <Stat label="Writer" bad={refusing}>
        {writer ? <NodeLinks ids={[writer]} /> : t("None")}{" "}
        {failover.waiting_for.length > 0 && <small>{t("waiting for {0}", failover.waiting_for.join(", "))}</small>}
      </Stat>
      {failover.fenced && (
        <Stat label="In-sync standbys" warn={exposed}>
          {standbys.length ? <NodeLinks ids={standbys.map(({ id }) => id)} /> : t("None")}
        </Stat>
      )}
    </>
  );
}
