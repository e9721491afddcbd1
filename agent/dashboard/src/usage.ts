// Finds the optional features that the cluster does not use, so that the menu can list them apart.
import { json } from "./api";
import type { Cluster } from "./cluster";
import { useResource } from "./resource";

/** Features rarely come or go, and every action in the dashboard polls at once. */
const POLL_MS = 120_000;

const get = <T>(target: string) => json<T>("GET", target);

const hasNoItems = async (target: string) => !(await get<{ items: unknown[] }>(target)).items.length;

/** By the id of its view, whether a feature is known to be unused. */
const CHECKS: Record<string, (hasTenants: Promise<boolean>) => Promise<boolean>> = {
  jobs: async () => !(await get<{ jobs: unknown[] }>("jobs")).jobs.length,
  migration: async () => !(await get<{ migration: unknown }>("migration")).migration,
  links: () => hasNoItems("links"),
  sinks: () => hasNoItems("sync/targets"),
  // A node that did not respond may have directories.
  directories: async () => {
    const { nodes } = await get<{ nodes: { error?: string; directories: unknown[] }[] }>("directories");
    return nodes.every(({ error, directories }) => !error && !directories.length);
  },
  // These two routes show one tenant, so their responses prove nothing about the others.
  data: async (hasTenants) =>
    !(await hasTenants) && !(await get<{ items: { documents: boolean }[] }>("data")).items.some((it) => it.documents),
  config: async (hasTenants) =>
    !(await hasTenants) && !(await get<{ files: unknown[] }>("config?limit=1")).files.length,
};

/** A feature whose request fails is left out, because its use is unknown. */
async function loadUnused() {
  const tenants = get<{ items: { name: string }[] }>("tenants");
  const hasTenants = tenants.then(({ items }) => items.some(({ name }) => name !== "default"));
  const checks = Object.entries(CHECKS).map(async ([id, isUnused]) => ((await isUnused(hasTenants)) ? [id] : []));
  const results = await Promise.allSettled(checks);
  return results.flatMap((result) => (result.status === "fulfilled" ? result.value : []));
}

/** The ids of the views whose features are known to be unused. */
export function useUnusedViews(cluster?: Cluster) {
  // A witness lacks the app's settings, so it does not know what the other nodes use.
  const isInformed = !!cluster && !cluster.onWitness;
  const unused = useResource(isInformed ? "usage" : null, loadUnused, POLL_MS).data;
  if (!unused) return [];
  return cluster?.database.mode === "not-configured" ? [...unused, "database"] : unused;
}
