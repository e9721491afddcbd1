// The app's version and its last deployment.
import { visible } from "../../format";
import { explain, t } from "../../i18n";
import type { Resource } from "../../resource";
import { link } from "../../router";
import { Badge, Figure, Time } from "../../ui/basics";
import { Reading } from "../../ui/reading";
import { displayState, isActive, type Deployment, type DeploymentList } from "../deployments";

interface Props {
  deployments: Resource<DeploymentList>;
}

export const Version = ({ deployments }: Props) => (
  <Reading label="Version" from={deployments}>
    {({ current, rollback_to: previous, items: [last] }) => (
      <>
        {current ? visible(current) : t("Not recorded")}
        {last && isActive(last) ? (
          <small>{t("Some nodes may run {0}", visible(last.version))}</small>
        ) : !current ? (
          <small>{t("The agent knows only the versions that it has deployed")}</small>
        ) : (
          <small>{previous ? t("Previous: {0}", visible(previous)) : t("No earlier version to roll back to")}</small>
        )}
      </>
    )}
  </Reading>
);

export const LastDeployment = ({ deployments }: Props) => (
  <Reading label="Last deployment" from={deployments}>
    {({ items: [last] }) => (last ? <Outcome deployment={last} /> : t("None"))}
  </Reading>
);

function Outcome({ deployment }: { deployment: Deployment }) {
  const { version, state, by, started, ended, error, steps, is_cancelled: isCancelled } = deployment;
  const detail = error ?? (isActive(deployment) ? steps.at(-1)?.text : undefined);
  return (
    <>
      <Figure bad={state === "failed"} warn={!["running", "succeeded"].includes(state) && !isCancelled}>
        <Time at={ended ?? started} />
      </Figure>
      <small>
        <Badge state={displayState(deployment)} />{" "}
        <a href={link("activity", { tab: "deployments" })}>{t("{0} by {1}", visible(version), visible(by))}</a>
      </small>
      {detail && <small>{visible(explain(detail))}</small>}
    </>
  );
}
