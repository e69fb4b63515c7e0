// The answers of the API and the state of the page, for the type checker. This file is not served.

type Severity = "problem" | "note";
type Tone = "good" | "busy" | "warning" | "bad" | "plain";

interface Finding {
  node: string | null;
  about: string[];
  severity: Severity;
  cause: string;
  problem: string;
  remedy: string;
}

interface Overview {
  node: string;
  membership: "manager" | "worker" | "inactive" | "pending" | "locked" | "error";
  has_leader: boolean;
  /** Only set if a quorum has confirmed the state. */
  version: string | null;
}

interface Swarm {
  nodes: SwarmNode[];
  networks: Network[];
  services: Service[];
  workloads: Workload[];
  findings: Finding[];
  changed_at: number | null;
  byId: Map<string, SwarmNode | Network | Service>;
  servicesByName: Map<string, Service>;
}

interface SwarmNode {
  id: string;
  name: string;
  address: string;
  role: string;
  state: string;
  availability: string;
  message: string;
  workloads: Workload[];
}

interface Network {
  id: string;
  name: string;
  vni: number;
  properties: string[];
  subnets: { subnet: string }[];
}

interface Service {
  id: string;
  name: string;
  image: string;
  mode: string;
  completed: number;
  ports: { published: number; target: number; protocol: string; mode: string }[];
  /** The VIPs, by the ID of their network. */
  networks: Record<string, string[]>;
  update: { state: string } | null;
  workloads: Workload[];
}

interface Workload {
  id: string;
  name: string;
  service: string | null;
  node: string | null;
  state: string;
  condition: "starting" | "running" | "troubled" | "stopping" | "lost" | "failed" | "ended";
  addresses: string[];
  address_networks: string[];
  error?: string;
  /** Only set for attachments. */
  network?: string;
}

interface Link {
  state: "up" | "lossy" | "receive_only" | "silent" | "unknown";
  roundTrip: number | null;
  mtu: number | null;
  bytes: number | null;
  traffic: number | null;
}

interface Diagnosis {
  /** Why a manager has only its own findings. */
  error: string | null;
  isOfSwarm: boolean;
  findings: Finding[];
  /** By the ID of the sender, and then by that of the receiver. */
  links: Map<string, Map<string, Link>>;
}

interface TraceForm {
  source: string;
  destination: string;
  isRunning: boolean;
  /** What `result` or `error` is about. */
  request: { source: string; destination: string; at: number } | null;
  result: object | null;
  error: string | null;
}

interface StackMember {
  name: string;
  stack: string | null;
}

interface State {
  overview: Overview | null;
  swarm: Swarm | null;
  confirmedAt: number | null;
  diagnosis: Diagnosis | null;
  findings: Finding[];
  details: object;
  demo: object | null;
  isControlling: boolean;
  refusal: string | null;
  map: { services: StackMember[]; connections: Record<"client" | "server", { name: string }>[] } | null;
  mapSelection: string | null;
  policies: { services: StackMember[] } | null;
  stack: string;
  search: string;
  linkMetric: string;
  trace: TraceForm;
}
