// The bodies of GET /ui/api/…, as src/admin/console writes them. This file is not served.

interface Routes {
  view: View;
  stream: Stream;
  consumers: Consumers;
  connections: Connections;
  messages: Messages;
  keys: Keys;
}

type Answer<Body> = { body: Body } | { needsToken: true } | { failure: string };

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
  paging: Paging;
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
  memory_holders: Record<string, number>;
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
  kind: Kind;
  takes_dead_letters: boolean;
  held: Held | null;
  status: Status;
  rate: number | null;
  is_asleep: boolean;
  contents: { messages: number; bytes: number; consumers: number } | null;
  lag: { name: string; pending: number; ack_pending: number; redelivered: number; oldest: Oldest }[] | null;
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

type Kind = "stream" | "kv" | "objects";
type Paging = Record<"page" | "pages" | "matches", number>;
type Oldest = Record<"undelivered_ms" | "unacknowledged_ms", number | null>;

interface Held {
  bytes: number;
  bytes_max: number;
  is_full: boolean;
  targets: { stream: string; messages: number; error: string | null }[];
}

interface Settings {
  values: Record<string, string | number | boolean>;
  metadata: Record<string, string>;
  subjects: string[];
  subjects_omitted: number;
}

interface Stream {
  kind: Kind;
  settings: Settings;
  created_ms: number;
  messages: number;
  bytes: number;
  first_seq: number;
  last_seq: number;
  last_ms: number;
  subjects: number;
  consumers: number;
  held: Held | null;
  can_browse: boolean;
}

interface Consumers {
  now_ms: number;
  consumers: Consumer[];
  paging: Paging;
}

interface Consumer {
  name: string;
  settings: Settings;
  pending: number;
  ack_pending: number;
  redelivered: number;
  waiting_pulls: number;
  delivered_seq: number;
  ack_floor_seq: number;
  is_paused: boolean;
  oldest: Oldest;
  dead_letters_held: number;
}

interface Connections {
  page: number;
  pages: number;
  nodes: { name: string; error: string | null; total: number; connections: Connection[] }[];
}

type Connection = Record<"cid" | "port" | "subscriptions" | "pending_bytes" | "in_msgs" | "out_msgs", number> &
  Record<"type" | "ip" | "name" | "lang" | "version" | "uptime" | "idle", string> &
  Partial<Record<"account" | "authorized_user" | "rtt", string>>;

interface Messages {
  messages: Message[];
  next: number | null;
}

interface Message {
  seq: number;
  error: string | null;
  time_ms: number;
  subject: string;
  headers: [string, string][];
  headers_omitted: number;
  payload: string;
  payload_bytes: number;
  shown_bytes: number;
  object: { name: string; size: number; deleted: boolean } | null;
}

interface Keys {
  keys: Key[];
  paging: Paging;
}

interface Key {
  subject: string;
  messages: number;
  last_seq: number;
  last: Message | null;
}
