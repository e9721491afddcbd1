// The changes that an operator can make to a node: its weight, and draining.
import { path, post, request } from "../api";
import type { ClusterNode } from "../cluster";
import { t } from "../i18n";
import { Action } from "../ui/dialog";
import { Field, Reason } from "../ui/inputs";
import { Notice } from "../ui/states";

export function NodeActions({ node: { id, weight, decision, role } }: { node: ClusterNode }) {
  const member = path`members/${id}`;
  return (
    <>
      <Action
        label="Set weight"
        subject={id}
        run={({ weight, ...reason }) =>
          request("PUT", `${member}/weight`, { body: { weight: weight ? Number(weight) : null, ...reason } })
        }
      >
        <p>{t("The node's relative share of requests. Leave it empty to use the configured weight.")}</p>
        <Field label="Weight">
          <input name="weight" type="number" min={0} max={65535} defaultValue={weight} />
        </Field>
        <Reason />
      </Action>
      {decision.drain || decision.failed ? (
        <Action
          label={decision.failed ? "Revive" : "Undrain"}
          subject={id}
          run={(values) => post(`${member}/${decision.failed ? "revive" : "undrain"}`, values)}
        >
          <p>{t("The node receives requests again once it is healthy.")}</p>
          <Reason />
        </Action>
      ) : (
        <Action label="Drain" look="danger" subject={id} run={(values) => post(`${member}/drain`, values)}>
          <p>{t("The node receives no new requests. Requests in flight finish, and replication continues.")}</p>
          {role === "writer" && (
            <Notice>
              {t("This node is the writer. It hands that role over to another node, if one is fit to take it.")}
            </Notice>
          )}
          <Reason />
        </Action>
      )}
    </>
  );
}
