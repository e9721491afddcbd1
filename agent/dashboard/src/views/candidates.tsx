// The nodes that an election would pass over, each with its one reason.
import { visible } from "../format";
import { explain, t } from "../i18n";
import { Badge, Card } from "../ui/basics";
import { NodeLinks } from "../ui/node-links";

export interface Candidate {
  node: string;
  rank: string;
  /** Null if the node is fit. */
  reason: string | null;
}

export function UnfitNodes({ candidates = [] }: { candidates?: Candidate[] }) {
  const unfit = candidates.filter(({ reason }) => reason);
  if (!unfit.length) return null;
  return (
    <Card title={t("Not preferred as the writer")}>
      <dl class="facts">
        {unfit.map(({ node, rank, reason }) => (
          <div key={node}>
            <dt>
              <NodeLinks ids={[node]} />
            </dt>
            <dd>
              <Badge state={rank} /> {visible(explain(reason ?? ""))}
            </dd>
          </div>
        ))}
      </dl>
    </Card>
  );
}
