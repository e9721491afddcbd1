// Links to the pages of nodes.
import { link } from "../router";

export const nodeLink = (id: string) => link("nodes", { id });

export const NodeLinks = ({ ids }: { ids: string[] }) => (
  <>
    {ids.map((id, index) => (
      <>
        {index > 0 && ", "}
        <a class="node-link" href={nodeLink(id)}>
          {id}
        </a>
      </>
    ))}
  </>
);
