// The dialog that changes the balancing strategy of all nodes.
import { request } from "../api";
import type { ClusterProps } from "../cluster";
import { t, term } from "../i18n";
import { Action, type Values } from "../ui/dialog";
import { Field, Reason } from "../ui/inputs";

const STRATEGIES = ["round-robin", "least-connections", "two-choices", "ip-hash", "latency"];

export function ChangeStrategy({ cluster }: ClusterProps) {
  const { decision } = cluster.proxy;
  // An override's preference and hash key stay, as far as the new strategy can have them.
  const change = ({ strategy, ...reason }: Values) =>
    request("PUT", "proxy/strategy", {
      body: {
        strategy: strategy || null,
        prefer: strategy ? decision?.prefer : undefined,
        hash: strategy === "ip-hash" ? decision?.hash : undefined,
        ...reason,
      },
    });
  return (
    <Action label="Change strategy" run={change}>
      <p>{t("All nodes use it for new requests and connections.")}</p>
      <Field label="Strategy">
        <select name="strategy">
          <option value="">{t("As configured")}</option>
          {STRATEGIES.map((strategy) => (
            <option key={strategy} value={strategy} selected={strategy === decision?.strategy}>
              {term(strategy)}
            </option>
          ))}
        </select>
      </Field>
      <Reason />
    </Action>
  );
}
