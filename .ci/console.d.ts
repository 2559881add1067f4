// Calls of api.js that the checked scripts of the console use.
declare const api: {
  tenants(): Promise<Tenant[]>
  tenantPin(cid: string): Promise<{ name: string, size?: number, timestamp: string, metadata: Record<string, string> | null, peer_map: Record<string, Copy> } | undefined>
}
