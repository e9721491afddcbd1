// The signed-in identity and the cluster's live state, which most views share.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { json } from "./api";
import { naturalOrder } from "./format";

const ROLES = ["read", "write", "admin"] as const;
export type Role = (typeof ROLES)[number];

export interface Identity {
  name: string | null;
  role: Role;
  tenant: string | null;
}

export interface Member {
  id: string;
  agent: boolean;
  state: string;
  since: string;
  weight: number;
  labels: Record<string, string>;
  addresses: { peer: string | null; api: string | null; app: string | null };
  decision: { drain: boolean; failed: boolean };
  app: { healthy: boolean | null; reason: string | null } | null;
}

export interface Finding {
  severity: string;
  code: string;
  node?: string;
  subject?: string;
  fact: string;
  since?: string;
  cause: string;
  evidence?: string;
  next: string;
}

/** Part of every response that was collected from all nodes. */
export interface FanOut {
  unreachable: (string | { node: string })[];
}

interface Endpoint {
  id: string;
  admission: string;
  weight: number;
  ejected: boolean;
  requests: number;
  latency_ms: number | null;
}

interface Peer {
  id: string;
  connected: boolean;
  behind_ms: number | null;
  unacknowledged_ms: number | null;
}

interface Status {
  cluster: string;
  self: string;
  version: string;
  findings: Finding[];
  proxy: { strategy: string; endpoints: Endpoint[] };
  sync: { peers: Peer[] };
  database: {
    mode: string;
    engine: string | null;
    writer: string | null;
    tables: number;
    conflicts: number;
    nodes: {
      node: string;
      state: string;
      serving: boolean;
      caught_up: boolean;
      problems: { message: string; next: string }[];
    }[];
  };
}

export type Cluster = Awaited<ReturnType<typeof loadCluster>>;
export type ClusterNode = Cluster["nodes"][number];

export interface ClusterProps {
  cluster: Cluster;
}

export async function loadCluster() {
  // A short timeout, so that a frozen agent soon shows as disconnected.
  const options = { timeout: 5000 };
  const [status, { members }] = await Promise.all([
    json<Status>("GET", "status", options),
    json<{ members: Member[] }>("GET", "members", options),
  ]);
  const nodes = members
    .sort((a, b) => naturalOrder.compare(a.id, b.id))
    .map((member) => {
      const endpoint = status.proxy.endpoints.find(({ id }) => id === member.id);
      return {
        ...member,
        endpoint,
        peer: status.sync.peers.find(({ id }) => id === member.id),
        serving: endpoint?.admission === "accepting" && !endpoint.ejected && endpoint.weight > 0,
        condition: condition(member, endpoint),
      };
    });
  const agents = members.filter(({ agent }) => agent).map(({ id }) => id);
  return { ...status, nodes, agents, loaded: Date.now() };
}

/** One word for the agent and its app together. */
function condition(member: Member, endpoint?: Endpoint) {
  if (member.state !== "active") return member.state;
  if (member.app?.healthy === false) return "unhealthy";
  return endpoint?.ejected ? "ejected" : "active";
}

/** The polling interval for routes that call every node: longer in a large cluster. */
export const fanOutInterval = (cluster: Cluster) => Math.max(2000, cluster.nodes.length * 100);

export const IdentityContext = createContext<Identity>({ name: null, role: "read", tenant: null });

/** Whether to offer what needs this role. The agent enforces it. */
export const useRole = (role: Role) => ROLES.indexOf(useContext(IdentityContext).role) >= ROLES.indexOf(role);
