// The nodes as this agent sees them: a ring with request and replication links, or tiles in a large cluster.
import { Database, Globe, Server } from "lucide";
import type { ClusterNode, ClusterProps } from "../cluster";
import { t, term } from "../i18n";
import { link } from "../router";
import { Card, Icon, tone } from "../ui/basics";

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
            <a key={node.id} {...nodeLink(node)}>
              {node.id}
            </a>
          ))}
        </div>
      )}
    </Card>
  );
}

function nodeLink({ id, condition }: ClusterNode) {
  const title = `${id} ${term(condition)}`;
  return { class: tone(condition), href: link("nodes", { q: id }), title, "aria-label": title };
}

function Ring({ cluster: { nodes, self, database }, flowing }: Props) {
  // Positions are percentages. Up to three nodes sit on a triangle, whose centre is below the middle.
  const [centre, radius] = nodes.length <= 3 ? [60, 47] : [50, 38];
  const placed = nodes.map((node, index) => {
    const angle = nodes.length === 2 ? (index - 0.5) * 1.8 : (2 * Math.PI * index) / nodes.length;
    return { node, x: 50 + 34 * Math.sin(angle), y: centre - radius * Math.cos(angle) };
  });
  const own = placed.find(({ node }) => node.id === self);
  return (
    <>
      <div class="ring">
        <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
          {placed.map(({ node, x, y }) => (
            <g key={node.id}>
              {own && node.peer?.connected && (
                <path
                  class="replication"
                  d={`M${own.x} ${own.y}Q${Math.abs(x - own.x) < 1 ? x + 22 : x} ${own.y} ${x} ${y}`}
                />
              )}
              {node.serving && <path class={flowing ? "requests flowing" : "requests"} d={`M50 ${centre}L${x} ${y}`} />}
            </g>
          ))}
        </svg>
        <span class="hub" style={{ top: `${centre}%` }} title={t("Requests")}>
          <Icon of={Globe} />
        </span>
        {placed.map(({ node, x, y }) => (
          <a key={node.id} {...nodeLink(node)} style={{ left: `${x}%`, top: `${y}%` }}>
            <Icon of={node.id === database.writer ? Database : Server} />
            <span>
              <strong>{node.id}</strong>
              <small>
                {term(node.condition)}
                {node.id === database.writer && ` · ${term("writer")}`}
              </small>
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
