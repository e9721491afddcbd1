// Lets a cluster-wide token choose whose documents and files it sees.
import { useContext } from "preact/hooks";
import { tenant } from "../api";
import { IdentityContext } from "../cluster";
import { t } from "../i18n";
import { useApi } from "../resource";
import { setParams } from "../router";

export function TenantPicker() {
  const { data } = useApi<{ items: { name: string }[] }>(useContext(IdentityContext).tenant ? null : "tenants", 0);
  const current = tenant.value || "default";
  const names = new Set(["default", ...(data?.items.map(({ name }) => name) ?? []), current]);
  if (!data || names.size === 1) return null;

  function select(name: string) {
    setParams({ collection: null, key: null, after: null });
    tenant.set(name);
  }

  return (
    <label class="row">
      {t("Tenant")}
      <select value={current} onChange={(event) => select(event.currentTarget.value)}>
        {[...names].map((name) => (
          <option key={name}>{name}</option>
        ))}
      </select>
    </label>
  );
}
