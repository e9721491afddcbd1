// The results of `basic-agent handover --test`, which proves that the site works on a standby.
import type { ClusterProps } from "../../cluster";
import { visible } from "../../format";
import { t } from "../../i18n";
import { SLOW_POLL_MS, useApi } from "../../resource";
import { Figure, Time } from "../../ui/basics";
import { Reading } from "../../ui/reading";

interface Proof {
  node: string;
  /** Null if the node was never tested. */
  at: string | null;
  /** Empty unless the test failed. */
  causes: string[];
}

export const ProvenFailover = ({ cluster }: ClusterProps) => (
  <Reading label="Last proven failover" from={useApi<{ items: Proof[] }>("writer/proofs", SLOW_POLL_MS)}>
    {({ items }) => <Results proofs={items} cluster={cluster} />}
  </Reading>
);

const names = (proofs: Proof[]) => visible(proofs.map(({ node }) => node).join(", "));

function Results({ proofs, cluster: { writer, nodes } }: ClusterProps & { proofs: Proof[] }) {
  const passed = proofs.filter(({ at, causes }) => at && !causes.length);
  const times = passed.flatMap(({ at }) => at ?? []);
  const newest = times.sort((a, b) => Date.parse(b) - Date.parse(a))[0];
  // The writer runs the site now, so only the other nodes need a proof.
  const standbys = writer ? proofs.filter(({ node }) => node !== writer) : [];
  const failed = standbys.filter(({ causes }) => causes.length);
  // A node that is down cannot be tested.
  const untested = standbys.filter(({ node, at }) => !at && !nodes.some(({ id, down }) => down && id === node));
  return (
    <>
      <Figure bad={failed.length > 0} warn={untested.length > 0}>
        {newest ? <Time at={newest} /> : t("None")}
      </Figure>
      {failed.length > 0 && <small>{t("Failed on {0}", names(failed))}</small>}
      {passed.length > 0 && <small>{t("Passed on {0}", names(passed))}</small>}
      {untested.length > 0 && (
        <small>
          {t("Never tested: {0}", names(untested))}
          <code>basic-agent handover --test</code>
        </small>
      )}
      {!standbys.length && <small>{t(writer ? "There is no standby to test" : "A test needs a writer")}</small>}
    </>
  );
}
