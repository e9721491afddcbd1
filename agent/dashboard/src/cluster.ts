// The signed-in identity and the cluster's live state, which most views share.
import { createContext } from "preact";
import { useContext } from "preact/hooks";
import { json } from "./api";
import { naturalOrder } from "./format";

const WITNESS_LABEL = "basic-agent.witness";

/** From these values on, a figure is shown as degraded. */
export const LAG_HIGH_MS = 5000;
export const LATENCY_HIGH_MS = 1000;
export const ERROR_RATE_HIGH = 0.01;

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
  live?: boolean;
  since: string;
  weight: number;
  labels: Record<string, string>;
  addresses: { peer: string | null; api: string | null; app: string | null };
  decision: { drain: boolean; failed: boolean };
  app: { healthy: boolean | null; reason: string | null } | null;
}

export interface Finding {
  severity: string;
  kind: string;
  node?: string;
  subject?: string;
  fact: string;
  since?: string;
  cause: string;
  evidence?: string;
  next: string;
}

/** What a node's database reports. */
export interface Problem {
  message: string;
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
  proxy: {
    strategy: string;
    decision: { strategy: string; hash?: string; prefer?: string } | null;
    endpoints: Endpoint[];
  };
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
      problems: Problem[];
    }[];
  };
}

interface WriterStatus {
  writer: string | null;
  app_on_writer: boolean;
  failover: {
    fenced: boolean;
    term: number;
    voters: string[];
    standbys: string[];
    waiting_for: string[];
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
  const [status, { members }, election] = await Promise.all([
    json<Status>("GET", "status", options),
    json<{ members: Member[] }>("GET", "members", options),
    json<WriterStatus>("GET", "writer", options),
  ]);
  const { writer, failover } = election;
  const onWitness = members.some(({ id, labels }) => id === status.self && WITNESS_LABEL in labels);
  const replicatesDatabase = ["replicated", "primary"].includes(status.database.mode);
  const nodes = members
    .sort((a, b) => naturalOrder.compare(a.id, b.id))
    .map((member) => {
      const endpoint = status.proxy.endpoints.find(({ id }) => id === member.id);
      const peer = status.sync.peers.find(({ id }) => id === member.id);
      const replica = status.database.nodes.find(({ node }) => node === member.id);
      // A witness sends no requests, so its proxy has no endpoints.
      const accepting = onWitness
        ? condition(member) === "active" && member.weight > 0
        : endpoint?.admission === "accepting" && !endpoint.ejected && endpoint.weight > 0;
      // With `run_on = "writer"`, the other nodes are healthy although they run no app.
      const standsBy = election.app_on_writer && member.id !== writer;
      const down = member.live === false && member.state !== "suspect";
      const lag = peer?.connected && !down ? Math.max(peer.behind_ms ?? 0, peer.unacknowledged_ms ?? 0) : null;
      // The proxy keeps the last latency of a server that no longer responds.
      const silent = down || standsBy || member.state === "failed" || member.app?.healthy === false;
      return {
        ...member,
        endpoint,
        peer,
        down,
        lag,
        lagging: (lag ?? 0) >= LAG_HIGH_MS,
        latency: silent ? null : endpoint?.latency_ms,
        role: role(member, election),
        standsBy,
        hasData: !replicatesDatabase || replica?.state === "ready",
        serving: accepting && !standsBy && replica?.serving !== false,
        condition: condition(member, endpoint),
      };
    });
  const agents = members.filter(({ agent }) => agent).map(({ id }) => id);
  return { ...status, writer, failover, nodes, agents, onWitness, loaded: Date.now() };
}

/** One word for the agent and its app together. */
function condition(member: Member, endpoint?: Endpoint) {
  if (member.state !== "active") return member.state;
  if (member.app?.healthy === false) return "unhealthy";
  return endpoint?.ejected ? "ejected" : "active";
}

function role({ id, labels }: Member, { writer, failover }: WriterStatus) {
  if (id === writer) return "writer";
  if (failover.standbys.includes(id)) return "in-sync standby";
  return WITNESS_LABEL in labels ? "witness" : null;
}

/** The polling interval for routes that call every node: longer in a large cluster. */
export const fanOutInterval = (cluster: Cluster) => Math.max(2000, cluster.nodes.length * 100);

export const IdentityContext = createContext<Identity>({ name: null, role: "read", tenant: null });

/** Whether to offer what needs this role. The agent enforces it. */
export const useRole = (role: Role) => ROLES.indexOf(useContext(IdentityContext).role) >= ROLES.indexOf(role);
