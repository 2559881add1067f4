// Responses of the REST API, as far as the console reads them. `/openapi.json` describes the members. Browsers do not load this file.

type Html = import('./html.js').Html;
/** Parameters in the address of a page. */
type Query = Record<string, string | undefined>;
/** Title, content, and a step that runs after the content is in the document. */
type Page = [title: string, content: Html, finish?: () => void];
type View = (id: string, query: Query) => Promise<Page>;
/** Handlers by the `data-do` of a button or a form. `value` is its `data-value`. */
type Actions = Record<string, (value: string, element: HTMLElement) => unknown>;
type Scope = 'read' | 'pin' | 'admin';

interface Overview {
  peer: string; scope: Scope; gateway: string | null; quorum: boolean; voters: number; voters_up: number;
  peers: Peer[]; pins: Record<string, number> | null; repair: Repair | null; problems: Problem[];
  /** Tenant of the token. A tenant sees neither the peers nor other owners. */
  tenant?: Tenant;
}
interface Sample { time: string; stored_bytes: number | null; waiting: number | null; to_repair: number | null }
interface Problem { code: string; severity: string; peer: string | null; message: string; hint: string }
interface Peer {
  id: string; name: string; state: string[]; role: string; version: string | null; free_bytes: number | null; total_bytes: number | null;
  pins: number | null; queued: number | null; failing: number | null; down_since: string | null; cordoned_until: string | null; verified_at: string | null;
}
interface Repair {
  enabled: boolean; paused: string | null; paused_until: string | null;
  peers: { peer: string; name: string; state: string; pins: number; moved: number; no_target: number; seconds: number | null; repair_at: string }[];
}
interface Impact {
  if_stopped: { quorum: boolean; unavailable: number | null };
  if_drained: { pins: number; bytes: number; seconds: number | null; free_bytes: number | null; no_target: number; examined: number; trash: number; lost: number };
}
interface ClusterEvent { index: number; time: string; type: string; peer: string | null; cid: string | null; detail: string }

/** Options of one owner. */
interface PinOptions {
  name?: string; mode: string; replication_factor_min: number; replication_factor_max: number;
  expire_at?: string; metadata?: Record<string, string> | null;
}
interface Pin extends PinOptions { cid: string; name: string; type: string; timestamp: string; claims?: { count: number; owners: Owner[] } }
interface Owner { kind: string; id?: string; version?: number; tenant?: string }
interface Claim extends PinOptions { owner: Owner; role: string; ending: string }
interface Copy { peername: string; status: string; error?: string; attempt_count?: number }
interface ListedPin {
  cid: string; name: string; created: string; size?: number; class?: string | null; peer_map: Record<string, Copy>; owner?: { tenant: string; name: string };
}
interface Explanation {
  pin: Pin | null; size: number; class: string; cause: string; message: string; hint: string;
  peers: { id: string; name: string; status: string; since: string | null; attempts: number | null; error: string | null; next_attempt: string | null }[];
}
interface BulkResult {
  applied: number; unchanged: number; failed: { line: number; cid: string; code: number; message: string; hint: string }[]; kept: { cid: string; claim: Claim }[];
}
interface PinChanges { name?: string; replication_factor_min?: number; replication_factor_max?: number; all_owners?: boolean }
interface TrashInfo { enabled: boolean; rows: number; bytes: number; now: string }
interface TrashEntry { cid: string; claim: PinOptions & { owner: Owner }; size: number; removed_at: string; removed_by: string; reason: string }
interface TrashReport { rows: number; without_expiry: number; failed: number; errors: string[]; stored: number; missing: number; missing_cids: string[]; unknown_cids?: string[]; incomplete: number; conflicts?: string[]; warning?: string }
interface VerifyingPeer {
  id: string; name: string; state: string; error: string | null; requested_at: string | null; ended_at: string | null;
  total: number; bytes: number; copies: Record<string, number>; failures: { cid: string; name: string; error: string }[];
}
interface Entry { name: string; cid: string | null; type: 'file' | 'directory' | 'symlink'; size: number; target?: string }

/** Content that a site, a version or a name points to. */
interface Target { target: string; unpinned?: boolean; denied?: boolean }
/** Older peers omit these members. */
interface Health { problems?: { message: string; hint: string }[]; checked?: boolean; warnings?: string[] }
interface Site extends Target, Health {
  host: string; previous: string | null; updated_at: string; url: string | null; version: number | null; versions: number; tenant?: string;
  certificate?: { expires_at: string; ordered: boolean } | null; previews?: Preview[];
}
interface Preview extends Target, Health { name: string; host: string; url: string | null; updated_at: string; expires_at: string }
interface Version extends Target {
  number: number; deployed_at: string; by: string | null; size: number | null; live: boolean; added?: number; message?: string; incomplete?: boolean;
}
interface Folder { name: string; tenant: string | null; newest: Version; versions: number; retention: { count: number | null; seconds: number | null } }

interface Name { name: string; key: string | null; target: string | null; valid_until: string | null; error: string | null; unpinned: boolean; denied: boolean }
interface CatalogSettings { all: boolean; meta: Record<string, string>; name_prefix: string; with_names: boolean; gateways: string[] }
interface Catalog {
  name: string; address: string; settings: CatalogSettings; pins: number | null; bytes: number | null; unsized_pins: number | null;
  published_at: string | null; problem: string | null;
}
interface Token { name: string; scope: Scope; created_at: string; expires_at: string | null; site?: string }
interface Denylist {
  rules: { rule: string; note: string; added_at: string }[];
  lists: { source: string; rules: number; invalid_lines: number; updated_at: string | null; error: string | null }[];
}
interface Tenant {
  name: string; state: 'active' | 'suspended' | 'removing'; usage: { pins: number; bytes: number; pending: number };
  max_size: number | null; max_pins: number; max_pending: number; domains: string[]; tokens: number; scope: Scope; gateway?: string; warnings?: string[];
}

/** File that the user chose, with its path below the chosen directory's parent. */
interface Picked { file: File; path: string }
