// The app: its version, last deployment, last proven failover, certificates and services, and the daily operations.
import type { ClusterProps } from "../../cluster";
import { t } from "../../i18n";
import { Card, type Parent } from "../../ui/basics";
import { useDeployments } from "../deployments";
import { DeployActions, DownloadBackup } from "./actions";
import { Addresses, Certificates } from "./addresses";
import { ProvenFailover } from "./failover";
import { LastDeployment, Version } from "./release";
import { Services } from "./services";

/** The children stand beside the title. */
export function AppCard({ cluster, children }: ClusterProps & Parent) {
  const deployments = useDeployments();
  return (
    <Card
      title={t("App")}
      status={children}
      actions={
        <>
          <DeployActions list={deployments.error ? undefined : deployments.data} />
          <DownloadBackup node={cluster.self} />
        </>
      }
    >
      <dl class="summary">
        <Version deployments={deployments} />
        <LastDeployment deployments={deployments} />
        <ProvenFailover cluster={cluster} />
        <Certificates node={cluster.self} />
      </dl>
      <dl class="app-parts">
        <Services cluster={cluster} />
        <Addresses node={cluster.self} />
      </dl>
    </Card>
  );
}
