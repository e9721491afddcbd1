// The nodes as this agent sees them: a ring with request and replication links, or tiles in a large cluster.
import { Database, Globe, Server } from "lucide";
import type { ClusterNode, ClusterProps } from "../cluster";
import { t, term } from "../i18n";
import { link } from "../router";
import { Card, Icon, tone } from "../ui/basics";
import { nodeLink } from "../ui/node-links";

const RING_NODES_MAX = 8;

type Props = ClusterProps & { flowing: boolean };

export function Topology({ cluster, flowing }: Props) {
  const conditions = cluster.nodes.map((node) => node.condition);
  const summary = [...new Set(conditions)].sort().map((state) => (
    <a key={state} class={`badge ${tone(state)}`} href={link("nodes", { state })}>
      {conditions.filter((each) => each === state).length} {term(state)}
    </a>
  ));
  return (
    <Card title={t("Topology")} actions={summary}>
      {cluster.nodes.length <= RING_NODES_MAX ? (
        <Ring cluster={cluster} flowing={flowing} />
      ) : (
        <div class="tiles">
          {cluster.nodes.map((node) => (
            <a key={node.id} {...linkProps(node)}>
              {node.id} <span class="sr-only">{term(node.condition)}</span>
            </a>
          ))}
        </div>
      )}
    </Card>
  );
}

function linkProps({ id, condition }: ClusterNode) {
  const title = `${id} ${term(condition)}`;
  return { class: tone(condition), href: nodeLink(id), title };
}

function Ring({ cluster: { nodes, self }, flowing }: Props) {
  // Positions are percentages. Up to three nodes sit on a triangle, whose centre is below the middle.
  const [centre, radius] = nodes.length <= 3 ? [60, 47] : [50, 38];
  const point = (angle: number, reach = 1) => ({
    x: 50 + 34 * reach * Math.sin(angle),
    y: centre - radius * reach * Math.cos(angle),
  });
  const placed = nodes.map((node, index) => {
    const angle = nodes.length === 2 ? (index - 0.5) * 1.8 : (2 * Math.PI * index) / nodes.length;
    return { node, angle, ...point(angle) };
  });
  const own = placed.find(({ node }) => node.id === self);
  /** A curve that passes the hub on the shorter side. */
  const arc = (from: number, to: number) => {
    const middle = (from + to) / 2 + (Math.abs(from - to) > Math.PI ? Math.PI : 0);
    const [start, control, end] = [point(from), point(middle, nodes.length <= 3 ? 1.15 : 0.75), point(to)];
    return `M${start.x} ${start.y}Q${control.x} ${control.y} ${end.x} ${end.y}`;
  };
  return (
    <>
      <div class="ring">
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          {placed.map(({ node, angle, x, y }) => (
            <g key={node.id}>
              {own && node.peer?.connected && <path class="replication" d={arc(own.angle, angle)} />}
              {node.serving && <path class={flowing ? "requests flowing" : "requests"} d={`M50 ${centre}L${x} ${y}`} />}
            </g>
          ))}
        </svg>
        <span class="hub" style={{ top: `${centre}%` }} title={t("Requests")}>
          <Icon of={Globe} />
        </span>
        {placed.map(({ node, x, y }) => (
          <a key={node.id} {...linkProps(node)} style={{ left: `${x}%`, top: `${y}%` }}>
            <Icon of={node.role === "writer" ? Database : Server} />
            <span>
              <strong>{node.id}</strong>
              <small>{term(node.condition)}</small>
              {node.role && <small class="neutral">{term(node.role)}</small>}
            </span>
          </a>
        ))}
      </div>
      <footer class="legend">
        <small class="requests">{t("Requests")}</small>
        <small class="replication">{t("Replication with {0}", self)}</small>
      </footer>
    </>
  );
}
