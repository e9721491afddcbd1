// Shows what a publication, promotion or rollback would change.
import type { Resource } from "../../resource";
import { Diff } from "../../ui/code";
import { Empty, Loaded } from "../../ui/states";
import type { Comparison } from "./model";

export const Changes = ({ of }: { of: Resource<Comparison> }) => (
  <Loaded from={of}>
    {({ changed, diff }) => (changed ? <Diff unified={diff} /> : <Empty title="The content is the same" />)}
  </Loaded>
);
