// The body of GET /ui/api/view, as src/admin/console/view.rs and row.rs write it. This file is not served.

type Status = "unavailable" | "damaged" | "degraded" | "recovering" | "changing" | "healthy";
type Cause = "CleanStop" | "Crash" | "PowerLoss" | "Repair";

interface View {
  served_by: string;
  now_ms: number;
  survey_seconds: number;
  counts: Partial<Record<Status, number>>;
  nodes: NodeView[];
  catalog: Row;
  streams: Row[];
  paging: { page: number; pages: number; matches: number };
}

interface NodeView {
  name: string;
  state: "active" | "leaving";
  version: string | null;
  error: string | null;
  /** Of streams only. A `Recovery` also counts the catalog's replica. */
  replicas: number;
  catalogue: "voter" | "learner" | "none";
  leaders: number;
  waits: { account: string; stream: string; why: string }[];
  stored_bytes: number | null;
  capacity_bytes: number | null;
  space: { free_bytes: number; min_free_bytes: number; is_low: boolean } | null;
  memory: { used_bytes: number; limit_bytes: number | null; pressure: string } | null;
  traffic: Traffic | null;
  recoveries: Recovery[];
}

type Counter = "in_msgs" | "in_bytes" | "out_msgs" | "out_bytes";
type Traffic = Record<Counter | "uptime_seconds" | "connections", number>;

interface Recovery {
  cause: Cause;
  start_ms: number;
  end_ms: number;
  replicas: number;
  async_snapshots: number;
  entries_replayed: number;
  bytes_fetched: number;
}

interface Row {
  name: string;
  status: Status;
  rate: number | null;
  is_asleep: boolean;
  contents: { messages: number; bytes: number; consumers: number } | null;
  lag: { name: string; pending: number; ack_pending: number; redelivered: number }[] | null;
  origins: { name: string; remote?: string; lag?: number; error?: string }[];
  problems: string[];
  change: { target: Durability | null; barrier: number | null; waiting: string[] } | null;
  replicas: Replica[];
  /** Set by the page. */
  isCatalog?: true;
}

interface Replica {
  node: string;
  progress: "queued" | "switching" | "done" | null;
  state: ReplicaState | null;
}

interface ReplicaState {
  role: string;
  term: number;
  phase: string;
  watermarks: Record<"purged" | "persisted" | "applied" | "committed", number>;
  snapshot: { index: number; async: boolean } | null;
  durability: Durability;
  last_recovery: {
    cause: Cause;
    started_at: string;
    duration_ms: number;
    entries_replayed: number;
    snapshot_index: number;
    snapshot_async: boolean;
    digest_verified: boolean;
  } | null;
}

interface Durability {
  sync_mode: string;
  sync_interval_ms?: number;
  allow_async_flush: boolean;
}
